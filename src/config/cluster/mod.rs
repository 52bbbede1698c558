//! `[cluster]`: the cluster of this peer, its addresses, keys and first electors.

mod advertise;
mod key_files;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU8;
use std::time::Duration;

use evenkeel_cluster::election::Founders;
use evenkeel_cluster::gossip::Seed;
use evenkeel_cluster::link::{Protocols, TrustSource};
use evenkeel_cluster::wire::AdvertisedAddress;
use evenkeel_core::keys::KeyRing;
use evenkeel_core::model::bounds::{ELECTORS_MAX, SEEDS_MAX};
use evenkeel_core::model::{ClusterName, Electors, LISTEN_ADDRESS, PeerId, Preset};
use evenkeel_core::settings::{Bool, DocumentReader, DocumentTable, ValueContent, ValueOrigin};
use evenkeel_core::settings::{
    Choice, Custom, ListOf, SectionReader, SettingType, Text, ValueError, duration, inline, integer, quote, section,
    shorten,
};
use evenkeel_core::sys::WatchedFile;

use self::advertise::detect_advertise;
use self::key_files::KeyFiles;
use super::loaded::describe_fault;
use crate::peer::{ClusterSettings, PeerSettings};

/// The keys that put a peer into a cluster, also if they come from the environment or a flag.
pub(super) const JOINING_KEYS: [&str; 7] = [
    "listen",
    "advertise",
    "seeds",
    "key_file",
    "authority_file",
    "electors",
    "expect",
];

const PRESET: Choice<Preset> = Choice::new(&[("local", Preset::Local), ("lan", Preset::Lan), ("wan", Preset::Wan)]);

const PEER_IDS: ListOf<Text<PeerId>> = ListOf(PeerId::SETTING, ELECTORS_MAX);
const ELECTORS: Custom<Electors> = Custom {
    allowed: || format!("a list of 1 to {ELECTORS_MAX} peer ids: [\"ams-1\", \"fra-1\", \"waw-1\"]"),
    parse: |content| Electors::new(PEER_IDS.parse_value(content)?).map_err(|error| ValueError::new(error.to_string())),
    show: |electors| PEER_IDS.format_value(&electors.iter().cloned().collect()),
};

section! {
    /// The keys of `[cluster]`.
    struct ClusterKeys {
        /// Name of the cluster. Peers with another cluster name are rejected.
        name: ClusterName = ClusterName::SETTING.default("evenkeel"),
        /// UDP address for connections from other peers. An address that is not loopback requires `key_file`, or the
        /// files of a certificate authority.
        listen: Option<SocketAddr> = LISTEN_ADDRESS.optional("required if another key is set"),
        /// Address to which other peers connect. Needed behind NAT.
        advertise: Option<(IpAddr, Option<u16>)> = ADVERTISED
            .optional("`listen`; if that is 0.0.0.0 or [::], the address from which this machine reaches its seeds, or else that of the default route"),
        /// UDP port for traffic through other peers, at the address of `listen`. It is open only with `private` regions
        /// or `through_peer`. Of two peers, one has to reach this port of the other.
        traffic_port: Option<u16> = integer(1, 65_535).optional("the port of `listen` plus 1"),
        /// Peers to connect to first, each by any of its addresses or names. The list may name this peer, and may
        /// differ between peers. In the environment and in a flag, entries are separated by commas.
        seeds: Vec<Seed> = ListOf(SEED, SEEDS_MAX).default_empty(),
        /// Distance between peers: one machine (`local`), one network (`lan`) or several regions (`wan`). Sets all
        /// timers for connections, gossip and elections.
        preset: Preset = PRESET.default_value(Preset::default()),
        /// Time without heartbeats after which the electors replace their leader. Raise it on all peers if their
        /// machines are often short of CPU time. Changes then wait this long after the leader has failed.
        election_timeout: Option<Duration> =
            duration("100ms", "1m").optional("\"100ms\" for `local`, \"300ms\" for `lan`, \"1500ms\" for `wan`"),
        files: KeyFiles = inline(KeyFiles::read),
        /// Electors of a new cluster: the peers that elect its leader. Must be the same on every peer. Ignored once the cluster has a catalog.
        electors: Option<Electors> = ELECTORS.optional("the peers to which `seeds` lead"),
        /// Number of peers in a new cluster, instead of `electors`. Once this many peers are known, all of them are
        /// electors. Must be the same on every peer.
        expect: Option<NonZeroU8> = integer(1, ELECTORS_MAX as u64).optional("the peers to which `seeds` lead"),
        /// The cluster exists already, so this peer never creates one: with an empty data folder, it waits until it
        /// meets the others. `evenkeel invite` and `evenkeel join` set this. If nobody has chosen the electors, the
        /// first three peers become electors as soon as they run.
        existing: bool = Bool.default(false),
    }
}

