//! Runs `evenkeel-change-key` over SSH, on machines that have the package.

use cluster_tests::debian_machine::Machine;
use cluster_tests::wait::wait_until;

use super::peer_states;

const KEY_FILE: &str = "/etc/evenkeel/cluster.key";

/// Lets root of `client` log in to `server`, as a user with `sudo`. Returns the destination for `ssh`.
fn allow_ssh(client: &Machine<'_>, server: &Machine<'_>) -> String {
    let client_key = client.sh("cat /root/.ssh/id_ed25519.pub");
    server.sh("useradd --create-home ops; echo 'ops ALL=(root) NOPASSWD: ALL' >/etc/sudoers.d/ops");
    server.write("/home/ops/.ssh/authorized_keys", &client_key);

    let address = server.address();
    let host_key = server.sh("cat /etc/ssh/ssh_host_ed25519_key.pub");
    client.sh(&format!("echo '{address} {host_key}' >>/root/.ssh/known_hosts"));
    format!("ops@{address}")
}

/// Changes the key of `lb-1` and `lb-2`, and asserts that this locks out `lb-3`, which keeps running.
pub(super) fn lock_out_third_machine(machines: &[Machine<'_>; 3]) {
    let [first, second, _] = machines;
    first.sh("mkdir -p /root/.ssh; ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519");
    let destinations = [first, second].map(|server| allow_ssh(first, server)).join(" ");
    let command = format!("/usr/sbin/evenkeel-change-key {destinations}");
    let read_keys = |machine: &Machine<'_>| machine.sh(&format!("cat {KEY_FILE}"));
    let old_key = read_keys(first);

    let refused = first.sh(&format!("! {command} 2>&1"));
    assert!(refused.contains("would not get the new key: lb-3."), "{refused}");
    assert_eq!(read_keys(first), old_key);

    // A folder in the place of the temporary file interrupts the script after the first machine.
    second.sh(&format!("mkdir {KEY_FILE}.being-written"));
    let interrupted = first.sh(&format!("! {command} --lock-out-others 2>&1"));
    assert!(interrupted.contains("Run this command again"), "{interrupted}");
    let earlier_keys = read_keys(first);
    assert_eq!(earlier_keys.lines().count(), 2);
    second.sh(&format!("rmdir {KEY_FILE}.being-written"));

    let output = first.sh_under_requests_to(
        "--cacert /root/root.pem --connect-to ::127.0.0.1: https://shop.example.com/",
        &format!("{command} --lock-out-others 2>&1 || echo failed"),
    );

    assert!(output.contains("Changed the key of: lb-1 lb-2."), "{output}");
    let new_key = read_keys(first);
    assert_eq!(new_key.lines().count(), 1);
    assert!(!earlier_keys.contains(&new_key), "the key is new");
    assert_eq!(read_keys(second), new_key);
    assert_eq!(
        second.sh(&format!("stat --format '%a %U %G' {KEY_FILE}")),
        "600 evenkeel evenkeel\n"
    );

    // `sudo` writes the arguments of its commands to the journal.
    for text in [interrupted, output, second.sh("journalctl --quiet")] {
        assert!(!text.contains("evenkeel-key-1:"), "{text}");
    }
    wait_until("only the peers with the new key", || {
        let peers = peer_states(&first.sh("evenkeel peers --json"));
        let alive = peers.iter().filter(|(_, state)| state == "alive");
        alive.map(|(id, _)| id.as_str()).eq(["lb-1", "lb-2"])
    });
}
