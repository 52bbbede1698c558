//! Tests of the Debian package under systemd, in a container.

use std::path::Path;

use cluster_tests::debian_machine::Machine;
use cluster_tests::docker::Engine;
use cluster_tests::environment::is_soak;
use cluster_tests::package::{Cleanup, SOURCE};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use serde_json::Value;

/// The response of a new installation.
const NO_SITE: &str = "no site has this address";

/// The kernel setting of a machine whose installation listens on `0.0.0.0`.
const WITHOUT_IPV6: &str = "net.ipv6.conf.all.disable_ipv6=1";

/// The device that VPN programs use to get packets.
const TUN: &str = "/dev/net/tun";

/// The catalog of a peer that follows its settings file.
const OWN_CATALOG: &str = r#"
[[pool]]
name = "web"
[[route]]
name = "welcome"
then = { answer = { body = "It is mine" } }
"#;

/// Settings for documented features of the service: static files, a command, and the API at a socket.
const MORE_SETTINGS: &str = r#"
[api]
listen = "unix:/run/evenkeel/api.sock"
[[files]]
name = "site"
root = "/srv/site"
[[command]]
name = "look"
command = ["/usr/local/bin/look"]
[[pool]]
name = "looked-at"
health = { type = "exec", command = "look" }
  [[pool.node]]
  id = "web-1"
  address = "127.0.0.1:9"
[[route]]
name = "site"
priority = 1
when = { path = "/site/*" }
then = { files = { folder = "site" }, rewrite = { prefix = "/site/", to = "/" } }
"#;

/// Settings of a DNS server.
const DNS_SETTINGS: &str = r#"
[dns]
listen = "127.0.0.1:5353"
public_addresses = []
[[dns.name]]
name = "web.example"
pool = "looked-at"
"#;

/// Settings with a node that a driver moves between two servers.
const DRIVER_SETTINGS: &str = r#"
[[driver]]
name = "vpn"
type = "exec"
command = ["/usr/local/bin/vpn-node"]
[[server]]
id = "vpn-1"
region = "default"
address = "vpn-1.example"
[[server]]
id = "vpn-2"
region = "default"
address = "vpn-2.example"
[[pool]]
name = "exits"
failover = { driver = "vpn", mode = "immediate" }
  [[pool.node]]
  id = "exit-1"
  address = "127.0.0.1:8080"
  region = "default"
  server = "vpn-1"
"#;

/// Prints each file that the installed settings or the installed manual refer to, if it does not exist.
const LIST_MISSING_PAGES: &str = r#"
cd /usr/share/doc/evenkeel
grep -oh '/usr/share/doc/[A-Za-z0-9/._-]*' /etc/evenkeel/evenkeel.toml > /tmp/pages
grep -oh 'docs/[A-Za-z0-9/_-]*\.md' examples/evenkeel.toml >> /tmp/pages
find . -name '*.md' | while read -r page; do
    grep -o '\]([^):]*)' "$page" | sed -e 's/^](//' -e 's/[#)].*//' -e "s|^|$(dirname "$page")/|" >> /tmp/pages || true
done
test "$(wc -l < /tmp/pages)" -gt 100
while read -r page; do test -e "$page" || echo "$page"; done < /tmp/pages
"#;

/// Each drop-in, and a command that works only with it.
const DROP_INS: [(&str, &str); 3] = [
    ("docker.conf", "test -w /run/docker.sock"),
    (
        "commands.conf",
        "ip tuntap add dev tun7 mode tun; ip address add 10.77.7.1/24 dev tun7; ip link set tun7 up; \
         ping -c 1 -W 5 10.77.7.1 >&2; echo moved > /srv/vpn/exit-1",
    ),
    ("sudo.conf", "sudo -n /usr/local/sbin/as-root"),
];

/// Returns the body of a response of the listener on port 80.
fn page(machine: &Machine<'_>, path: &str) -> String {
    machine.try_sh(&format!("curl --silent 'http://127.0.0.1{path}'"))
}

/// Returns a response of the API at its socket.
#[track_caller]
fn api(machine: &Machine<'_>, path: &str) -> Value {
    let response = machine.sh(&format!("evenkeel api --api unix:/run/evenkeel/api.sock {path}"));
    serde_json::from_str(&response).expect("JSON")
}

