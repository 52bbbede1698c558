//! The machines of the cluster, and the office with its clients, nodes, certificate authority and receiver of alerts.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use cluster_tests::certificates::Authority;
use cluster_tests::debian_machine::Machine;
use cluster_tests::docker::Engine;
use cluster_tests::environment::variable;
use cluster_tests::package::Cleanup;
use cluster_tests::raw::TlsClient;
use cluster_tests::receiver::{WebhookServer, open_alerts};
use cluster_tests::released_program::latest_released_package;
use cluster_tests::wait::{StopOnDrop, pause, wait_until};
use cluster_tests::{need, network, report};
use evenkeel::sys;
use serde_json::Value;

use super::clients::Client;
use super::ledger::Ledger;
use super::programs::Programs;
use super::servers::Server;
use super::sites::{DASHBOARD, NODES, PROVIDER_PORT, REMOVED_USER, USERS, WIKI, WITH_DNS_RECORD, password_of};

pub(super) const MACHINES: [&str; 3] = ["lb-1", "lb-2", "lb-3"];
/// The name of the floating address among the entries.
pub(super) const FLOATING_ENTRY: &str = "the floating address";
pub(super) const SETTINGS: &str = "/etc/evenkeel/evenkeel.toml";
/// The package of the latest release, on each machine.
pub(super) const RELEASED_PACKAGE: &str = "/root/released.deb";
/// The mean pause between two visits of a client.
pub(super) const VISIT_PAUSE_MS: u64 = 1_000;

/// Time limit of each wait.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The value of `first_notification` while no peer runs that could send one.
pub(super) const NOBODY_NOTIFIES: usize = usize::MAX;

pub(super) struct Cluster<'c> {
    pub(super) machines: &'c [Machine<'c>; 3],
    pub(super) home: &'c Machine<'c>,
    /// The test runs in the network namespace of this machine.
    pub(super) office: &'c Machine<'c>,
    pub(super) office_ip: IpAddr,
    pub(super) floating_ip: IpAddr,
    /// The addresses of the machines, and the floating one.
    pub(super) entries: Vec<(&'static str, IpAddr)>,
    /// It issues the certificates that the cluster does not order.
    pub(super) authority: Authority,
    /// The root certificates that clients trust.
    roots: String,
    pub(super) receiver: WebhookServer,
    /// The number of notifications that earlier clusters have sent, or [`NOBODY_NOTIFIES`].
    pub(super) first_notification: Arc<AtomicUsize>,
    pub(super) servers: BTreeMap<u16, Server>,
    pub(super) programs: Option<Programs>,
    /// A token with the role `admin`.
    pub(super) token: String,
    pub(super) ledger: Arc<Ledger>,
    pub(super) visit_pause_ms: Arc<AtomicU64>,
    pub(super) rng: fastrand::Rng,
    began_at: Instant,
}

/// Starts machines without a package, does some work with them, and fails if that has caused a violation. Ordered
/// certificates have this validity.
pub(super) fn with_machines(validity: Option<Duration>, work: impl FnOnce(&mut Cluster<'_>) + Send) {
    // Each cluster needs the whole machine, and has the same names.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = sys::lock(&TURN);

    let engine = Engine::here();
    let released_package = latest_released_package();
    let mut cleanup = Cleanup::new(&engine);
    let network = cleanup.create_network("production");

    let mut start = |name: &str, more: &str| {
        // No name is looked up outside of the test.
        let options = format!("--hostname {name} --network {network} --cap-add NET_ADMIN --dns 127.0.0.1 {more}");
        Machine::start(&mut cleanup, name, &Vec::from_iter(options.split_whitespace()))
    };
    let office = start("office", "");
    let hosts = format!("--add-host pebble.test:{0} --add-host id.test:{0}", office.address());
    let machines = MACHINES.map(|name| start(name, &hosts));
    let home = start("home", "");
    for machine in &machines {
        machine.copy(&released_package, RELEASED_PACKAGE);
    }

    within(&office, || {
        let mut cluster = Cluster::new(&machines, &home, &office, validity);
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let _stop = StopOnDrop(&is_over);
            scope.spawn(cluster.watch_alerts(&is_over));
            work(&mut cluster);
        });
        cluster.conclude();
    });
}

