//! A small internet for certificates, in a network namespace that reaches no other: a resolver, an ACME server behind a
//! proxy that tests control, and peers on the ports 80, 443 and 53.

mod authority;
mod local;
mod proxy;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

pub use authority::{AcmeServer, BINDING_KEY, ServerKind};
pub use local::LocalAuthority;
pub use proxy::{AuthorityProxy, Interference};

use crate::certificates::Authority;
use crate::loopback::Loopback;
use crate::network::Network;
use crate::peer::{Peer, evenkeel, write_settings};
use crate::process::{Process, Spawn};
use crate::raw::{RawClient, TlsClient};
use crate::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use crate::{binary, need};

const API: &str = r#"[api]
listen = "127.0.0.1:0"
"#;
const RESOLVER: &str = "127.0.0.53";
/// The records of the whole namespace. `p1` to `p4` are the peers, and nothing listens at `closed`.
const ZONE: &str = "\
. 1 SOA ns. hostmaster. 1 1 1 1 1
. 1 NS ns.
ns. 1 A 127.0.0.53
localhost. 1 A 127.0.0.1
*.p1.example.com. 1 A 127.0.0.11
*.p2.example.com. 1 A 127.0.0.12
*.p3.example.com. 1 A 127.0.0.13
shop.example.com. 1 A 127.0.0.11
shop.example.com. 1 A 127.0.0.12
shop.example.com. 1 A 127.0.0.13
_acme-challenge.shop.example.com. 1 NS shop.example.com.
apps.example.com. 1 A 127.0.0.99
*.apps.example.com. 1 A 127.0.0.11
_acme-challenge.apps.example.com. 1 NS peers.apps.example.com.
pair.example.com. 1 A 127.0.0.12
pair.example.com. 1 A 127.0.0.13
_acme-challenge.pair.example.com. 1 NS pair.example.com.
closed.example.com. 1 A 127.0.0.99
elsewhere.example.com. 1 A 127.0.0.98
forbidden.example.com. 1 A 127.0.0.11
forbidden.example.com. 1 CAA 0 issue \"other.example\"
";

/// The servers and the peers of a test.
pub struct AcmeWorld {
    /// The ACME server.
    pub server: AcmeServer,
    /// The proxy through which the peers reach it.
    pub proxy: AuthorityProxy,
    /// The settings that the peers share.
    pub shared: Loopback,
    /// Further sections in the settings of peers that start from now on.
    pub sections: String,
    /// The peers that start without listeners from now on.
    pub witnesses: Vec<usize>,
    /// The program with which each peer starts from now on.
    pub programs: Vec<PathBuf>,
    peers: Vec<Option<Peer>>,
    /// The file of the authority of the proxy's own certificate, and that authority.
    trust: (PathBuf, Authority),
    resolver: Process,
    folder: TempDir,
}

impl AcmeWorld {
    /// Runs a test with this server and a cluster of this many peers, which have no catalog yet.
    pub fn run(kind: ServerKind, peers: usize, test: impl FnOnce(Self) + Send) {
        Self::run_programs(kind, vec![binary::evenkeel(); peers], test);
    }

    /// Runs a test like [`Self::run`], with one peer of each of these programs.
    pub fn run_programs(kind: ServerKind, programs: Vec<PathBuf>, test: impl FnOnce(Self) + Send) {
        let peers = programs.len();
        let [server, unbound] = [kind.program(), "unbound"].map(need::program);
        let network = Network::of(1);
        network.host(0).within(|| {
            let folder = tempfile::tempdir().expect("can create a temporary folder");
            write_resolver_file(folder.path());
            let authority = Authority::new();
            let server = AcmeServer::start(
                kind,
                spawn_with_resolver(kind.program(), &server, folder.path()),
                &authority,
            );
            let mut world = Self {
                proxy: AuthorityProxy::start(&authority),
                server,
                shared: Loopback::new(peers),
                sections: String::new(),
                witnesses: Vec::new(),
                programs,
                peers: (0..peers).map(|_| None).collect(),
                trust: (authority.write(folder.path()), authority),
                resolver: start_resolver(&unbound, ""),
                folder,
            };
            let started: Vec<Process> = (0..peers).map(|peer| world.spawn(peer)).collect();
            world.peers = started
                .into_iter()
                .map(|process| Some(Peer::await_ready_of(process)))
                .collect();
            world.leader();
            test(world);
        });
    }