/// Waits until a page has this text.
#[track_caller]
fn wait_page(machine: &Machine<'_>, path: &str, text: &str) {
    wait_for(&format!("{text:?} at {path}"), WAIT_TIMEOUT, || {
        page(machine, path).contains(text).then_some(())
    });
}

/// Waits until the peer has started. `systemctl restart` returns earlier, and a starting peer rejects a restart.
#[track_caller]
fn wait_started(machine: &Machine<'_>) {
    let status = "evenkeel api --api unix:/run/evenkeel/api.sock /api/v1/restart 2>/dev/null || echo null";
    wait_until("the start of the peer", || {
        serde_json::from_str::<Value>(&machine.sh(status)).is_ok_and(|status| status["restarting"] == false)
    });
}

/// Changes the default settings to a file that has the catalog too.
#[track_caller]
fn use_one_file(machine: &Machine<'_>) {
    machine.sh(&format!("cat >> /etc/evenkeel/evenkeel.toml <<'END'{OWN_CATALOG}END"));
    machine.sh("sed -i /^follow_file/d /etc/evenkeel/evenkeel.toml; systemctl restart evenkeel");
}

/// Runs a script as root while clients connect all the time, and asserts that each of them gets a page.
#[track_caller]
fn sh_under_requests(machine: &Machine<'_>, script: &str) {
    machine.sh_under_requests_to("http://127.0.0.1/", script);
}

/// Makes `/root/new.deb`: the package with a later version and with other default settings.
#[track_caller]
fn make_new_package(machine: &Machine<'_>) {
    machine.sh("cd /root; dpkg-deb --raw-extract evenkeel.deb new; sed -i 's/^Version: .*/&.1/' new/DEBIAN/control");
    machine.sh("echo '# The new default' >> /root/new/usr/share/evenkeel/evenkeel.toml");
    machine.sh("cd /root; dpkg-deb -Znone --build new new.deb");
}

