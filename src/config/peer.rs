//! Sections for the peer itself: `[peer]`, `[catalog]`, `[log]` and `[upstream]`.

use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use super::path::{FOLDER, FOLDER_FROM_ROOT, warn_of_tilde};
use super::sources::MachineDefaults;
use super::writable::Obstacle;
use crate::document::{
    Bool, Choice, DurationRange, ListOf, SectionReader, Text, ValueError, integer, limit, name_type, quote,
};
use crate::model::{PeerId, RegionName, add_ipv6_brackets, similar_addresses};
use crate::proxy::ConnectionPoolSettings;
use crate::telemetry::log;

/// Setting type for the path of a Unix socket, or of a folder with such sockets.
const SOCKET_OR_FOLDER: Text<PathBuf> = Text { allowed: "the absolute path of a socket or folder", ..FOLDER_FROM_ROOT };
/// Maximum number of entries in `node_sockets`.
const NODE_SOCKETS_MAX: usize = 64;
const MS_10: Duration = Duration::from_millis(10);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Setting type for an address to listen on.
pub(super) const ADDRESS: Text<SocketAddr> = Text::new(
    "an IP address and a port, \"127.0.0.1:8000\" or \"[::1]:8000\"; port 0 is any free port",
    parse_address,
    quote,
);

pub(super) fn parse_address(text: &str) -> Result<SocketAddr, ValueError> {
    text.parse().map_err(|_| {
        let error = explain_address(text);
        if error.hint.is_some() {
            return error;
        }
        // Docker has the protocol at the end: `80/tcp`.
        let (_, rest) = text.split_once("://").unwrap_or(("", text));
        let without_scheme = rest.split('/').next();
        let similar = without_scheme.map(str::to_owned).into_iter().chain(similar_addresses(text));
        let hint = similar.filter(|similar| similar != text).find_map(|similar| match similar.parse::<SocketAddr>() {
            Ok(address) => Some(format!("write \"{address}\"")),
            Err(_) => explain_address(&similar).hint,
        });
        ValueError { hint, ..error }
    })
}

/// Returns the error for a text that is not an address to listen on.
fn explain_address(text: &str) -> ValueError {
    if let Some(address) = add_ipv6_brackets(text) {
        let port = if address.ends_with(']') { ":8000" } else { "" };
        return ValueError::new("an IPv6 address is written in brackets, and with a port")
            .with_hint(format!("write \"{address}{port}\""));
    }
    let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
    if port.parse::<u64>().is_ok_and(|port| port > u64::from(u16::MAX)) {
        return ValueError::new(format!("port {port} is not a number from 0 to {}", u16::MAX));
    }
    let error = ValueError::new("it is not an IP address with a port");
    if port.parse::<u16>().is_err() {
        // The text may be an address without a port.
        return match text.trim_matches(['[', ']']).parse::<std::net::IpAddr>() {
            Ok(ip) => error.with_hint(format!("write \"{}\"", SocketAddr::new(ip, 8000))),
            Err(_) => error,
        };
    }
    match host {
        "" | "*" => error.with_hint(format!(
            "write \"0.0.0.0:{port}\" for all IPv4 addresses, or \"[::]:{port}\" for all IPv4 and IPv6 addresses"
        )),
        "localhost" => error.with_hint(format!("write \"127.0.0.1:{port}\"")),
        // Docker has two ports, first that of the machine.
        host if host.parse::<u16>().is_ok() => error.with_hint(format!("write \"0.0.0.0:{host}\"")),
        _ => error,
    }
}

const LEVEL: Choice<log::LogLevel> = Choice {
    words: &[
        ("trace", log::LogLevel::Trace),
        ("debug", log::LogLevel::Debug),
        ("info", log::LogLevel::Info),
        ("warn", log::LogLevel::Warn),
        ("error", log::LogLevel::Error),
    ],
    aliases: &[("warning", log::LogLevel::Warn), ("critical", log::LogLevel::Error)],
};

const FORMAT: Choice<log::LogFormat> = Choice::new(&[("text", log::LogFormat::Text), ("json", log::LogFormat::Json)]);

/// Values of `[peer]`.
pub(super) struct PeerSection {
    pub id: PeerId,
    pub region: RegionName,
    pub data_dir: PathBuf,
    pub node_sockets: Vec<PathBuf>,
    pub workers: NonZeroUsize,
    pub announce: Duration,
    pub drain: Duration,
    pub connections_max: Option<NonZeroU32>,
}

