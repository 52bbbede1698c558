//! Checks that a released peer can connect: keys, certificates, channel numbers and close codes stay the same.

use std::fmt::Write as _;

use evenkeel_core::keys::{ClusterKey, KeyRing};
use evenkeel_core::model::PeerId;
use evenkeel_testing::{Sample, check};

use super::super::trust::derive_authority;
use super::super::{Channel, Protocols};
use super::close;
use crate::wire::RejectReason;

const KEY: &str = "evenkeel-key-1:AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA";

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

#[test]
fn released_peers_can_connect() {
    let key: ClusterKey = KEY.parse().unwrap();
    let peer: PeerId = "ams-1".parse().unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(derive_authority(&key).unwrap().der().clone()).unwrap();
    let reset = key.derive_reset_secret(&peer);
    let loopback = KeyRing::of_loopback(&"prod".parse().unwrap());
    let text = |name: Vec<u8>| String::from_utf8(name).unwrap();
    let protocols: Vec<String> = Protocols::OWN.alpn_names().into_iter().map(text).collect();
    let mut samples = vec![
        Sample::text("key", key.clone(), key.to_text().to_string(), |text| {
            text.parse().map_err(|_| text.to_owned())
        }),
        Sample::computed("key/fingerprint", key.fingerprint()),
        Sample::computed("key/of_cookies", hex(key.cookie_key().as_slice())),
        Sample::computed("key/of_resets", hex(reset.reset.as_slice())),
        Sample::computed("key/of_connection_ids", reset.connection_id),
        Sample::computed("key/of_loopback", loopback.issuing().to_text().as_str()),
        // Other peers identify the authority of a certificate by these two values.
        Sample::computed("authority/subject", hex(&roots.roots[0].subject)),
        Sample::computed("authority/public_key", hex(&roots.roots[0].subject_public_key_info)),
        Sample::computed("close/goodbye", close::GOODBYE),
        Sample::computed("close/retired", close::RETIRED),
        Sample::computed("close/dropped", close::DROPPED),
    ];
    // Later versions may support additional protocols.
    samples.extend(protocols.iter().map(|name| Sample::computed(name, name)));
    let channels =
        Channel::ALL.map(|channel| Sample::computed(&format!("channel/{}", channel.name()), channel.number()));
    let rejections = RejectReason::ALL
        .map(|reason| Sample::computed(&format!("close/{}", reason.name()), close::close_code(reason)));
    samples.extend(channels.into_iter().chain(rejections));
    check(
        concat!(env!("CARGO_MANIFEST_DIR"), "/link/quic/released"),
        &samples,
        &[],
    );
}
