//! Three peers with a site of each kind, and the faults that break them.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use cluster_tests::certificates::Authority;
use cluster_tests::need;
use cluster_tests::node::{Behavior, TestNode, Then};
use serde_json::json;

use super::machines::{HTTPS_PORT, Machines, SEEDS, address, http_listener, peer_id};

pub(super) const SITES: [&str; 8] = [
    "files.test",
    "secure.test",
    "login.test",
    "shop.test",
    "blog.test",
    "world.test",
    "nas.test",
    "moving.test",
];
/// The only peer of the private region.
const HOME_PEER: usize = 2;
const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);

// The ports of the nodes.
const STEADY: u16 = 9_000;
const SHOP: [u16; 2] = [9_001, 9_002];
const BLOG: u16 = 9_003;
const WORLD_EU: [u16; 2] = [9_004, 9_005];
const NAS: u16 = 9_006;
const SERVER: u16 = 9_007;
const SPARE_SERVER: u16 = 9_008;
const PROVIDER: u16 = 9_009;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum FaultKind {
    FolderNotInSettings,
    FolderNotOnDisk,
    NoHttpsListener,
    NoCertificate,
    ExpiredCertificate,
    DeadProvider,
    /// The nodes pass their checks.
    NodesAnswer500,
    /// The node passes its TCP check.
    NodeExpectsTls,
    /// Another region can serve the site.
    RegionAnswers500,
    /// A firewall drops the traffic to the private region, but not gossip.
    NoPath,
    PrivateRegionStopped,
    /// Its node moves to the last spare server.
    DeadServer,
    RejectedSettings,
}

impl FaultKind {
    pub(super) const OF_PEERS: [Self; 7] = [
        Self::FolderNotInSettings,
        Self::FolderNotOnDisk,
        Self::NoHttpsListener,
        Self::NoCertificate,
        Self::ExpiredCertificate,
        Self::PrivateRegionStopped,
        Self::RejectedSettings,
    ];
    pub(super) const BEHIND_PEERS: [Self; 6] = [
        Self::DeadProvider,
        Self::NodesAnswer500,
        Self::NodeExpectsTls,
        Self::RegionAnswers500,
        Self::NoPath,
        Self::DeadServer,
    ];
}

#[derive(Debug)]
pub(super) struct Breakage {
    pub(super) kind: FaultKind,
    /// The affected peers.
    pub(super) peers: Vec<usize>,
}

impl Breakage {
    /// Chooses the peers that get a fault, if it is one that a single machine can have.
    pub(super) fn new(kind: FaultKind, rng: &mut fastrand::Rng) -> Self {
        let mut peers = SEEDS.to_vec();
        rng.shuffle(&mut peers);
        match kind {
            FaultKind::FolderNotInSettings
            | FaultKind::FolderNotOnDisk
            | FaultKind::NoCertificate
            | FaultKind::ExpiredCertificate => peers.truncate(rng.usize(1..=SEEDS.len())),
            FaultKind::RejectedSettings => peers.truncate(1),
            FaultKind::NoPath | FaultKind::PrivateRegionStopped => peers.retain(|peer| *peer != HOME_PEER),
            _ => {}
        }

        peers.sort_unstable();
        Self { kind, peers }
    }

    /// Returns the sites that fail at the affected peers until the repair.
    pub(super) fn broken_sites(&self) -> &'static [&'static str] {
        match self.kind {
            FaultKind::FolderNotInSettings | FaultKind::FolderNotOnDisk => &["files.test"],
            FaultKind::NoHttpsListener => &["login.test", "secure.test"],
            FaultKind::NoCertificate | FaultKind::ExpiredCertificate => &["secure.test"],
            FaultKind::DeadProvider => &["login.test"],
            FaultKind::NodesAnswer500 => &["shop.test"],
            FaultKind::NodeExpectsTls => &["blog.test"],
            FaultKind::NoPath | FaultKind::PrivateRegionStopped => &["nas.test"],
            FaultKind::RegionAnswers500 | FaultKind::DeadServer | FaultKind::RejectedSettings => &[],
        }
    }

    /// Returns the released condition that also warns of this fault, by its own rules.
    pub(super) fn early_warning(&self) -> Option<&'static str> {
        match self.kind {
            FaultKind::NodesAnswer500 | FaultKind::NodeExpectsTls | FaultKind::DeadServer => Some("errors"),
            FaultKind::ExpiredCertificate => Some("certificate_expiring"),
            _ => None,
        }
    }

    /// Returns the names that an operator has to learn.
    pub(super) fn names(&self) -> Vec<String> {
        match self.kind {
            FaultKind::RegionAnswers500 => vec!["world.test".to_owned()],
            FaultKind::DeadServer => vec!["host-a".to_owned()],
            FaultKind::RejectedSettings => vec!["settings".to_owned()],
            _ => self.broken_sites().iter().map(|site| (*site).to_owned()).collect(),
        }
    }
}