/// Does some work in the network namespace of a machine.
pub(super) fn within<T: Send>(machine: &Machine<'_>, work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let thread = scope.spawn(|| {
            network::enter(&machine.namespace());
            work()
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Changes the firewall of a machine.
pub(super) fn run_nft(machine: &Machine<'_>, command: &str) {
    let status = within(machine, || Command::new(need::program("nft")).arg(command).status());
    assert!(status.expect("nft runs").success(), "nft {command}");
}

impl<'c> Cluster<'c> {
    fn new(
        machines: &'c [Machine<'c>; 3],
        home: &'c Machine<'c>,
        office: &'c Machine<'c>,
        validity: Option<Duration>,
    ) -> Self {
        let seed = match variable("CLUSTER_SEED") {
            Some(seed) => seed.to_string_lossy().parse().expect("a seed is a decimal number"),
            None => fastrand::u64(..),
        };
        report::figure("seed", seed);

        let ip_of = |machine: &Machine<'_>| machine.address().parse::<IpAddr>().expect("an address");
        let office_ip = ip_of(office);
        let subnet = office.address().rsplit_once('.').expect("IPv4").0.to_owned();
        let floating_ip = format!("{subnet}.200").parse().expect("an address");
        let mut entries = Vec::from_iter(MACHINES.into_iter().zip(machines.iter().map(ip_of)));
        entries.push((FLOATING_ENTRY, floating_ip));

        let authority = Authority::new();
        for machine in machines.iter().chain([office]) {
            machine.write("/etc/ssl/certs/ca-certificates.crt", &authority.pem());
        }
        office.start_pebble(&authority, validity);
        let get_root = "curl --silent --fail --connect-to ::127.0.0.1: https://pebble.test:15000/roots/0";
        wait_until("Pebble", || !office.try_sh(get_root).is_empty());
        let roots = office.sh(get_root) + &authority.pem();
        office.write("/root/roots.pem", &roots);

        let mut cluster = Self {
            machines,
            home,
            office,
            office_ip,
            floating_ip,
            entries,
            authority,
            roots,
            receiver: WebhookServer::start_at(office_ip),
            first_notification: Arc::default(),
            servers: BTreeMap::new(),
            programs: None,
            token: String::new(),
            ledger: Arc::default(),
            visit_pause_ms: Arc::new(AtomicU64::new(VISIT_PAUSE_MS)),
            rng: fastrand::Rng::with_seed(seed),
            began_at: sys::now(),
        };
        for port in NODES.map(|(port, _)| port).into_iter().chain([PROVIDER_PORT]) {
            cluster.start_server(port);
        }
        cluster.add_dns_records(&WITH_DNS_RECORD);
        cluster
    }

    pub(super) fn start_server(&mut self, port: u16) {
        let address = self.in_office(port);
        let server = match NODES.iter().find(|(of_node, _)| *of_node == port) {
            Some((_, site)) => Server::start_node(address, site, &self.ledger),
            None => Server::start_provider(address, &self.authority),
        };
        self.servers.insert(port, server);
    }

    pub(super) fn in_office(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.office_ip, port)
    }

    pub(super) fn any_machine(&mut self) -> &'c Machine<'c> {
        &self.machines[self.rng.usize(..MACHINES.len())]
    }

    pub(super) fn tls_for(&self, site: &str) -> TlsClient {
        TlsClient::trusting(&self.roots, site)
    }

    /// Lets names lead to the floating address. Pebble sees them up to five seconds later.
    pub(super) fn add_dns_records(&self, sites: &[impl AsRef<str>]) {
        let lines = sites
            .iter()
            .map(|site| format!("{} {}", self.floating_ip, site.as_ref()));
        let lines = Vec::from_iter(lines).join("\n");
        self.office.sh(&format!("cat >>/etc/hosts <<'END'\n{lines}\nEND"));
    }

    /// Runs a script in the office, where commands use the token.
    #[track_caller]
    pub(super) fn sh_with_token(&self, script: &str) -> String {
        self.office.sh(&format!(
            "export EVENKEEL_API=https://{DASHBOARD} EVENKEEL_CA_FILE=/root/roots.pem EVENKEEL_TOKEN={}\n{script}",
            self.token
        ))
    }

    /// Returns a client of a site for each machine, and for the floating address.
    pub(super) fn clients_of(&self, site: &'static str) -> Vec<Client> {
        let client_at = |(entry, ip): &(&'static str, IpAddr)| {
            Client::new((site, entry), *ip, self.office_ip, &self.roots, &self.ledger)
        };
        self.entries.iter().map(client_at).collect()
    }

    /// Waits until a new site is served everywhere, and then keeps visiting it.
    #[track_caller]
    pub(super) fn start_clients(&self, site: &'static str) {
        for mut client in self.clients_of(site) {
            let mut result = Ok(());
            let is_served = self.holds_in_time(|| {
                result = client.visit();
                result.is_ok()
            });
            assert!(is_served, "{site} is not served: {result:?}");
            client.keep_visiting(Arc::downgrade(&self.visit_pause_ms));
        }
    }

    pub(super) fn holds_in_time(&self, mut holds: impl FnMut() -> bool) -> bool {
        let deadline = sys::now() + TIMEOUT;
        while !holds() {
            if sys::now() > deadline {
                return false;
            }
            pause(POLL_INTERVAL);
        }
        true
    }

    /// Waits until all clients are served, `evenkeel health` succeeds at each machine, and all alerts have ended.
    #[track_caller]
    pub(super) fn wait_until_well(&self, after: &str) {
        let since = sys::now();
        let is_healthy = |machine: &Machine<'_>| machine.try_sh("evenkeel health >/dev/null; echo yes") == "yes\n";
        let is_well = self.holds_in_time(|| {
            let are_all_served = self.ledger.lock().are_all_served_since(since);
            are_all_served && open_alerts(&self.notifications()).is_empty() && self.machines.iter().all(is_healthy)
        });

        assert!(is_well, "the cluster is not well after {after}");
        self.report(&format!("well {:.1?} after {after}", since.elapsed()));
    }

    pub(super) fn notifications(&self) -> Vec<Value> {
        let notifications = self.receiver.notifications().into_iter();
        notifications.skip(self.first_notification.load(Relaxed)).collect()
    }

    /// Returns the work of a thread that records each lasting outage without an alert.
    fn watch_alerts<'w>(&self, is_over: &'w AtomicBool) -> impl FnOnce() + use<'w> {
        let receiver = self.receiver.clone();
        let first_notification = Arc::clone(&self.first_notification);
        let ledger = Arc::clone(&self.ledger);
        move || {
            while !is_over.load(Relaxed) {
                if let Some(notifications) = receiver.notifications().get(first_notification.load(Relaxed)..)
                    && open_alerts(notifications).is_empty()
                {
                    ledger.lock().expect_no_lasting_outage(sys::now());
                }
                pause(POLL_INTERVAL);
            }
        }
    }

    pub(super) fn report(&self, text: &str) {
        report::line(&format!("{:>5} s: {text}", self.began_at.elapsed().as_secs()));
    }

    pub(super) fn expect_no_crash(&self) {
        let search = "journalctl --output cat | grep -E --after-context 3 'panicked|status=[0-9]+/(SEGV|ABRT|BUS|ILL)'";
        for machine in self.machines.iter().chain([self.home]) {
            assert_eq!(machine.try_sh(search), "");
        }
    }

    /// Tries a wrong password, and that of a removed user. More attempts would get the clients blocked.
    pub(super) fn expect_wrong_logins_refused(&mut self) {
        let mut clients = self.clients_of(WIKI);
        let client = &mut clients[self.rng.usize(..self.entries.len())];
        for (user, password_owner) in [(USERS[0], USERS[1]), (REMOVED_USER, REMOVED_USER)] {
            assert_eq!(client.expect_login_refused(user, &password_of(password_owner)), Ok(()));
        }
    }

    fn conclude(&self) {
        self.expect_no_crash();

        let (violations, responses, orders) = {
            let records = self.ledger.lock();
            (
                records.violations().to_vec(),
                records.responses.clone(),
                records.orders.len(),
            )
        };
        self.report(&format!(
            "{orders} POST requests; responses by the result of the cache: {responses:?}"
        ));
        assert!(violations.is_empty(), "{violations:#?}");
        assert!(orders > 0 && responses.contains_key("hit"), "clients were served");
        assert!(self.ledger.lock().compressed_responses > 0, "responses were compressed");
    }

    /// Returns what clients, peers and the receiver know.
    pub(super) fn describe(&self) -> String {
        let mut parts = vec![self.ledger.lock().describe_outages()];
        for machine in self.machines.iter().chain([self.home]) {
            parts.push(machine.try_sh("hostname; evenkeel health 2>&1"));
        }
        for alert in open_alerts(&self.notifications()) {
            parts.push(format!("open alert: {}", alert["text"]));
        }
        parts.join("\n")
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }

        for machine in self.machines.iter().chain([self.home]) {
            report::print_error(&machine.try_sh("hostname; journalctl --unit evenkeel --output cat --lines 400"));
        }
        report::print_error(&self.describe());
    }
}