#[test]
#[ignore = "system: needs docker"]
fn the_package_can_be_installed_upgraded_and_removed() {
    let engine = Engine::here();
    let mut cleanup = Cleanup::new(&engine);
    let machine = Machine::start(&mut cleanup, "machine", &["--sysctl", WITHOUT_IPV6]);
    let sh = |script: &str| machine.sh(script);

    install_beside_other_servers(&machine);
    sh("evenkeel peers; man_page=$(zcat /usr/share/man/man1/evenkeel-drain.1.gz); test -n \"$man_page\"");
    assert_eq!(sh(LIST_MISSING_PAGES), "");
    use_another_account(&machine);
    let at_terminal = sh("! script --quiet --return --command 'evenkeel backup -' /dev/null");
    assert!(at_terminal.contains("not written to a terminal"), "{at_terminal}");

    // The catalog that was applied stays after a restart. The API of the peer stands in for a node.
    sh("sed -i 's/:3000/:8080/; s/www.example.com/127.0.0.1/' /etc/evenkeel/catalog.toml");
    sh("evenkeel apply --yes /etc/evenkeel/catalog.toml");
    sh("systemctl restart evenkeel");
    wait_page(&machine, "/metrics", "evenkeel_");
    // A reload applies changed settings.
    use_one_file(&machine);
    wait_page(&machine, "/", "It is mine");
    sh("sed -i 's/It is mine/It is new/' /etc/evenkeel/evenkeel.toml; systemctl reload evenkeel");
    wait_page(&machine, "/", "It is new");
    // A reload of invalid settings fails, and the service goes on.
    sh("echo 'mistake = 1' >>/etc/evenkeel/evenkeel.toml; ! systemctl reload evenkeel");
    sh("sed -i '$d' /etc/evenkeel/evenkeel.toml; systemctl reload evenkeel");
    use_documented_features(&machine);
    widen_an_address(&machine);

    // An upgrade keeps data, changed settings and active connections, asks no question, and restarts the service.
    wait_until("a leader", || {
        api(&machine, "/api/v1/leader").to_string().contains("\"id\"")
    });
    let admin_state = || api(&machine, "/api/v1/nodes/web-1")["state"]["admin"].clone();
    sh("evenkeel drain web-1");
    let draining = admin_state();
    assert_ne!(draining, "enabled");
    let settings = sh("cat /etc/evenkeel/evenkeel.toml");
    let before = sh("systemctl show --property MainPID --value evenkeel");
    make_new_package(&machine);
    sh("truncate --size 100M /srv/site/large");
    // The download lasts for 12 s.
    let download = "curl --silent --fail --limit-rate 8M --output /dev/null http://127.0.0.1/site/large";
    sh_under_requests(
        &machine,
        &format!("{download} & sleep 1; dpkg --install /root/new.deb; wait $!"),
    );
    wait_page(&machine, "/site/page.txt", "hello");
    let after = sh("systemctl show --property MainPID --value evenkeel");
    assert_ne!(after, before);
    // systemd keeps the sockets of the new process while it restarts the service.
    for _ in 0..if is_soak() { 20 } else { 2 } {
        sh_under_requests(
            &machine,
            "systemctl restart evenkeel; sleep 2; systemctl is-active evenkeel",
        );
    }
    assert_eq!(sh("systemctl show --property NRestarts --value evenkeel").trim(), "0");
    assert_ne!(sh("systemctl show --property MainPID --value evenkeel"), after);
    assert_eq!(sh("cat /etc/evenkeel/evenkeel.toml"), settings);
    wait_until("the restored drain", || admin_state() == draining);
    restart_after_a_restart_in_place(&machine);
    fail_to_restart(&machine);

    // Removing the package keeps settings and data. Purging it deletes them.
    let list_files =
        "ls -d /usr/bin/evenkeel /etc/evenkeel /var/lib/evenkeel/election /var/log/evenkeel 2>/dev/null || true";
    sh("dpkg --remove evenkeel");
    assert_eq!(
        sh(list_files),
        "/etc/evenkeel\n/var/lib/evenkeel/election\n/var/log/evenkeel\n"
    );
    assert_eq!(sh("cat /etc/evenkeel/evenkeel.toml"), settings);
    sh("dpkg --install /root/new.deb");
    wait_page(&machine, "/site/page.txt", "hello");
    sh("dpkg --purge evenkeel");
    assert_eq!(sh(list_files), "");

    // An upgrade keeps settings that were never edited, and does not restore deleted ones.
    let output = sh("dpkg --install /root/evenkeel.deb");
    assert!(
        output.contains("sudo evenkeel apply") && !output.contains("Notice"),
        "{output}"
    );
    wait_page(&machine, "/", NO_SITE);
    let defaults = sh("cat /usr/share/evenkeel/evenkeel.toml");
    sh("dpkg --install /root/new.deb; grep -q 'The new default' /usr/share/evenkeel/evenkeel.toml");
    assert_eq!(sh("cat /etc/evenkeel/evenkeel.toml"), defaults);
    assert_eq!(
        sh("stat --format '%a %U %G' /etc/evenkeel/evenkeel.toml"),
        "640 root evenkeel\n"
    );
    upgrade_earlier_settings(&machine);
    opt_in_to_shared_settings(&machine);
    sh("rm /etc/evenkeel/evenkeel.toml; dpkg --install /root/new.deb; test ! -e /etc/evenkeel/evenkeel.toml");

    // The package is damaged, so dpkg fails while it unpacks the files.
    sh("cd /root; head --bytes=1000000 new.deb > damaged.deb; ! dpkg --install damaged.deb");
    sh("dpkg --purge evenkeel; dpkg --install /root/new.deb; grep -q 'The new default' /etc/evenkeel/evenkeel.toml");
    wait_page(&machine, "/", NO_SITE);
}

#[test]
#[ignore = "system: needs docker"]
fn the_smoke_test_of_a_release_passes_on_a_new_machine_and_spares_a_used_one() {
    let engine = Engine::here();
    let mut cleanup = Cleanup::new(&engine);
    let machine = Machine::start(&mut cleanup, "smoke", &[]);
    machine.copy(&Path::new(SOURCE).join("deploy/check-installation"), "/root/");

    machine.sh("/root/check-installation /root/evenkeel.deb");

    let refused = machine.sh("! /root/check-installation /root/evenkeel.deb 2>&1");
    assert!(refused.contains("use a new machine"), "{refused}");
}

/// Asserts that an account without `sudo` can only read, and is told what it lacks.
fn use_another_account(machine: &Machine<'_>) {
    machine.sh("runuser --user nobody evenkeel peers; runuser --user evenkeel evenkeel bans add 192.0.2.9");

    for (command, reason) in [
        ("apply --yes /usr/share/evenkeel/catalog.toml", "the role viewer"),
        ("invite", "needs root"),
        ("backup /tmp/backup", "needs root"),
    ] {
        let error = machine.sh(&format!("! runuser --user nobody -- evenkeel {command} 2>&1"));
        assert!(
            error.contains(reason) && error.contains("with sudo"),
            "{command}: {error}"
        );
    }
}

