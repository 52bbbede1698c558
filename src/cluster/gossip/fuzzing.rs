//! Fuzz targets for the decoders of this module, called by `crate::fuzzing`.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use chitchat::{ChitchatId, ChitchatMessage, Deserializable, Serializable};
use evenkeel_core::model::bounds::{
    GOSSIP_BYTES_MAX, GOSSIP_UNPACKED_BYTES_MAX, LOADS_PER_PEER_MAX, NODES_MAX, OBSERVATIONS_PER_PAGE_MAX,
};
use evenkeel_core::model::{
    Health, NodeHealthReport, NodeKey, NodeSpeed, PostgresRole, ReplicationState, ResourceUsage,
};
use evenkeel_core::sys;

use super::guard::MessageFilter;
use super::observation_pages::ObservationPages;

pub(crate) fn fuzz_page(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(nodes) = super::observation_pages::decode_page(text) {
        assert!(nodes.len() <= OBSERVATIONS_PER_PAGE_MAX);
    }
}

pub(crate) fn seed_pages() -> Vec<Vec<u8>> {
    let mut pages = ObservationPages::default();
    for number in 0..50 {
        let report = NodeHealthReport {
            vote: Some(Health::Up),
            reached_before: true,
            usage: ResourceUsage {
                cpu_percent: (number % 3 == 0).then_some(7.0),
                memory_mb: None,
            },
            replication: (number % 5 == 0).then_some(ReplicationState {
                role: PostgresRole::Primary,
                timeline: 1,
            }),
            ..NodeHealthReport::default()
        };
        pages.set_report(NodeKey::from_bytes([number; 6]), Some(&report));
    }
    pages
        .take_changes(sys::now())
        .into_iter()
        .filter_map(|(_, text)| Some(text?.into_bytes()))
        .collect()
}

pub(crate) fn fuzz_load(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Some(loads) = super::load::decode(text) {
        assert!(loads.len() <= LOADS_PER_PEER_MAX);
    }
}

pub(crate) fn seed_loads() -> Vec<Vec<u8>> {
    let loads = (1..60)
        .map(|number| (NodeKey::from_bytes([number; 6]), 10 * u32::from(number)))
        .collect();
    super::load::encode(loads).into_iter().map(String::into_bytes).collect()
}

pub(crate) fn fuzz_speed(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Some(nodes) = super::speed_test_pages::decode_page(text) {
        assert!(nodes.len() <= NODES_MAX);
    }
}

pub(crate) fn seed_speeds() -> Vec<Vec<u8>> {
    let mut own = super::speed_test_pages::OwnSpeeds::default();
    for number in 0..50 {
        let speed = NodeSpeed {
            at_s: 1_800_000_000,
            latency_ms: Some(1.5),
            download_mbps: None,
            upload_mbps: Some(90.0),
            reaches_endpoints: Some(number % 2 == 0),
        };
        own.set(NodeKey::from_bytes([number; 6]), Some(speed));
    }
    own.take_changes()
        .into_iter()
        .filter_map(|(_, text)| Some(text?.into_bytes()))
        .collect()
}

/// Handles a message as `transport` does: first the filter, then the decoder of chitchat.
pub(crate) fn fuzz_message(bytes: &[u8]) {
    let now = sys::now();
    let address = SocketAddr::from((Ipv4Addr::new(10, 77, 0, 1), 7_940));
    let own = ChitchatId::new("own", 1, address);
    let from = "p1".parse().expect("the name is valid");
    let mut guard =
        MessageFilter::new("evenkeel", &own, Duration::from_secs(120), now).expect("there is memory for zstd");
    let Ok(admitted) = guard.filter(&from, address, bytes, now) else {
        return;
    };
    assert!(admitted.bytes.len() <= GOSSIP_BYTES_MAX + GOSSIP_UNPACKED_BYTES_MAX);
    let mut rest = &admitted.bytes[..];
    // chitchat also requires that each peer is named only once.
    if let Ok(message) = ChitchatMessage::deserialize(&mut rest) {
        assert!(rest.is_empty());
        // chitchat formats texts to serialize them, so check that formatting works.
        assert!(!format!("{message:?}").is_empty());
        let again = guard
            .filter(&from, address, &admitted.bytes, now)
            .expect("a filtered message passes the filter again");
        assert_eq!((again.bytes, again.left_out), (admitted.bytes, 0));
    }
}

/// The beginning of a message of chitchat 0.11: its magic number and version 0. The kind follows.
const BEGIN: [u8; 3] = [0x53, 0xb0, 0];
const CLUSTER: &[u8] = b"\x08\x00evenkeel";

/// Returns a digest that names `p1`, with this number of heartbeats.
fn digest(heartbeat: u64) -> Vec<u8> {
    let mut digest = vec![1, 0, 2, 0, b'p', b'1'];
    digest.extend_from_slice(&7_u64.to_le_bytes());
    digest.extend_from_slice(&[4, 10, 77, 0, 1]);
    digest.extend_from_slice(&7_940_u16.to_le_bytes());
    digest.extend([heartbeat, 0, 9].into_iter().flat_map(u64::to_le_bytes));
    digest
}

/// Returns the message that begins an exchange in the cluster `evenkeel`.
pub(crate) fn syn_message(heartbeat: u64) -> Vec<u8> {
    [&BEGIN[..], &[0], &digest(heartbeat), CLUSTER].concat()
}

pub(crate) fn seed_messages() -> Vec<Vec<u8>> {
    let digest = digest(3);
    let mut about = vec![0];
    about.extend_from_slice(&digest[2..21]);
    about.extend_from_slice(&[0; 16]);
    about.extend_from_slice(b"\x01\x06\x00region\x02\x00eu");
    about.extend_from_slice(&9_u64.to_le_bytes());
    about.push(0);
    let about = [
        &u16::try_from(about.len()).expect("the length fits").to_le_bytes()[..],
        &about,
    ]
    .concat();
    let mut bad_cluster = Vec::new();
    ChitchatMessage::BadCluster.serialize(&mut bad_cluster);
    vec![
        syn_message(3),
        // A delta without blocks.
        [&BEGIN[..], &[1], &digest, &[0]].concat(),
        // A delta with one plain block: the peer, and one of its keys.
        [&BEGIN[..], &[1], &digest, &[2], &about, &[0]].concat(),
        [&BEGIN[..], &[2, 0]].concat(),
        bad_cluster,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chitchat_can_read_the_sample_messages() {
        let read = |bytes: &Vec<u8>| ChitchatMessage::deserialize(&mut &bytes[..]).is_ok();
        assert!(
            seed_messages().iter().filter(|bytes| read(bytes)).count() >= 2,
            "{:?}",
            seed_messages()
        );
        let syn = &seed_messages()[0];
        let mut rest = &syn[..];
        let message = ChitchatMessage::deserialize(&mut rest).unwrap();
        assert!(rest.is_empty() && matches!(message, ChitchatMessage::Syn { .. }));
        let mut again = Vec::new();
        message.serialize(&mut again);
        assert_eq!(again, *syn);
    }
}