pub(super) fn read_peer(s: &mut SectionReader<'_, '_, '_>, machine: &MachineDefaults) -> PeerSection {
    s.section("peer", "Name, location and resources of this peer, and how it shuts down.", |s| {
        let id = s.read_key_with_machine_default(
            "id",
            &name_type(),
            machine.peer_id.clone(),
            "the host name",
            "Name of the peer, unique in the cluster.",
        );
        let state = machine.state.of(&id);
        let peer = PeerSection {
            id,
            region: s.read_key(
                "region",
                &name_type(),
                RegionName::default(),
                "Region of the peer: a country code (`us`) or a cloud region (`eu-west`).",
            ),
            data_dir: s.read_key_with_machine_default(
                "data_dir",
                &FOLDER,
                state,
                "`$STATE_DIRECTORY`; else `/var/lib/evenkeel/<id>`, if it is writable; else `<id>` in \
                 `$XDG_STATE_HOME/evenkeel` or `~/.local/state/evenkeel`",
                "Folder for data that must survive a restart: the votes of the peer and the catalog. It is created if \
                 it does not exist. Each peer needs its own folder. Never copy the folder of another peer.",
            ),
            workers: s.read_key_with_machine_default(
                "workers",
                &integer(1, 1_024),
                machine.cores,
                "one per CPU core",
                "Number of worker threads. Each one has its own connections to nodes, so fewer threads reuse \
                 connections better, and more threads handle more traffic.",
            ),
            node_sockets: s.read_key(
                "node_sockets",
                &ListOf(SOCKET_OR_FOLDER, NODE_SOCKETS_MAX),
                Vec::new(),
                "Unix sockets that nodes in the catalog may have as their `address`, and folders with such sockets. \
                 Sockets of nodes in this file need no entry.",
            ),
            announce: s.read_key(
                "announce",
                &DurationRange(Duration::ZERO, HOUR),
                Duration::from_secs(1),
                "How long a peer announces its shutdown before it stops accepting connections: `/health` \
                 responds with 503, and responses have `Connection: close`. Set it longer than load balancers in front \
                 of the peer take to notice.",
            ),
            drain: s.read_key(
                "drain",
                &DurationRange(Duration::ZERO, DAY),
                Duration::from_secs(30),
                "How long active requests and connections may take to finish after that. Then they are closed.",
            ),
            connections_max: s.read_optional(
                "max_connections",
                &limit(1_000_000),
                "the sum of `max_connections` of the listeners",
                "Maximum number of client connections, over all listeners. Further connections are closed at once and \
                 counted. Keep it below half of the open files that the process may have.",
            ),
        };
        if !warn_of_tilde(s, "data_dir", &peer.data_dir)
            && let Some(obstacle) = Obstacle::check_new_folder(&peer.data_dir)
        {
            let consequence = if obstacle.is_read_only() {
                "the peer cannot store its vote and the catalog"
            } else {
                "the peer does not start"
            };
            obstacle.warn(s, "data_dir", consequence);
        }
        peer
    })
}

/// Reads `[catalog]`, and returns whether the settings file replaces the cluster's catalog each time it is read.
/// `is_alone`: the settings have no `[cluster]`.
pub(super) fn read_follow_file(s: &mut SectionReader<'_, '_, '_>, is_alone: bool) -> bool {
    s.section(
        "catalog",
        "How the cluster uses the catalog in this file: `[[pool]]`, `[[region]]`, `[[server]]`, `[[route]]`, \
         `[failover]` and `[alerts]`.",
        |s| {
            s.read_key_with_derived_default(
                "follow_file",
                &Bool,
                is_alone,
                "true without a `[cluster]`, else false",
                "Whether the catalog of the cluster is replaced by that of the file each time the file is read. With \
                 `false`, the file is only used to start a new cluster, and later changes are made through the API.",
            )
        },
    )
}

pub(super) fn read_log(s: &mut SectionReader<'_, '_, '_>) -> log::Settings {
    let default = log::Settings::default();
    s.section("log", "The log, one line for each event, on standard error.", |s| log::Settings {
        level: s.read_key("level", &LEVEL, default.level, "Minimum level of the messages."),
        format: s.read_key(
            "format",
            &FORMAT,
            default.format,
            "Format of the log: text for people, or one JSON object per line.",
        ),
    })
}

pub(super) fn read_upstream(s: &mut SectionReader<'_, '_, '_>) -> ConnectionPoolSettings {
    let default = ConnectionPoolSettings::default();
    s.section("upstream", "Idle connections to nodes, kept open for the next requests.", |s| ConnectionPoolSettings {
        connections_max: s.read_key(
            "idle_connections",
            &integer(0, 65_536),
            default.connections_max,
            "Maximum number of idle HTTP/1.1 connections to a node from each worker. 0 keeps none.",
        ),
        idle_timeout: s.read_key(
            "idle_timeout",
            &DurationRange(MS_10, DAY),
            default.idle_timeout,
            "How long an idle connection is kept open. Set it shorter than the keep-alive timeout of the nodes. \
             Otherwise, requests are sent on connections that a node is just closing.",
        ),
        age_max: s.read_key(
            "age_max",
            &DurationRange(MS_10, DAY),
            default.age_max,
            "Maximum age of a connection. After a change of the address behind the host name of a node, no connection \
             to the old address is used for longer.",
        ),
    })
}
