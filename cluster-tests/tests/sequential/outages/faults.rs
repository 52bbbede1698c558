//! Three peers with sites that depend on their settings, and the faults that break them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::certificates::Authority;
use cluster_tests::node::{Behavior, TestNode, Then};
use serde_json::json;

use super::machines::{HTTPS_PORT, Machines, SEEDS, address, http_listener, peer_id};

pub(super) const SITES: [&str; 4] = ["files.test", "secure.test", "login.test", "blog.test"];
const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);

// The ports of the nodes.
const STEADY: u16 = 9_000;
const BLOG: u16 = 9_001;
const PROVIDER: u16 = 9_002;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum FaultKind {
    FolderNotInSettings,
    NoHttpsListener,
    NoCertificate,
    ExpiredCertificate,
    DeadProvider,
    /// The node passes its TCP check.
    NodeExpectsTls,
    RejectedSettings,
}

impl FaultKind {
    pub(super) const IN_SETTINGS: [Self; 4] = [
        Self::FolderNotInSettings,
        Self::NoHttpsListener,
        Self::NoCertificate,
        Self::RejectedSettings,
    ];
    pub(super) const OUTSIDE_SETTINGS: [Self; 3] = [Self::ExpiredCertificate, Self::DeadProvider, Self::NodeExpectsTls];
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
            FaultKind::FolderNotInSettings | FaultKind::NoCertificate | FaultKind::ExpiredCertificate => {
                peers.truncate(rng.usize(1..=SEEDS.len()));
            }
            FaultKind::RejectedSettings => peers.truncate(1),
            _ => {}
        }

        peers.sort_unstable();
        Self { kind, peers }
    }

    /// Returns the sites that fail at the affected peers until the repair.
    pub(super) fn broken_sites(&self) -> &'static [&'static str] {
        match self.kind {
            FaultKind::FolderNotInSettings => &["files.test"],
            FaultKind::NoHttpsListener => &["login.test", "secure.test"],
            FaultKind::NoCertificate | FaultKind::ExpiredCertificate => &["secure.test"],
            FaultKind::DeadProvider => &["login.test"],
            FaultKind::NodeExpectsTls => &["blog.test"],
            FaultKind::RejectedSettings => &[],
        }
    }

    /// Returns the released condition that also warns of this fault, by its own rules.
    pub(super) fn early_warning(&self) -> Option<&'static str> {
        match self.kind {
            FaultKind::NodeExpectsTls => Some("errors"),
            FaultKind::ExpiredCertificate => Some("certificate_expiring"),
            _ => None,
        }
    }

    /// Returns the names that an operator has to learn.
    pub(super) fn names(&self) -> Vec<String> {
        match self.kind {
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
            FaultKind::ExpiredCertificate => {
                for peer in &fault.peers {
                    self.write_certificate(*peer, "secure.test", Duration::from_secs(3));
                }
            }
            FaultKind::DeadProvider => drop(self.nodes.remove(&PROVIDER)),
            FaultKind::NodeExpectsTls => {
                let tls_alert = "\x15\x03\x03\x00\x02\x02\x32";
                self.nodes[&BLOG].set_behavior("/", Behavior::raw(tls_alert, Then::Close));
            }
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
            FaultKind::ExpiredCertificate => {
                for peer in &fault.peers {
                    self.write_certificate(*peer, "secure.test", YEAR);
                }
            }
            FaultKind::DeadProvider => self.start_provider(),
            FaultKind::NodeExpectsTls => self.nodes[&BLOG].set_behavior("/", Behavior::default()),
        }
    }

    /// Writes the settings of a peer, with or without a mistake.
    fn configure(&self, peer: usize, mistake: Option<FaultKind>) {
        let folder = self.machines.path(&peer_id(peer));
        let provider = format!(
            "[[oidc]]\nname = 'company'\nissuer = 'http://{}'\nclient_id = 'lb'\nsecret_file = {:?}",
            node_address(PROVIDER),
            self.machines.path("secret")
        );
        let mut sections = vec![provider, http_listener(peer)];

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
}

fn node_address(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

fn catalog() -> String {
    format!(
        r"
        [[site]]
        host = 'files.test'
        files = 'public'

        [[site]]
        host = 'secure.test'
        second_way = true
        https = true
        nodes = ['127.0.0.1:{STEADY}']

        [[site]]
        host = 'login.test'
        https = true
        login = {{ oidc = 'company', groups = 'staff' }}
        nodes = ['127.0.0.1:{STEADY}']

        [[site]]
        host = 'blog.test'
        nodes = ['127.0.0.1:{BLOG}']
        "
    )
}