pub(super) struct Installation {
    pub(super) authority: Authority,
    nodes: BTreeMap<u16, TestNode>,
    pub(super) machines: Machines,
}

impl Installation {
    /// Starts the nodes and the peers, with these keys of `[alerts]`.
    pub(super) fn start(timers: &str) -> Self {
        let mut installation = Self {
            authority: Authority::new(),
            nodes: BTreeMap::new(),
            machines: Machines::new(),
        };
        for port in STEADY..PROVIDER {
            installation.start_node(port);
        }
        installation.start_provider();
        installation.machines.write("secret", "client-secret");

        for peer in SEEDS {
            installation.write_folder(peer);
            installation.write_certificate(peer, "secure.test", YEAR);
            installation.write_certificate(peer, "login.test", YEAR);
            installation.configure(peer, None);
        }
        installation.machines.found_cluster(timers, &catalog());
        installation
    }

    pub(super) fn cause(&mut self, fault: &Breakage) {
        match fault.kind {
            FaultKind::FolderNotInSettings
            | FaultKind::NoHttpsListener
            | FaultKind::NoCertificate
            | FaultKind::RejectedSettings => {
                for peer in &fault.peers {
                    self.configure(*peer, Some(fault.kind));
                }
            }
            FaultKind::FolderNotOnDisk => {
                for peer in &fault.peers {
                    fs::remove_dir_all(self.machines.path(&peer_id(*peer)).join("www")).expect("the folder exists");
                }
            }
            FaultKind::ExpiredCertificate => {
                for peer in &fault.peers {
                    self.write_certificate(*peer, "secure.test", Duration::from_secs(3));
                }
            }
            FaultKind::DeadProvider => drop(self.nodes.remove(&PROVIDER)),
            FaultKind::NodesAnswer500 => self.set_start_page(&SHOP, &Behavior::status(500)),
            FaultKind::RegionAnswers500 => self.set_start_page(&WORLD_EU, &Behavior::status(500)),
            FaultKind::NodeExpectsTls => {
                let tls_alert = "\x15\x03\x03\x00\x02\x02\x32";
                self.set_start_page(&[BLOG], &Behavior::raw(tls_alert, Then::Close));
            }
            FaultKind::NoPath => {
                run_nft("add table ip wall { chain in { type filter hook input priority 0; udp dport 7941 drop; }; }");
            }
            FaultKind::PrivateRegionStopped => self.machines.stop(HOME_PEER),
            FaultKind::DeadServer => drop(self.nodes.remove(&SERVER)),
        }
    }

    pub(super) fn repair(&mut self, fault: &Breakage) {
        match fault.kind {
            FaultKind::FolderNotInSettings
            | FaultKind::NoHttpsListener
            | FaultKind::NoCertificate
            | FaultKind::RejectedSettings => {
                for peer in &fault.peers {
                    self.configure(*peer, None);
                }
            }
            FaultKind::FolderNotOnDisk => {
                for peer in &fault.peers {
                    self.write_folder(*peer);
                }
            }
            FaultKind::ExpiredCertificate => {
                for peer in &fault.peers {
                    self.write_certificate(*peer, "secure.test", YEAR);
                }
            }
            FaultKind::DeadProvider => self.start_provider(),
            FaultKind::NodesAnswer500 => self.set_start_page(&SHOP, &Behavior::default()),
            FaultKind::RegionAnswers500 => self.set_start_page(&WORLD_EU, &Behavior::default()),
            FaultKind::NodeExpectsTls => self.set_start_page(&[BLOG], &Behavior::default()),
            FaultKind::NoPath => run_nft("delete table ip wall"),
            FaultKind::PrivateRegionStopped => self.machines.start(&[HOME_PEER]),
            FaultKind::DeadServer => self.start_node(SERVER),
        }
    }