    /// Returns the address of a peer with this port.
    pub fn address(peer: usize, port: u16) -> SocketAddr {
        (
            Ipv4Addr::new(127, 0, 0, 11 + u8::try_from(peer).expect("a few peers")),
            port,
        )
            .into()
    }

    fn spawn(&self, peer: usize) -> Process {
        let [http, https, dns] = [80, 443, 53].map(|port| Self::address(peer, port));
        let sections = format!(
            r#"
            [dns]
            listen = "{dns}"

            [[tls]]
            name = "authority"
            ca_file = {:?}

            [[listener]]
            name = "http"
            listen = "{http}"
            pool = "web"

            [[listener]]
            name = "https"
            listen = "{https}"
            pool = "web"

            [listener.tls]
            {}
            "#,
            self.trust.0, self.sections
        );
        let sections = if self.witnesses.contains(&peer) {
            API.to_owned()
        } else {
            format!("{API}{sections}")
        };
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let file = write_settings(folder.path(), &self.shared.toml(peer, &sections));
        let spawn = spawn_with_resolver(
            &format!("evenkeel p{}", peer + 1),
            &self.programs[peer],
            self.folder.path(),
        );
        spawn.arg("run").arg("--config").arg(file).start(folder)
    }

    /// Starts a peer that does not run, and returns when it accepts connections.
    pub fn start_peer(&mut self, peer: usize) {
        self.peers[peer] = Some(Peer::await_ready_of(self.spawn(peer)));
    }

    /// Adds lines to the zone of the resolver, in place of those of the last call.
    pub fn set_records(&mut self, records: &str) {
        self.resolver.kill();
        self.resolver = start_resolver(&need::program("unbound"), records);
    }

    /// Kills a peer.
    pub fn kill_peer(&mut self, peer: usize) {
        self.peers[peer].take().expect("the peer runs").process().kill();
    }

    /// Returns a running peer.
    pub fn peer(&self, peer: usize) -> &Peer {
        self.peers[peer].as_ref().expect("the peer runs")
    }

    /// Returns the numbers of the running peers.
    pub fn running(&self) -> Vec<usize> {
        (0..self.peers.len())
            .filter(|peer| self.peers[*peer].is_some())
            .collect()
    }

    /// Waits until the running peers know the same leader, and returns it.
    pub fn leader(&self) -> usize {
        let known = |peer: &usize| self.peer(*peer).json("/api/v1/leader")["leader"]["id"].clone();
        let is_leader = |leader: &usize| self.running().iter().all(|peer| known(peer) == self.shared.id(*leader));
        wait_for("a leader", WAIT_TIMEOUT, || self.running().into_iter().find(is_leader)).0
    }

    /// Runs a command at the first running peer, and returns whether it has succeeded, with its output.
    pub fn command(&self, arguments: &[&str]) -> (bool, String) {
        let output = evenkeel(
            arguments,
            &[("EVENKEEL_API", &self.peer(self.running()[0]).api().to_string())],
        );
        (output.status.success(), output.out + &output.err)
    }

    /// Applies a catalog that redirects HTTP, answers HTTPS, and ends with these lines in or after `[acme]`.
    #[track_caller]
    pub fn apply(&self, lines: &str) {
        let catalog = format!(
            r#"
            [[pool]]
            name = "web"

            [[route]]
            name = "http"
            when.scheme = "http"
            then.redirect.to = "https://{{host}}{{target}}"

            [[route]]
            name = "https"
            then.answer.body = "hello"

            [alerts]
            down_for = "1s"

            [acme]
            email = "ops@example.com"
            directory = {:?}
            tls = "authority"
            {lines}
            "#,
            self.server.directory()
        );
        let file = self.folder.path().join("catalog.toml");
        fs::write(&file, catalog).expect("can write to the temporary folder");
        let (is_done, output) = self.command(&["apply", "--yes", file.to_str().expect("a plain path")]);
        assert!(is_done, "{output}");
    }