/// The values for `[cluster]` that only a program can give. They are in no document, so no message shows them.
#[derive(Default)]
pub(super) struct ClusterOverrides {
    /// True if hints should name the methods of the builder.
    pub(super) is_from_builder: bool,
    /// The cluster keys, in place of a key file.
    pub(super) keys: Option<KeyRing>,
    /// The address of the socket that is bound already, because `listen` has port 0.
    pub(super) bound: Option<SocketAddr>,
}

/// Reads the section with its files, for the peer `id`. Returns `None` if it is invalid, which is reported. Without an
/// id, the peer is in no cluster, and only the keys are checked.
pub(super) fn read_cluster(
    s: &mut SectionReader<'_>,
    id: Option<&PeerId>,
    overrides: &ClusterOverrides,
) -> Option<(ClusterSettings, Vec<WatchedFile>)> {
    let keys = ClusterKeys::read(s)?;
    let id = id?;

    let listen = check_listen(s, &keys, overrides)?;
    let bound = overrides.bound.unwrap_or(listen);
    let written_advertise = keys
        .advertise
        .map(|(ip, port)| SocketAddr::new(ip, port.unwrap_or(bound.port())));
    if let Some(address) = written_advertise
        && address.port() == 0
    {
        let hint = format!("write \"{}\"", SocketAddr::new(address.ip(), PORT));
        return s.reject("advertise", "it needs a port, because `listen` has none", &hint);
    }

    let founders = choose_founders(s, keys.electors, keys.expect, keys.existing)?;

    if let Some(setting) = key_beyond_loopback(listen, written_advertise)
        && overrides.keys.is_none()
        && !keys.files.has_trust()
    {
        let hint = if overrides.is_from_builder {
            GIVE_KEY
        } else {
            CREATE_KEY
        };
        return s.reject(
            setting,
            "connections to peers on other machines need a cluster key",
            hint,
        );
    }

    let watched_files = keys.files.to_watched();
    let trust = match &overrides.keys {
        Some(_) if keys.files.has_trust() => {
            let why = "a cluster key and a certificate authority cannot be combined";
            return s.reject("authority_file", why, "remove its files, or do not call `key`");
        }
        Some(ring) => TrustSource::Keys(ring.clone()),
        None => keys.files.read_trust(s, &keys.name)?,
    };
    keys.files.check_trust(s, &trust, &keys.name, id)?;
    let cookie_keys = keys.files.read_cookie_keys(s)?;

    let advertise = written_advertise
        .and_then(AdvertisedAddress::new)
        .or_else(|| detect_advertise(s, bound, &keys.seeds));

    let settings = ClusterSettings {
        name: keys.name,
        listen,
        advertise,
        traffic_port: keys.traffic_port,
        seeds: keys.seeds,
        preset: keys.preset,
        election_timeout: keys.election_timeout,
        trust,
        cookie_keys,
        protocols: Protocols::OWN,
        founders,
    };
    Some((settings, watched_files))
}

/// Returns the settings of the `cluster` of a peer with what its key files contain now, or the first error. Blocks.
pub(crate) fn reread_key_files(peer: &PeerSettings, cluster: &ClusterSettings) -> Result<ClusterSettings, String> {
    let mut section = DocumentTable::default();
    for file in &peer.shared.key_files {
        let path = file.path.display().to_string();
        let origin = ValueOrigin::File {
            path: path.as_str().into(),
            line: 0,
        };
        section.set(file.key, ValueContent::Text(path).at(&origin));
    }

    let mut reader = DocumentReader::for_file(None, &[]);
    let updated = reader.read(&section, ValueOrigin::Default, |s| {
        let files = KeyFiles::read(s)?;
        let mut updated = cluster.clone();
        if files.has_trust() {
            updated.trust = files.read_trust(s, &cluster.name)?;
            files.check_trust(s, &updated.trust, &cluster.name, &peer.id)?;
        }
        updated.cookie_keys = files.read_cookie_keys(s)?;
        Some(updated)
    });
    updated.ok_or_else(|| reader.faults.faults.first().map(describe_fault).unwrap_or_default())
}

/// Returns the address in `listen`. Reports it if it is missing, or if `traffic_port` has the same port.
fn check_listen(s: &mut SectionReader<'_>, keys: &ClusterKeys, overrides: &ClusterOverrides) -> Option<SocketAddr> {
    let Some(listen) = keys.listen else {
        let hint = if overrides.is_from_builder {
            format!("call `.listen(\"0.0.0.0:{PORT}\")` on the builder")
        } else {
            format!("write listen = \"10.0.0.1:{PORT}\" in section [cluster], with the address of this machine")
        };
        return s.reject("listen", "it is missing", &hint);
    };
    if keys.traffic_port == Some(listen.port()) {
        let hint = "write another port, or remove the key";
        return s.reject("traffic_port", "it is the port of `listen`", hint);
    }

    Some(listen)
}