    /// Writes the settings of a peer, with or without a mistake.
    fn configure(&self, peer: usize, mistake: Option<FaultKind>) {
        let folder = self.machines.path(&peer_id(peer));
        let region = match peer {
            HOME_PEER => format!("region = 'home'\ncarry_to = ['{}']", node_address(NAS)),
            _ => "region = 'eu'".to_owned(),
        };
        let provider = format!(
            "[[oidc]]\nname = 'company'\nissuer = 'http://{}'\nclient_id = 'lb'\nsecret_file = {:?}",
            node_address(PROVIDER),
            self.machines.path("secret")
        );
        let mut sections = vec![region, provider, http_listener(peer)];

        if mistake == Some(FaultKind::RejectedSettings) {
            sections.push("compresion = {}".to_owned());
        }
        if mistake != Some(FaultKind::FolderNotInSettings) {
            sections.push(format!("[[files]]\nname = 'public'\nroot = {:?}", folder.join("www")));
        }
        if mistake != Some(FaultKind::NoHttpsListener) {
            let certificate = |file| {
                format!(
                    "[[listener.tls.certificates]]\ncertificate_file = {:?}",
                    folder.join(file)
                )
            };
            sections.push(format!(
                "[[listener]]\nname = 'https'\nlisten = '{}'",
                address(peer, HTTPS_PORT)
            ));
            sections.push(certificate("login.test.pem"));
            if mistake != Some(FaultKind::NoCertificate) {
                sections.push(certificate("secure.test.pem"));
            }
        }
        self.machines.configure(peer, &sections.join("\n"));
    }

    fn write_folder(&self, peer: usize) {
        self.machines
            .write(&format!("{}/www/index.html", peer_id(peer)), "Welcome");
    }

    fn write_certificate(&self, peer: usize, site: &str, time_left: Duration) {
        let pem = self.authority.issue_expiring_in(&[site], time_left);
        self.machines.write(&format!("{}/{site}.pem", peer_id(peer)), &pem);
    }

    fn start_node(&mut self, port: u16) {
        self.nodes.insert(port, TestNode::start_at("node", node_address(port)));
    }

    fn start_provider(&mut self) {
        let url = format!("http://{}", node_address(PROVIDER));
        let document = json!({
            "issuer": url,
            "authorization_endpoint": format!("{url}/authorize"),
            "token_endpoint": format!("{url}/token"),
            "jwks_uri": format!("{url}/keys"),
        });
        let length = document.to_string().len();
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{document}");

        self.start_node(PROVIDER);
        self.nodes[&PROVIDER].set_behavior(
            "/.well-known/openid-configuration",
            Behavior::raw(response, Then::Close),
        );
    }

    fn set_start_page(&self, ports: &[u16], behavior: &Behavior) {
        for port in ports {
            self.nodes[port].set_behavior("/", behavior.clone());
        }
    }
}

fn node_address(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Changes the firewall of the test's network namespace.
fn run_nft(command: &str) {
    let status = Command::new(need::program("nft")).arg(command).status();
    assert!(status.expect("nft runs").success(), "nft {command}");
}

fn catalog() -> String {
    let shop = SHOP.map(|port| node_address(port).to_string());
    let world_eu = WORLD_EU.map(|port| node_address(port).to_string());
    format!(
        r"
        region = [{{ name = 'eu' }}, {{ name = 'us' }}, {{ name = 'home', private = true, prefer = ['eu'] }}]
        server = [
          {{ id = 'host-a', region = 'eu', address = '127.0.0.1:{SERVER}' }},
          {{ id = 'host-b', region = 'eu', address = '127.0.0.1:{SPARE_SERVER}' }},
        ]

        [[site]]
        host = 'files.test'
        files = 'public'

        [[site]]
        host = 'secure.test'
        second_way = true
        https = true
        nodes.eu = ['127.0.0.1:{STEADY}']

        [[site]]
        host = 'login.test'
        https = true
        login = {{ oidc = 'company', groups = 'staff' }}
        nodes.eu = ['127.0.0.1:{STEADY}']

        [[site]]
        host = 'shop.test'
        health = {{ type = 'http', path = '/health' }}
        nodes.eu = {shop:?}

        [[site]]
        host = 'blog.test'
        nodes.eu = ['127.0.0.1:{BLOG}']

        [[site]]
        host = 'world.test'
        second_way = true
        nodes = {{ eu = {world_eu:?}, us = ['127.0.0.1:{STEADY}'] }}

        [[site]]
        host = 'nas.test'
        nodes.home = ['127.0.0.1:{NAS}']

        [[site]]
        host = 'moving.test'
        pool = 'moving'

        [[pool]]
        name = 'moving'
        failover = {{ driver = 'static' }}
        node = [{{ id = 'moving-1', address = '127.0.0.1:{SERVER}', region = 'eu', server = 'host-a' }}]
        "
    )
}
