//! `[peer]`: name, location and resources of this peer. `[catalog]`: how it uses the catalog in its file.

use std::num::{NonZeroU32, NonZeroUsize};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use evenkeel_cluster::guard::CarryRule;
use evenkeel_core::model::{PeerId, RegionName};
use evenkeel_core::settings::{
    ABSOLUTE_FOLDER, BYTES, Bool, FOLDER, ListOf, SectionReader, SettingType, Text, duration, integer, section,
};
use evenkeel_core::sys::Obstacle;

use super::optional_parts::OptionalParts;
use super::sources::MachineDefaults;

const SOCKET_OR_FOLDER: Text<PathBuf> = Text::new(
    "the absolute path of a socket or folder",
    ABSOLUTE_FOLDER.parse,
    FOLDER.show,
);

/// The sizes that the cache may have.
const CACHE_BYTES: RangeInclusive<u64> = 1 << 20..=1 << 40;

/// The default of `data_dir`, as the reference describes it.
const DATA_DIR_DEFAULT: &str = "`$STATE_DIRECTORY`; else `/var/lib/evenkeel/<id>`, if it is writable; else `<id>` in \
    `$XDG_STATE_HOME/evenkeel` or `~/.local/state/evenkeel`";

section! {
    /// The keys of `[peer]`.
    pub(super) struct PeerKeys(machine: &MachineDefaults) {
        /// Name of the peer, unique in the cluster.
        id: PeerId = PeerId::SETTING.machine_default(machine.peer_id.clone(), "the host name"),
        /// Region of the peer: a country code (`us`) or a cloud region (`eu-west`).
        region: RegionName = RegionName::SETTING.default_value(RegionName::default()),
        /// Folder for data that must survive a restart: the votes of the peer and the catalog. It is created if it does
        /// not exist. Each peer needs its own folder. Never copy the folder of another peer.
        data_dir: PathBuf =
            FOLDER.machine_default(machine.state.of(id.as_ref().unwrap_or(&machine.peer_id)), DATA_DIR_DEFAULT),
        /// Number of worker threads. Each one has its own connections to nodes, so fewer threads reuse connections
        /// better, and more threads handle more traffic.
        workers: NonZeroUsize = integer(1, 1_024).machine_default(machine.cores, "one per CPU core"),
        /// Unix sockets that nodes in the catalog may have as their `address`, and folders with such sockets. Sockets
        /// of nodes in this file need no entry.
        node_sockets: Vec<PathBuf> = ListOf(SOCKET_OR_FOLDER, 64).default_empty(),
        /// Addresses of nodes in the `private` region of this peer to which other peers may send connections through
        /// this one. A range includes loopback and link-local addresses only if it has no others. For a host name, its
        /// addresses count.
        carry_to: Vec<CarryRule> = ListOf(CarryRule::SETTING, 256).default_empty(),
        /// Limits the health checks, probes and speed tests of this peer to `carry_to` and to its containers with
        /// `through_peer`. Other peers check the remaining nodes. It does not limit the traffic of its own listeners.
        guard_checks: Option<bool> = Bool.optional("on if the peer has `carry_to` and no listener"),
        /// Time for which a peer announces its shutdown before it stops accepting connections: `/health` responds with
        /// 503, and responses have `Connection: close`. Set it longer than load balancers in front of the peer take to
        /// notice.
        announce: Duration = duration("0s", "1h").default("1s"),
        /// Time that active requests and connections get to finish after that. Then they are closed.
        drain: Duration = duration("0s", "24h").default("30s"),
        /// Maximum number of client connections, over all listeners. Further connections are closed at once and
        /// counted. Keep it below half of the open files that the process may have.
        max_connections: Option<NonZeroU32> =
            integer(1, 1_000_000).optional("the sum of `max_connections` of the listeners"),
        /// Maximum memory for the responses of sites and routes with `cache`, at least 1 MiB. It is taken only as they
        /// arrive. One response may have a 32nd of it.
        cache_memory: usize = BYTES.default("256MiB").then(check_cache_memory),
    }
    check: Self::check
}

fn check_cache_memory(bytes: u64, s: &mut SectionReader<'_>) -> Option<usize> {
    match usize::try_from(bytes) {
        Ok(bytes) if CACHE_BYTES.contains(&(bytes as u64)) => Some(bytes),
        _ => s.reject(
            "cache_memory",
            "it is not between 1 MiB and 1,024 GiB",
            "write a size such as \"256MiB\"",
        ),
    }
}

impl PeerKeys {
    /// Reads the section. An empty `carry_to` guards checks too: removing its last entry must not open the network.
    pub(super) fn read_with_guard(s: &mut SectionReader<'_>, machine: &MachineDefaults) -> Option<Self> {
        let mut keys = Self::read(s, machine)?;
        if keys.carry_to.is_empty() && !s.is_set("carry_to") {
            keys.guard_checks.get_or_insert(false);
        }
        Some(keys)
    }

    fn check(&self, s: &mut SectionReader<'_>) {
        if self.data_dir.starts_with("~") {
            let message = "only a shell replaces ~ by the home folder, so this is a folder named ~ in the working \
                directory; write the whole path, and move its files there if it has any";
            s.warn("data_dir", message);
        } else if !self.data_dir.as_os_str().is_empty()
            && let Some(obstacle) = Obstacle::check_new_folder(&self.data_dir)
        {
            let consequence = if obstacle.is_read_only() {
                "the peer cannot store its vote and the catalog"
            } else {
                "the peer does not start"
            };
            obstacle.warn(s, "data_dir", consequence);
        }
    }
}

section! {
    /// The keys of `[catalog]`.
    pub(super) struct CatalogKeys(parts: OptionalParts) {
        /// Applies the changes in the catalog of the file each time the file is read. With `false`, the file
        /// is only used to start a new cluster, and later changes are made through the API.
        follow_file: bool = Bool.derived_default(!parts.has_cluster, "true without a `[cluster]`, else false"),
        /// Takes the listeners, addresses, folders and webhooks in `[shared]` of the catalog, below those of this file.
        /// A peer without a listener of its own takes only the webhooks. With `--listen` and without a settings
        /// file, the default is `true`. See docs/manual/shared-settings.md.
        accept_shared: bool = Bool.default(false),
        /// Folders inside which shared settings may serve files and read error pages.
        file_folders: Vec<PathBuf> = ListOf(ABSOLUTE_FOLDER, 64).default_empty(),
        /// Folders inside which shared settings may write access logs.
        log_folders: Vec<PathBuf> = ListOf(ABSOLUTE_FOLDER, 64).default_empty(),
    }
}