/// Asserts that an upgrade adds no keys to the settings of an earlier version. It keeps a key that the group reads,
/// and names it. Other accounts only read the API.
fn upgrade_earlier_settings(machine: &Machine<'_>) {
    machine.sh("cd /etc/evenkeel; sed -i '/without_users/,+1d; /^accept_shared/d; /_folders = /d' evenkeel.toml");
    let settings = machine.sh("cat /etc/evenkeel/evenkeel.toml");
    machine.sh("evenkeel keygen | install -m 640 -g evenkeel /dev/stdin /etc/evenkeel/cluster.key");

    let output = machine.sh("dpkg --install /root/new.deb");

    assert!(output.contains("chmod 600"), "{output}");
    assert!(!output.contains("To serve a site"), "{output}");
    machine.sh("! runuser --user nobody evenkeel bans add 192.0.2.10");
    machine.sh("evenkeel bans add 192.0.2.10 --api 127.0.0.1:8080");
    assert_eq!(machine.sh("cat /etc/evenkeel/evenkeel.toml"), settings);
}

/// Asserts that an upgraded machine opens a shared port only after its operator has allowed that.
fn opt_in_to_shared_settings(machine: &Machine<'_>) {
    machine.write(
        "/root/shared.toml",
        &format!("{OWN_CATALOG}[[shared.listener]]\nname = 'more'\nlisten = '0.0.0.0:81'"),
    );
    machine.sh("evenkeel apply --yes --force /root/shared.toml");
    wait_until("the notice", || {
        machine
            .sh("evenkeel api /api/v1/problems")
            .contains("shared_settings_ignored")
    });
    assert!(!machine.listens_on(81), "the port stays closed");

    machine.sh("sed -i '/^follow_file/a accept_shared = true' /etc/evenkeel/evenkeel.toml; systemctl reload evenkeel");
    wait_until("the shared port", || machine.listens_on(81));
}

/// Asserts that the package can be installed while other servers use its ports, and that the output names the port and
/// its setting.
fn install_beside_other_servers(machine: &Machine<'_>) {
    let install = |listen: &str, port: u16| {
        machine.start_other_server(&format!("--listen={listen}"), port);
        let output = machine.sh("dpkg --install /root/evenkeel.deb 2>&1");
        machine.sh("systemctl stop other; systemctl reset-failed evenkeel || true; systemctl restart evenkeel");
        wait_page(machine, "/", NO_SITE);
        output
    };
    let output = install("127.0.0.1:8080", 8_080);
    assert!(output.contains("127.0.0.1:8080") && output.contains("api"), "{output}");
    assert!(!output.contains("0.0.0.0:80"), "{output}");
    machine.sh("dpkg --purge evenkeel");
    let output = install("80", 80);
    assert!(output.contains("0.0.0.0:80") && output.contains("web"), "{output}");
    assert!(!output.contains(":8080"), "{output}");
}

/// Uses documented features: static files, a log that the group reads, the socket of the API, and commands.
fn use_documented_features(machine: &Machine<'_>) {
    let log = "  [listener.access_log]\\n  to = \"file:/var/log/evenkeel/access.log\"";
    machine.sh(&format!(
        "cat >> /etc/evenkeel/evenkeel.toml <<'END'{MORE_SETTINGS}END\nsed -i 's|^buffer_responses = true  #.*|&\\n{log}|' \
            /etc/evenkeel/evenkeel.toml"
    ));
    machine.sh("mkdir /srv/site; echo hello > /srv/site/page.txt");
    machine.sh("printf '#!/bin/sh\\nexit 0\\n' > /usr/local/bin/look; chmod 755 /usr/local/bin/look");
    machine.sh("evenkeel check /etc/evenkeel/evenkeel.toml; systemctl restart evenkeel");
    wait_page(machine, "/site/page.txt", "hello");
    wait_until("a check by a command", || {
        api(machine, "/api/v1/nodes/web-1")["state"]["verdict"] == "up"
    });
    let files = "/var/log/evenkeel/access.log /run/evenkeel/api.sock /etc/evenkeel/evenkeel.toml";
    let modes = machine.sh(&format!("stat --format '%a %U %G' {files}"));
    assert_eq!(
        modes,
        "640 evenkeel evenkeel\n660 evenkeel evenkeel\n640 root evenkeel\n"
    );
    // A command that runs out of memory must not stop the peer.
    assert_eq!(
        machine.sh("systemctl show --property OOMPolicy --value evenkeel"),
        "continue\n"
    );
}

