//! Metrics of the other peers, of gossip and of the connections. A peer without a cluster reports one peer only.

use std::collections::BTreeMap;

use evenkeel_cluster::gossip::GossipCounts;
use evenkeel_cluster::link::{Channel, ChannelCounts, LinkCounts};
use evenkeel_cluster::wire::RejectReason;
use evenkeel_core::peer_path::PathStatus;
use evenkeel_core::telemetry::metrics;

use super::cluster::PeerCounts;
use crate::api::metrics::writer::{EncodeResult, MetricReader, MetricsWriter};
use crate::peer::Handles;

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    write_links(handles, page)?;
    write_gossip(handles, page)?;
    write_paths(&handles.path_statuses(), page)
}

fn write_links(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let counts = handles.cluster.as_ref().map(|cluster| cluster.link.known().counts);
    let counts = counts.iter();
    let refused = counts.clone().flat_map(|counts| {
        let faults = RejectReason::ALL.into_iter().filter(|reason| reason.is_fault());
        faults.map(|reason| ([reason.name()], counts.refused(reason)))
    });
    page.write_metric(metrics::LINK_REFUSED, refused)?;

    let of_links: [MetricReader<LinkCounts, u64>; 3] = [
        (metrics::LINK_DIALS, |counts| counts.dials),
        (metrics::LINK_DIALS_FAILED, |counts| counts.dials_failed),
        (metrics::LINK_LOST, |counts| counts.losses),
    ];
    for (metric, read) in of_links {
        page.write_single(metric, counts.clone().map(read))?;
    }

    let channels = counts.flat_map(|counts| {
        Channel::ALL
            .into_iter()
            .map(|channel| (channel.name(), counts.of(channel)))
    });
    let of_channels: [MetricReader<ChannelCounts, u64>; 4] = [
        (metrics::LINK_SENT, |counts| counts.sent),
        (metrics::LINK_SENT_BYTES, |counts| counts.bytes_sent),
        (metrics::LINK_RECEIVED, |counts| counts.received),
        (metrics::LINK_RECEIVED_BYTES, |counts| counts.bytes_received),
    ];
    for (metric, read) in of_channels {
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

fn write_paths(paths: &[PathStatus], page: &mut MetricsWriter<'_>) -> EncodeResult {
    let of_paths: [MetricReader<PathStatus, u64>; 4] = [
        (metrics::PATHS, |_| 1),
        (metrics::PATH_CONNECTIONS, |path| path.streams as u64),
        (metrics::PATH_SENT_BYTES, |path| path.bytes_sent),
        (metrics::PATH_RECEIVED_BYTES, |path| path.bytes_received),
    ];

    for (metric, read) in of_paths {
        // During a restart, a peer has two paths.
        let mut sums: BTreeMap<[&str; 2], u64> = BTreeMap::new();
        for path in paths {
            *sums.entry([path.peer.as_str(), path.direction()]).or_default() += read(path);
        }
        page.write_metric(metric, sums)?;
    }
    Ok(())
}

fn write_gossip(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let by_state = PeerCounts::from_handles(handles).by_state();
    page.write_metric(metrics::PEERS, by_state.map(|(state, peers)| ([state.name()], peers)))?;

    let counted = handles.cluster.as_ref().map(|cluster| cluster.gossip.read());
    let of_gossip: [MetricReader<GossipCounts, u64>; 6] = [
        (metrics::GOSSIP_SENT, |counted| counted.messages_sent),
        (metrics::GOSSIP_SENT_BYTES, |counted| counted.bytes_sent),
        (metrics::GOSSIP_RECEIVED, |counted| counted.messages_received),
        (metrics::GOSSIP_RECEIVED_BYTES, |counted| counted.bytes_received),
        (metrics::GOSSIP_OVER_BUDGET, |counted| counted.over_budget),
        (metrics::GOSSIP_PEERS_REFUSED, |counted| counted.peers_refused),
    ];
    for (metric, read) in of_gossip {
        page.write_single(metric, counted.iter().map(read))?;
    }

    let unreadable = counted.iter().flat_map(|counted| {
        [
            (["message"], counted.unreadable),
            (["value"], counted.values_unreadable),
        ]
    });
    page.write_metric(metrics::GOSSIP_UNREADABLE, unreadable)?;

    let refused = counted
        .iter()
        .flat_map(|counted| [(["message"], counted.refused), (["part"], counted.left_out)]);
    page.write_metric(metrics::GOSSIP_REFUSED, refused)?;

    let dropped = handles.cluster.as_ref().map(|_| handles.view.load().dropped_reports());
    page.write_single(metrics::HEARD_DROPPED, dropped)
}
