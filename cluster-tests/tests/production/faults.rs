//! The faults of machines and nodes, and the mistakes that break a site, each with its repair.

use std::time::Duration;

use super::cluster::{Cluster, FLOATING_ENTRY, MACHINES, SETTINGS, run_nft};
use super::features::YEAR;
use super::ledger::Visitor;
use super::servers::Mode;
use super::sites::{
    API, BANK, BLOG, BLOG_PORT, DOCS, NEAR_WORLD_PORT, PHOTOS, PROVIDER_PORT, SERVER_PORT, SHOP, SHOP_PORTS, STAFF,
    WORLD,
};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum FaultKind {
    Crash,
    Reboot,
    Freeze,
    /// The peer reaches clients and nodes, but no other peer.
    Cut,
    Shutdown,
    RestartInPlace,
    ServiceRestart,
    AddressMove,
    NewProgram,
    DeadNode,
    NodeDropsOrders,
    FolderNotInSettings,
    FolderNotOnDisk,
    NoHttpsListener,
    NoCertificate,
    ExpiredCertificate,
    DeadProvider,
    NodesAnswer500,
    NodeExpectsTls,
    RegionAnswers500,
    /// A firewall drops the traffic to the machine at home, but not gossip.
    NoPath,
    HomeStopped,
    DeadServer,
    RejectedSettings,
}

impl FaultKind {
    pub(super) const ALL: [Self; 24] = [
        Self::Crash,
        Self::Reboot,
        Self::Freeze,
        Self::Cut,
        Self::Shutdown,
        Self::RestartInPlace,
        Self::ServiceRestart,
        Self::AddressMove,
        Self::NewProgram,
        Self::DeadNode,
        Self::NodeDropsOrders,
        Self::FolderNotInSettings,
        Self::FolderNotOnDisk,
        Self::NoHttpsListener,
        Self::NoCertificate,
        Self::ExpiredCertificate,
        Self::DeadProvider,
        Self::NodesAnswer500,
        Self::NodeExpectsTls,
        Self::RegionAnswers500,
        Self::NoPath,
        Self::HomeStopped,
        Self::DeadServer,
        Self::RejectedSettings,
    ];
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    /// The affected machine, if the fault is one of a single machine.
    pub(super) victim: usize,
}