/// Asserts that systemd supervises a process that has replaced another one: it lets both finish their connections when
/// the service restarts, and starts the service again after a crash.
fn restart_after_a_restart_in_place(machine: &Machine<'_>) {
    // Each download lasts for 5 s.
    let download = "curl --silent --fail --limit-rate 20M --output /dev/null http://127.0.0.1/site/large";
    let restart = "evenkeel restart >/dev/null";
    wait_started(machine);
    machine.sh(&format!(
        "date +%s >/root/began; {download} & old=$!; sleep 1; {restart}; {download} & new=$!; sleep 1; \
            systemctl restart evenkeel; wait $old; wait $new"
    ));
    let journal = machine.sh("journalctl --quiet --unit evenkeel --since \"@$(cat /root/began)\"");
    assert!(
        journal.contains("The new process accepts connections") && !journal.contains("with signal SIGKILL"),
        "{journal}"
    );

    wait_started(machine);
    machine.sh(&format!(
        "{restart}; systemctl kill --kill-who=main --signal=KILL evenkeel"
    ));
    wait_page(machine, "/site/page.txt", "hello");
    machine.sh("systemctl is-active evenkeel");
}

/// Asserts that clients do not wait for a service that cannot start again, here because another program uses the port
/// for its peers.
fn fail_to_restart(machine: &Machine<'_>) {
    machine.sh("cp /etc/evenkeel/evenkeel.toml /root/settings.toml");
    machine.sh("printf '[cluster]\\nlisten = \"127.0.0.1:7940\"\\n' >> /etc/evenkeel/evenkeel.toml");
    machine.start_other_server("--datagram --listen=127.0.0.1:7940", 7_940);
    machine.sh("systemctl restart evenkeel; sleep 2");
    let error = machine.sh("curl --silent --max-time 5 --output /dev/null http://127.0.0.1/ || echo $?");
    // 28 is a timeout. Without an error, there is no output.
    assert!(!["", "28"].contains(&error.trim()), "{error:?}");
    machine.sh("systemctl stop other; cat /root/settings.toml > /etc/evenkeel/evenkeel.toml");
    machine.sh("systemctl restart evenkeel");
    wait_page(machine, "/site/page.txt", "hello");
}

/// Asserts that clients notice nothing if the service restarts with a wider address on the same port. systemd has the
/// socket at the old address, which is in the way.
fn widen_an_address(machine: &Machine<'_>) {
    machine.sh(&format!(
        "cat >> /etc/evenkeel/evenkeel.toml <<'END'{DNS_SETTINGS}END\nsystemctl restart evenkeel"
    ));
    wait_page(machine, "/site/page.txt", "hello");
    machine.sh("sed -i 's/127.0.0.1:5353/0.0.0.0:5353/' /etc/evenkeel/evenkeel.toml");
    sh_under_requests(
        machine,
        "systemctl restart evenkeel; sleep 2; systemctl is-active evenkeel",
    );
    machine.sh("ss --udp --listening --numeric | grep --fixed-strings 0.0.0.0:5353");
}