/// Returns who creates the cluster. At most one of the three keys may be set.
fn choose_founders(
    s: &mut SectionReader<'_>,
    electors: Option<Electors>,
    expect: Option<NonZeroU8>,
    existing: bool,
) -> Option<Founders> {
    if let Some(warning) = electors.as_ref().and_then(Electors::warning) {
        s.warn("electors", warning.to_string());
    }

    if existing && (electors.is_some() || expect.is_some()) {
        let hint = "remove them, or this key";
        return s.reject("existing", "`electors` and `expect` are for a new cluster", hint);
    }

    match (electors, expect) {
        (None, None) if existing => Some(Founders::Nobody),
        (None, None) => Some(Founders::Seeds),
        (None, Some(expect)) => Some(Founders::Expect(expect)),
        (Some(electors), None) => Some(Founders::Named(electors)),
        (Some(_), Some(_)) => s.reject("expect", "expect and electors cannot be combined", "remove one of them"),
    }
}

/// Returns the first key with an address that other machines can reach.
fn key_beyond_loopback(listen: SocketAddr, advertise: Option<SocketAddr>) -> Option<&'static str> {
    let is_beyond_loopback = |address: SocketAddr| !address.ip().to_canonical().is_loopback();

    if is_beyond_loopback(listen) {
        Some("listen")
    } else if advertise.is_some_and(is_beyond_loopback) {
        Some("advertise")
    } else {
        None
    }
}

/// Hint for a cluster key that is missing.
const CREATE_KEY: &str = "create it with `evenkeel keygen /etc/evenkeel/cluster.key`, copy it to every peer, and write \
    key_file = \"/etc/evenkeel/cluster.key\"";
/// The same hint for a program.
const GIVE_KEY: &str = "call `.key_file(path)` or `.key(text)` on the builder, with the key of the other peers; \
    `evenkeel keygen FILE` creates one for a new cluster";

/// Default port for connections between peers.
pub(crate) const PORT: u16 = 7_940;

/// Setting type for an address of this machine. `None`: the port is that of `listen`.
const ADVERTISED: Text<(IpAddr, Option<u16>)> = Text::new(
    "an IP address to which other peers can connect, \"10.0.0.1:7940\"; without a port, it has that of `listen`",
    |text| {
        let (ip, port) = if let Ok(address) = text.parse::<SocketAddr>() {
            (address.ip(), Some(address.port()))
        } else if let Ok(ip) = text.parse::<IpAddr>() {
            (ip, None)
        } else {
            return Err(ValueError::new("it is not an IP address"));
        };

        match AdvertisedAddress::new(SocketAddr::new(ip, port.unwrap_or(PORT))) {
            Some(_) => Ok((ip, port)),
            None => Err(ValueError::new(
                "other peers cannot connect to it; write one address of this machine",
            )),
        }
    },
    |(ip, port)| port.map_or_else(|| quote(ip), |port| quote(&SocketAddr::new(*ip, port))),
);

const SEED: Text<Seed> = Text::new(
    "addresses or host names, with a port unless it is 7940: \"10.0.0.1\", \"peers.internal:7941\"",
    parse_seed,
    quote,
);

fn parse_seed(text: &str) -> Result<Seed, ValueError> {
    if is_host_name(text) {
        return parse_seed(&format!("{text}:{PORT}"));
    }
    if let Ok(address) = text.parse::<SocketAddr>() {
        return match AdvertisedAddress::new(address) {
            Some(_) => Ok(Seed::Address(address)),
            None => Err(ValueError::new(format!("peers cannot connect to {address}"))),
        };
    }

    let hint = format!("write host:port, such as \"10.0.0.1:{PORT}\" or \"[2001:db8::1]:{PORT}\"");
    let why = match text.rsplit_once(':').map(|(name, port)| (name, port.parse::<u16>())) {
        Some((name, _)) if !is_host_name(name) => "is neither an address nor a host name",
        Some((name, Ok(port @ 1..))) => return Ok(Seed::Name(name.to_owned(), port)),
        Some(_) => "has no port from 1 to 65535",
        None => "is neither an address nor a host name",
    };
    Err(ValueError::new(format!("\"{}\" {why}", shorten(text))).with_hint(hint))
}

fn is_host_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| !label.is_empty() && label.len() <= 63 && label.bytes().all(is_allowed);

    let name = text.strip_suffix('.').unwrap_or(text);
    name.len() <= 253 && name.split('.').all(is_label)
}