impl Fault {
    /// Returns the site that clients cannot use until the repair, at one peer or at all.
    pub(super) fn broken_site(self) -> Option<&'static str> {
        match self.kind {
            FaultKind::FolderNotInSettings | FaultKind::FolderNotOnDisk => Some(DOCS),
            FaultKind::NoHttpsListener => Some(API),
            FaultKind::NoCertificate | FaultKind::ExpiredCertificate => Some(BANK),
            FaultKind::DeadProvider => Some(STAFF),
            FaultKind::NodesAnswer500 => Some(SHOP),
            FaultKind::NodeExpectsTls => Some(BLOG),
            FaultKind::NoPath | FaultKind::HomeStopped => Some(PHOTOS),
            _ => None,
        }
    }

    /// Returns true if a client cannot be served until the repair.
    pub(super) fn excuses(self, (site, entry): Visitor) -> bool {
        let is_at_victim = entry == MACHINES[self.victim];
        match self.kind {
            FaultKind::Freeze | FaultKind::Shutdown => is_at_victim,
            // Only other peers know the way to these.
            FaultKind::Cut => is_at_victim && [PHOTOS, API].contains(&site),
            FaultKind::NoHttpsListener => is_at_victim || entry == FLOATING_ENTRY,
            FaultKind::FolderNotInSettings | FaultKind::FolderNotOnDisk => {
                site == DOCS && (is_at_victim || entry == FLOATING_ENTRY)
            }
            _ => self.broken_site() == Some(site),
        }
    }

    /// Returns the name that `evenkeel health` and an alert have to give; `None`: the fault passes by itself.
    pub(super) fn reported_name(self) -> Option<&'static str> {
        match self.kind {
            FaultKind::Freeze | FaultKind::Cut | FaultKind::Shutdown => Some(MACHINES[self.victim]),
            FaultKind::DeadNode => Some(SHOP),
            // The listeners of peers may differ on purpose, so the report is about the port.
            FaultKind::NoHttpsListener => Some("port 443"),
            FaultKind::RegionAnswers500 => Some(WORLD),
            FaultKind::DeadServer => Some("host-a"),
            FaultKind::RejectedSettings => Some("settings"),
            _ => self.broken_site(),
        }
    }

    /// Returns true if the manual promises that no request fails.
    pub(super) fn is_unnoticed(self) -> bool {
        matches!(
            self.kind,
            FaultKind::RestartInPlace | FaultKind::NewProgram | FaultKind::RejectedSettings
        )
    }

    /// Returns true if the peer of a machine runs, and hears the others.
    pub(super) fn spares(self, machine: usize) -> bool {
        machine != self.victim || !matches!(self.kind, FaultKind::Freeze | FaultKind::Cut | FaultKind::Shutdown)
    }

    pub(super) fn cause(self, cluster: &mut Cluster<'_>) {
        let victim = &cluster.machines[self.victim];
        let edit_settings = |script: &str| {
            victim.sh(&format!("sed --in-place=.good '{script}' {SETTINGS}"));
        };

        match self.kind {
            FaultKind::Crash => _ = victim.sh("systemctl kill --signal=KILL evenkeel"),
            FaultKind::Reboot => victim.reboot(),
            FaultKind::Freeze => _ = victim.sh("systemctl kill --signal=STOP evenkeel"),
            FaultKind::Cut => run_nft(victim, &drop_udp_port("{ 7940, 7941 }")),
            FaultKind::Shutdown => _ = victim.sh("systemctl stop evenkeel"),
            FaultKind::RestartInPlace => _ = victim.sh("evenkeel restart"),
            FaultKind::ServiceRestart => _ = victim.sh("systemctl restart evenkeel"),
            FaultKind::AddressMove => move_address(cluster, self.victim),
            FaultKind::NewProgram => cluster.programs.as_mut().expect("programs run").replace_service(),
            FaultKind::DeadNode => drop(cluster.servers.remove(&SHOP_PORTS[0])),
            FaultKind::NodeDropsOrders => cluster.servers[&SHOP_PORTS[0]].set_mode(Mode::DropsOrders),
            FaultKind::FolderNotInSettings => edit_settings("/^file_folders/d"),
            FaultKind::FolderNotOnDisk => _ = victim.sh("mv /var/www/docs /var/www/away"),
            FaultKind::NoHttpsListener => {
                edit_settings(r#"s/^name = "https"/name = "other"/; s/:443"/:81"/; /^tls = /d"#);
            }
            FaultKind::NoCertificate => _ = victim.sh(&format!("evenkeel certificates remove-import --yes {BANK}")),
            FaultKind::ExpiredCertificate => cluster.import_certificate(Duration::from_secs(8)),
            FaultKind::DeadProvider => drop(cluster.servers.remove(&PROVIDER_PORT)),
            FaultKind::NodesAnswer500 => {
                for port in SHOP_PORTS {
                    cluster.servers[&port].set_mode(Mode::Answers500);
                }
            }
            FaultKind::NodeExpectsTls => cluster.servers[&BLOG_PORT].set_mode(Mode::ExpectsTls),
            FaultKind::RegionAnswers500 => cluster.servers[&NEAR_WORLD_PORT].set_mode(Mode::Answers500),
            FaultKind::NoPath => run_nft(cluster.home, &drop_udp_port("7941")),
            FaultKind::HomeStopped => _ = cluster.home.sh("systemctl stop evenkeel"),
            FaultKind::DeadServer => drop(cluster.servers.remove(&SERVER_PORT)),
            FaultKind::RejectedSettings => edit_settings("/^follow_file/a compresion = true"),
        }
    }

    pub(super) fn repair(self, cluster: &mut Cluster<'_>) {
        let victim = &cluster.machines[self.victim];
        match self.kind {
            FaultKind::Crash
            | FaultKind::Reboot
            | FaultKind::RestartInPlace
            | FaultKind::ServiceRestart
            | FaultKind::AddressMove
            | FaultKind::NewProgram => {}
            FaultKind::Freeze => _ = victim.sh("systemctl kill --signal=CONT evenkeel"),
            FaultKind::Cut => run_nft(victim, "delete table ip wall"),
            FaultKind::Shutdown => _ = victim.sh("systemctl start evenkeel"),
            FaultKind::DeadNode => cluster.start_server(SHOP_PORTS[0]),
            FaultKind::NodeDropsOrders
            | FaultKind::NodesAnswer500
            | FaultKind::NodeExpectsTls
            | FaultKind::RegionAnswers500 => {
                for server in cluster.servers.values() {
                    server.set_mode(Mode::Works);
                }
            }
            FaultKind::FolderNotInSettings | FaultKind::NoHttpsListener | FaultKind::RejectedSettings => {
                victim.sh(&format!("mv {SETTINGS}.good {SETTINGS}"));
            }
            FaultKind::FolderNotOnDisk => _ = victim.sh("mv /var/www/away /var/www/docs"),
            FaultKind::NoCertificate | FaultKind::ExpiredCertificate => cluster.import_certificate(YEAR),
            FaultKind::DeadProvider => cluster.start_server(PROVIDER_PORT),
            FaultKind::NoPath => run_nft(cluster.home, "delete table ip wall"),
            FaultKind::HomeStopped => _ = cluster.home.sh("systemctl start evenkeel"),
            FaultKind::DeadServer => cluster.start_server(SERVER_PORT),
        }
    }
}

/// Moves the floating address to this machine, or to the next one if it is there already.
fn move_address(cluster: &Cluster<'_>, mut target: usize) {
    let address = cluster.floating_ip;
    let is_at = |machine: usize| {
        cluster.machines[machine]
            .sh("ip address")
            .contains(&format!(" {address}/"))
    };
    if is_at(target) {
        target = (target + 1) % MACHINES.len();
    }

    cluster.machines[target].sh(&format!("evenkeel addresses move {address} {}", MACHINES[target]));
    let has_moved = || (0..MACHINES.len()).all(|machine| is_at(machine) == (machine == target));
    assert!(cluster.holds_in_time(has_moved), "the address has not moved");
}

/// Returns the command for a firewall that drops packets from and to these ports, in both directions.
fn drop_udp_port(ports: &str) -> String {
    let rules = format!("udp sport {ports} drop; udp dport {ports} drop;");
    format!(
        "add table ip wall {{ chain in {{ type filter hook input priority 0; {rules} }}; \
         chain out {{ type filter hook postrouting priority 0; {rules} }}; }}"
    )
}
