//! Metrics of the connections to other peers. A peer without a cluster has none.

use std::collections::BTreeMap;

use evenkeel_cluster::link::{Channel, ChannelCounts, LinkCounts};
use evenkeel_cluster::wire::RejectReason;
use evenkeel_core::peer_path::PathStatus;
use evenkeel_core::telemetry::metrics;

use crate::api::metrics::writer::{EncodeResult, MetricReader, MetricsWriter};
use crate::peer::Handles;

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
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
    let channels =
        counts.flat_map(|counts| Channel::ALL.into_iter().map(|channel| (channel.name(), counts.of(channel))));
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
        let ChannelCounts { dropped, late, oversized, untaken, .. } = *counts;
        let why = [("unsent", dropped), ("late", late), ("oversized", oversized), ("untaken", untaken)];
        why.map(|(why, messages)| ([name, why], messages))
    });
    page.write_metric(metrics::LINK_DROPPED, dropped)?;
    write_paths(&handles.path_statuses(), page)
}

fn write_paths(paths: &[PathStatus], page: &mut MetricsWriter<'_>) -> EncodeResult {
    let of_paths: [MetricReader<PathStatus, u64>; 4] = [
        (metrics::PATHS, |_| 1),
        (metrics::PATH_CONNECTIONS, |path| path.streams as u64),
        (metrics::PATH_SENT_BYTES, |path| path.bytes_sent),
        (metrics::PATH_RECEIVED_BYTES, |path| path.bytes_received),
    ];
    of_paths.into_iter().try_for_each(|(metric, read)| {
        // During a restart, a peer has two paths.
        let mut sums: BTreeMap<[&str; 2], u64> = BTreeMap::new();
        paths.iter().for_each(|path| *sums.entry([path.peer.as_str(), path.direction()]).or_default() += read(path));
        page.write_metric(metric, sums)
    })
}