    /// Returns the certificate with this first name, as the API of the first running peer lists it.
    pub fn status(&self, name: &str) -> Value {
        let list = self.peer(self.running()[0]).json("/api/v1/certificates");
        let mut items = list["items"].as_array().into_iter().flatten();
        items
            .find(|certificate| certificate["names"][0] == name)
            .cloned()
            .unwrap_or_default()
    }

    /// Waits until every running peer with listeners has a certificate for this name that the ACME server has issued.
    #[track_caller]
    pub fn wait_for_certificate(&self, name: &str) {
        for peer in self.running().into_iter().filter(|peer| !self.witnesses.contains(peer)) {
            let what = format!("a certificate for {name} at peer {peer}");
            wait_until(&what, || served_certificate(peer, &self.server.client(name)).is_some());
        }
    }

    /// Returns the authority of the proxy's certificate, which the ACME server does not know.
    pub fn other_authority(&self) -> &Authority {
        &self.trust.1
    }
}

/// Sends a request to a peer, and returns the certificate with which it has responded.
pub fn served_certificate(peer: usize, client: &TlsClient) -> Option<Vec<u8>> {
    let mut connection = RawClient::try_connect_tls(AcmeWorld::address(peer, 443), client).ok()?;
    connection
        .request("GET / HTTP/1.1\r\nHost: test\r\n\r\n")
        .ok()
        .filter(|response| response.text() == "hello")?;
    Some(connection.tls()?.peer_certificates()?.first()?.to_vec())
}

/// Writes a `resolv.conf` that names the resolver of the namespace.
pub(crate) fn write_resolver_file(folder: &Path) {
    fs::write(folder.join("resolv.conf"), format!("nameserver {RESOLVER}\n")).expect("can write");
}

/// Prepares a process that has the `resolv.conf` in this folder.
pub(crate) fn spawn_with_resolver(name: &str, program: &Path, folder: &Path) -> Spawn {
    let script = "mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
    let spawn = Spawn::new(name, Path::new("unshare"), Signal::KILL).args(["--mount", "sh", "-c", script]);
    spawn.arg(folder.join("resolv.conf")).arg(program)
}

/// Starts a recursive resolver, which follows the delegation to the peers as that of an authority would. Like
/// those of Let's Encrypt, it chooses the case of names at random.
fn start_resolver(unbound: &Path, records: &str) -> Process {
    let folder = tempfile::tempdir().expect("can create a temporary folder");
    let (zone, settings) = (folder.path().join("zone"), folder.path().join("unbound.conf"));
    fs::write(&zone, format!("{ZONE}{records}\n")).expect("can write to the temporary folder");
    // Tests stop peers, and the resolver may need some seconds to find a running one. By default it would drop an answer
    // after 1.9 s, for the client to ask again. But the authority asks only once, and waits for 10 s.
    let text = format!(
        "server:\n interface: {RESOLVER}\n username: \"\"\n chroot: \"\"\n pidfile: \"\"\n use-syslog: no\n do-ip6: no\n \
         module-config: \"iterator\"\n do-not-query-localhost: no\n use-caps-for-id: yes\n \
         discard-timeout: 0\n caps-exempt: pair.example.com\n\
         auth-zone:\n name: \".\"\n zonefile: {zone:?}\n for-downstream: no\n fallback-enabled: no\n"
    );
    fs::write(&settings, text).expect("can write to the temporary folder");
    let process = Spawn::new("unbound", unbound, Signal::KILL)
        .args(["-d", "-c"])
        .arg(settings)
        .start(folder);
    wait_until("the resolver", || TcpStream::connect((RESOLVER, 53)).is_ok());
    process
}
