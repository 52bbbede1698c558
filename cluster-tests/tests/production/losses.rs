//! Loses machines for ever, and follows `docs/manual/recovery.md`.

use std::sync::atomic::Ordering::Relaxed;

use cluster_tests::debian_machine::{Machine, join_command};

use super::cluster::{Cluster, MACHINES, NOBODY_NOTIFIES};
use super::features::add_own_settings;
use super::sites::SHOP;
use super::upgrade::INSTALL;

fn lose(machine: &Machine<'_>) {
    // The package does not remove the files that the test has added.
    machine.sh("rm --force /etc/evenkeel/oidc.secret /etc/systemd/system/evenkeel.service.d/override.conf");
    machine.erase();
}

fn prepare_new_machine(machine: &Machine<'_>) {
    machine.sh(INSTALL);
    add_own_settings(machine);
    machine.sh("evenkeel addresses allow");
}

impl Cluster<'_> {
    pub(super) fn replace_machine(&mut self) {
        let lost = self.rng.usize(..MACHINES.len());
        let (machine, other) = (&self.machines[lost], &self.machines[(lost + 1) % MACHINES.len()]);

        lose(machine);
        self.publish(other);
        prepare_new_machine(machine);
        machine.sh(&join_command("", &other.sh("evenkeel invite")));
        self.wait_until_well(&format!("the replacement of {}", MACHINES[lost]));
        self.expect_wrong_logins_refused();
    }

    pub(super) fn lose_all_machines_and_restore(&mut self) {
        let read_catalog = |machine: &Machine<'_>| machine.sh("evenkeel catalog show --source");
        let catalog = read_catalog(self.any_machine());
        let serial_numbers = self.read_serial_numbers();
        let backup = self.any_machine().sh("evenkeel backup -");

        self.first_notification.store(NOBODY_NOTIFIES, Relaxed);
        for machine in self.machines {
            lose(machine);
        }
        self.programs = None;
        let earlier_notifications = self.receiver.notifications().len();

        let [first, second, third] = self.machines;
        for machine in self.machines {
            prepare_new_machine(machine);
        }
        let invitation = first.sh("evenkeel invite");
        second.sh(&join_command("", &invitation));
        third.sh(&join_command("", &invitation));

        let machine = self.any_machine();
        machine.write("/root/evenkeel.backup", backup.trim_end());
        machine.sh("evenkeel restore /root/evenkeel.backup");

        self.home.sh("evenkeel leave --force --yes");
        self.join_from_home("--discard");
        self.start_programs();
        self.create_token();

        self.first_notification.store(earlier_notifications, Relaxed);
        self.wait_until_well("the restore");
        assert_eq!(self.sh_with_token("evenkeel catalog show --source"), catalog);
        assert_eq!(self.read_serial_numbers(), serial_numbers, "nothing was ordered again");
        self.expect_wrong_logins_refused();
    }

    /// Returns the serial numbers in the chain of an ordered certificate.
    fn read_serial_numbers(&self) -> String {
        self.office.sh(&format!(
            "curl --silent --cacert /root/roots.pem --output /dev/null --write-out '%{{certs}}' https://{SHOP}/ \
             | grep '^Serial Number'"
        ))
    }
}