#[test]
#[ignore = "system: needs docker"]
fn each_drop_in_gives_the_permission_that_it_is_for() {
    let engine = Engine::here();
    assert!(Path::new(TUN).exists(), "there is no {TUN}; run `modprobe tun`");
    let mut cleanup = Cleanup::new(&engine);
    let options = ["--cap-add", "NET_ADMIN", "--device", TUN];
    let machine = Machine::start(&mut cleanup, "drop-ins", &options);
    let sh = |script: &str| machine.sh(script);
    sh("dpkg --install /root/evenkeel.deb");
    use_one_file(&machine);
    sh(&format!(
        "cat >> /etc/evenkeel/evenkeel.toml <<'END'{DRIVER_SETTINGS}END"
    ));
    // Outside of containers, udev lets every user open the device.
    sh(&format!("chmod 666 {TUN}; mkdir /srv/vpn; chown evenkeel /srv/vpn"));
    // A socket with the owner and mode of Docker's.
    sh("groupadd --system docker; systemd-run --quiet systemd-socket-activate --listen=/run/docker.sock /bin/true");
    sh("until test -S /run/docker.sock; do sleep 0.1; done; chgrp docker /run/docker.sock; chmod 660 /run/docker.sock");
    sh("echo 'evenkeel ALL=(root) NOPASSWD: /usr/local/sbin/as-root' > /etc/sudoers.d/evenkeel");
    let program = |path: &str, commands: &str| {
        sh(&format!(
            "printf '%s\\n' '#!/bin/sh' 'set -e' '{commands}' > {path}; chmod 755 {path}"
        ));
    };
    program(
        "/usr/local/sbin/as-root",
        "ip tuntap add dev tun8 mode tun; echo moved > /srv/vpn/as-root",
    );

    for (drop_in, commands) in DROP_INS {
        // The driver also gets requests to undo a failed move. They need no permissions.
        program(
            "/usr/local/bin/vpn-node",
            &format!("grep -q action.:.switch || exit 0; {commands}"),
        );
        sh("rm -rf /etc/systemd/system/evenkeel.service.d; systemctl daemon-reload; systemctl restart evenkeel");
        let attempt = move_node(&machine);
        assert_ne!(attempt["outcome"], "done", "without {drop_in}: {attempt}");
        let installed = format!("/etc/systemd/system/evenkeel.service.d/{drop_in}");
        sh(&format!(
            "install -D -m 644 /usr/share/doc/evenkeel/examples/{drop_in} {installed}"
        ));
        sh("systemctl daemon-reload; systemctl restart evenkeel");
        let attempt = move_node(&machine);
        assert_eq!(attempt["outcome"], "done", "with {drop_in}: {attempt}");
    }
    use_a_floating_address(&machine);
}

/// Asserts that the service can hold a floating address only with its drop-in, and keeps it when it restarts.
fn use_a_floating_address(machine: &Machine<'_>) {
    machine.sh("ip link add near type veth peer name far; ip address add 10.77.8.1/24 dev near");
    machine.sh("ip link set near up; ip link set far up; rm -r /etc/systemd/system/evenkeel.service.d");
    machine.sh("printf '[[address]]\\naddress = \"10.77.8.10/24\"\\n' >> /etc/evenkeel/evenkeel.toml");
    let restart = "systemctl daemon-reload; systemctl restart evenkeel";
    machine.sh(restart);
    wait_until("the hint", || {
        machine
            .sh("journalctl --quiet --unit evenkeel")
            .contains("evenkeel addresses allow")
    });

    machine.sh("evenkeel addresses allow");

    let [written, example] = [
        "/etc/systemd/system/evenkeel.service.d",
        "/usr/share/doc/evenkeel/examples",
    ]
    .map(|folder| machine.sh(&format!("grep '^[^#]' {folder}/addresses.conf")));
    assert_eq!(written, example);
    let has_address = || machine.sh("ip address show near").contains("10.77.8.10/32");
    wait_until("the address", has_address);
    machine
        .sh("until evenkeel restart; do sleep 1; done; sleep 3; curl --silent --fail --max-time 5 http://10.77.8.10/");
    machine.sh("systemctl stop evenkeel");
    wait_until("the address to expire", || !has_address());
}

/// Has the driver move the node to its other server, and returns the attempt when it has finished.
#[track_caller]
fn move_node(machine: &Machine<'_>) -> Value {
    let status = || {
        let output = machine.try_sh("evenkeel api /api/v1/failover");
        serde_json::from_str::<Value>(&output).unwrap_or_default()
    };
    let attempts = |status: &Value| status["attempts"].as_array().map(Vec::len);
    let (before, _) = wait_for("the API", WAIT_TIMEOUT, || attempts(&status()));
    let command = "evenkeel failover move exit-1 --ignore-limits >/dev/null 2>&1 && echo accepted || true";
    // Without a leader, and until the node was checked, the request is refused.
    wait_until("the move to begin", || machine.sh(command).contains("accepted"));
    let finished = || {
        let status = status();
        let is_over = attempts(&status)? > before && status["plans"].as_array()?.is_empty();
        is_over.then(|| status["attempts"][0].clone())
    };
    wait_for("the move to finish", WAIT_TIMEOUT, finished).0
}
