//! Sets up a cluster of the latest release as its manual says, and upgrades it while clients send requests.

use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use cluster_tests::debian_machine::{Machine, join_command};
use cluster_tests::wait::pause;

use super::cluster::{Cluster, RELEASED_PACKAGE, SETTINGS, VISIT_PAUSE_MS};
use super::sites::{REMOVED_USER, SHOP, SHOP_PORTS, USERS, WIKI, WIKI_PORT, password_of};

/// The lines of `evenkeel.toml` around the sections that later move to the catalog.
pub(super) const OWN_SECTIONS: [&str; 2] = ["# The same on each machine", "# The end of the same"];
pub(super) const INSTALL: &str = "dpkg --install /root/evenkeel.deb";

const ALLOW_ADDRESSES: &str = "[Service]
AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW
CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW
RestrictAddressFamilies=AF_NETLINK AF_PACKET";
/// Time for which the cluster runs with two versions, after each upgrade of a single machine.
const MIXED_FOR: Duration = Duration::from_secs(8);
/// The pause between two visits during the upgrade.
const BUSY_PAUSE_MS: u64 = 100;

impl Cluster<'_> {
    pub(super) fn install_latest_release(&self) {
        let [first, second, third] = self.machines;
        for machine in self.machines {
            machine.sh(&format!("dpkg --install {RELEASED_PACKAGE}"));
        }
        let invitation = first.sh("evenkeel invite");
        second.sh(&join_command("", &invitation));
        third.sh(&join_command("", &invitation));

        let [begin, end] = OWN_SECTIONS;
        let sections = self.address_and_webhook("");
        for machine in self.machines {
            machine.sh(&format!("cat >>{SETTINGS} <<'END'\n\n{begin}\n{sections}\n{end}\nEND"));
            machine.write("/etc/systemd/system/evenkeel.service.d/override.conf", ALLOW_ADDRESSES);
            machine.sh("systemctl daemon-reload; systemctl restart evenkeel");
        }
        let has_holder = || first.try_sh("evenkeel addresses").contains("(holding)");
        assert!(self.holds_in_time(has_holder), "the address has no holder");

        first.write("/etc/evenkeel/catalog.toml", &self.first_catalog());
        first.sh("evenkeel apply --yes /etc/evenkeel/catalog.toml");
        for user in USERS.into_iter().chain([REMOVED_USER]) {
            first.sh(&format!("echo {} | evenkeel users set {user}", password_of(user)));
        }
        first.sh(&format!("evenkeel users remove {REMOVED_USER}"));

        self.start_clients(SHOP);
        self.start_clients(WIKI);
        self.wait_until_well("the installation of the release");
    }

    /// Returns the sections of the floating address and of the receiver, with a prefix before their names.
    pub(super) fn address_and_webhook(&self, prefix: &str) -> String {
        format!(
            "[[{prefix}address]]\naddress = '{}/16'\n\n[[{prefix}webhook]]\nname = 'ops'\nurl = '{}'\n",
            self.floating_ip,
            self.receiver.url("/")
        )
    }

    fn first_catalog(&self) -> String {
        let shop = SHOP_PORTS.map(|port| self.in_office(port).to_string());
        let users = [USERS[0], USERS[1], REMOVED_USER];
        let wiki = self.in_office(WIKI_PORT);
        format!(
            r"
            [acme]
            email = 'ops@example.com'
            directory = 'https://pebble.test:14000/dir'

            [alerts]
            notify = ['ops']
            lasts_for = '5s'
            # Peers move the requests of a failing region one after the other, and one alert is to cover them all.
            clear_after = '10s'
            # These depend on the other work of the test's machine, or would outlast each repair by a minute.
            latency_ms = 'never'
            response_ms = 'never'
            health_score = 'never'
            errors_percent = 'never'

            [[site]]
            host = '{SHOP}'
            nodes = {shop:?}
            health = {{ type = 'http', path = '/health' }}

            [[site]]
            host = '{WIKI}'
            nodes = ['{wiki}']
            login.users = {users:?}
            "
        )
    }

    /// Upgrades one machine after the other, or all at once.
    pub(super) fn upgrade(&mut self) {
        let mut machines: Vec<&Machine<'_>> = self.machines.iter().collect();
        self.rng.shuffle(&mut machines);
        let is_at_once = self.rng.bool();

        self.visit_pause_ms.store(BUSY_PAUSE_MS, Relaxed);
        self.ledger.lock().take_failures();
        let responses_before: u64 = self.ledger.lock().responses.values().sum();
        thread::scope(|scope| {
            for machine in machines {
                let upgrade = scope.spawn(|| machine.sh(INSTALL));
                if !is_at_once {
                    upgrade.join().expect("the package is installed");
                    pause(MIXED_FOR);
                }
            }
        });

        let version = self.machines[0].sh("dpkg-query --show --showformat '${Version}' evenkeel");
        let is_upgraded = || self.machines[0].try_sh("evenkeel peers").matches(&version).count() == self.machines.len();
        assert!(self.holds_in_time(is_upgraded), "a peer is not upgraded");
        self.wait_until_well(if is_at_once {
            "an upgrade at once"
        } else {
            "an upgrade in turn"
        });

        self.visit_pause_ms.store(VISIT_PAUSE_MS, Relaxed);
        self.ledger.lock().expect_no_failure("the upgrade");
        let responses: u64 = self.ledger.lock().responses.values().sum();
        self.report(&format!(
            "{} responses during the upgrade",
            responses - responses_before
        ));
    }
}
