//! Metrics of the other peers, of gossip and of the connections. A peer without a cluster reports one peer only.

use std::collections::BTreeMap;

use evenkeel_cluster::gossip::GossipCounts;
use evenkeel_cluster::link::{Channel, ChannelCounts, LinkCounts};
use evenkeel_cluster::wire::RejectReason;
use evenkeel_core::peer_trunk::TrunkStatus;
use evenkeel_core::telemetry::metrics;

use super::cluster::PeerCounts;
use crate::api::metrics::writer::{EncodeResult, MetricReader, MetricsWriter};
use crate::peer::Handles;

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    write_links(handles, page)?;
    write_gossip(handles, page)?;
    write_trunks(&handles.trunk_statuses(), page)
}

/// Writes the metrics of the connections to other peers. Without a cluster, the metrics have no samples.
fn write_links(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let link_counts = handles.cluster.as_ref().map(|cluster| cluster.link.known().counts);
    let refused = link_counts.iter().flat_map(|counts| {
        let faults = RejectReason::ALL.into_iter().filter(|reason| reason.is_fault());
        faults.map(|reason| ([reason.name()], counts.refused(reason)))
    });
    page.write_metric(metrics::LINK_REFUSED, refused)?;

    let link_metrics: [MetricReader<LinkCounts, u64>; 3] = [
        (metrics::LINK_DIALS, |counts| counts.dials),
        (metrics::LINK_DIALS_FAILED, |counts| counts.dials_failed),
        (metrics::LINK_LOST, |counts| counts.losses),
    ];
    for (metric, read) in link_metrics {
        page.write_single(metric, link_counts.iter().map(read))?;
    }

    let channels = link_counts.iter().flat_map(|counts| {
        Channel::ALL
            .into_iter()
            .map(|channel| (channel.name(), counts.of(channel)))
    });
    let channel_metrics: [MetricReader<ChannelCounts, u64>; 4] = [
        (metrics::LINK_SENT, |counts| counts.sent),
        (metrics::LINK_SENT_BYTES, |counts| counts.bytes_sent),
        (metrics::LINK_RECEIVED, |counts| counts.received),
        (metrics::LINK_RECEIVED_BYTES, |counts| counts.bytes_received),
    ];
    for (metric, read) in channel_metrics {
        page.write_metric(metric, channels.clone().map(|(name, counts)| ([name], read(counts))))?;
    }

    let dropped = channels.flat_map(|(name, counts)| {
        let by_reason = [
            ("unsent", counts.dropped),
            ("late", counts.late),
            ("oversized", counts.oversized),
            ("untaken", counts.untaken),
        ];
        by_reason.map(|(reason, messages)| ([name, reason], messages))
    });
    page.write_metric(metrics::LINK_DROPPED, dropped)
}

fn write_trunks(trunks: &[TrunkStatus], page: &mut MetricsWriter<'_>) -> EncodeResult {
    let of_trunks: [MetricReader<TrunkStatus, u64>; 4] = [
        (metrics::PATHS, |_| 1),
        (metrics::PATH_CONNECTIONS, |trunk| trunk.streams as u64),
        (metrics::PATH_SENT_BYTES, |trunk| trunk.bytes_sent),
        (metrics::PATH_RECEIVED_BYTES, |trunk| trunk.bytes_received),
    ];

    for (metric, read) in of_trunks {
        // During a restart, a peer has two trunks.
        let mut sums: BTreeMap<[&str; 2], u64> = BTreeMap::new();
        for trunk in trunks {
            *sums.entry([trunk.peer.as_str(), trunk.direction()]).or_default() += read(trunk);
        }
        page.write_metric(metric, sums)?;
    }
    Ok(())
}

/// Writes the number of peers in each state, and the gossip metrics, which have no samples without a cluster.
fn write_gossip(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let by_state = PeerCounts::from_handles(handles).by_state();
    page.write_metric(metrics::PEERS, by_state.map(|(state, peers)| ([state.name()], peers)))?;

    let counts = handles.cluster.as_ref().map(|cluster| cluster.gossip.read());
    let gossip_metrics: [MetricReader<GossipCounts, u64>; 6] = [
        (metrics::GOSSIP_SENT, |counts| counts.messages_sent),
        (metrics::GOSSIP_SENT_BYTES, |counts| counts.bytes_sent),
        (metrics::GOSSIP_RECEIVED, |counts| counts.messages_received),
        (metrics::GOSSIP_RECEIVED_BYTES, |counts| counts.bytes_received),
        (metrics::GOSSIP_OVER_BUDGET, |counts| counts.over_budget),
        (metrics::GOSSIP_PEERS_REFUSED, |counts| counts.peers_refused),
    ];
    for (metric, read) in gossip_metrics {
        page.write_single(metric, counts.iter().map(read))?;
    }

    let unreadable = counts
        .iter()
        .flat_map(|counts| [(["message"], counts.unreadable), (["value"], counts.values_unreadable)]);
    page.write_metric(metrics::GOSSIP_UNREADABLE, unreadable)?;

    let refused = counts
        .iter()
        .flat_map(|counts| [(["message"], counts.refused), (["part"], counts.left_out)]);
    page.write_metric(metrics::GOSSIP_REFUSED, refused)?;

    let dropped = handles.cluster.as_ref().map(|_| handles.view.load().dropped_reports());
    page.write_single(metrics::HEARD_DROPPED, dropped)
}
