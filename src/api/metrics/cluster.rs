//! Metrics of the other peers and of gossip. A peer without a cluster reports one peer, and nothing else.

use evenkeel_cluster::gossip::GossipCounts;
use evenkeel_core::telemetry::metrics;

use super::writer::{EncodeResult, MetricReader, MetricsWriter};
use crate::api::peers::cluster::PeerCounts;
use crate::peer::Handles;

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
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
    let unreadable =
        counted.iter().flat_map(|counted| [(["message"], counted.unreadable), (["value"], counted.values_unreadable)]);
    page.write_metric(metrics::GOSSIP_UNREADABLE, unreadable)?;
    let refused = counted.iter().flat_map(|counted| [(["message"], counted.refused), (["part"], counted.left_out)]);
    page.write_metric(metrics::GOSSIP_REFUSED, refused)?;
    let dropped = handles.cluster.as_ref().map(|_| handles.view.load().dropped_reports());
    page.write_single(metrics::HEARD_DROPPED, dropped)
}
