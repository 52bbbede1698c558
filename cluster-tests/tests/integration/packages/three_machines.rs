//! Follows `docs/manual/cluster.md` with the Debian package and systemd, and with Pebble as the authority.

use std::fs;
use std::path::Path;

use cluster_tests::certificates::Authority;
use cluster_tests::docker::Engine;
use cluster_tests::need;
use cluster_tests::wait::wait_until;
use serde_json::json;

use super::debian::Machine;
use super::{Cleanup, SOURCE, own_name};

const PASSWORD: &str = "correct-horse";
/// The catalog of the peer that stands in for the servers of both sites.
const NODES: &str = r"
    [[route]]
    name = 'shop'
    when.host = 'shop.example.com'
    then.answer.body = 'the shop'

    [[route]]
    name = 'wiki'
    when.header = { name = 'remote-user', value = 'ada' }
    then.answer.body = 'the wiki'
    ";

fn write(machine: &Machine<'_>, file: &str, text: &str) {
    machine.sh(&format!("mkdir -p $(dirname {file}); cat >{file} <<'END'\n{text}\nEND"));
}

fn address(machine: &Machine<'_>) -> String {
    machine.sh("hostname -i").trim().to_owned()
}

/// Returns true if a machine serves both sites with their certificates, and the wiki only with the password.
fn serves_both_sites(machine: &Machine<'_>) -> bool {
    let get = |options: &str, url: &str| {
        machine.sh(&format!(
            "curl --silent --cacert /root/root.pem --connect-to ::127.0.0.1: {options} {url} || true"
        ))
    };
    get("--location", "http://shop.example.com/") == "the shop"
        && get(
            "--output /dev/null --write-out '%{http_code}'",
            "https://wiki.example.com/",
        ) == "401"
        && get(&format!("--user ada:{PASSWORD}"), "https://wiki.example.com/") == "the wiki"
}

/// Starts Pebble and the servers of the sites. The names of the sites lead to this address.
fn start_surroundings(engine: &Engine, machine: &Machine<'_>, authority: &Authority, sites: &str) {
    let pebble = need::program("pebble");
    engine.run([
        "cp",
        pebble.to_str().expect("the path is UTF-8"),
        &format!("{}:/root/pebble", own_name("others")),
    ]);
    let (certificate, key) = authority.issue(&["pebble.test"]);
    let settings = json!({ "pebble": {
        "listenAddress": "0.0.0.0:14000", "managementListenAddress": "0.0.0.0:15000",
        "certificate": "/root/api.pem", "privateKey": "/root/api.pem", "httpPort": 80, "tlsPort": 443,
    }});
    write(machine, "/root/api.pem", &format!("{certificate}\n{key}"));
    write(machine, "/root/pebble.json", &settings.to_string());
    write(machine, "/root/nodes.toml", NODES);
    machine.sh(&format!(
        "echo '{sites} shop.example.com wiki.example.com' >>/etc/hosts; \
         systemd-run --quiet --setenv PEBBLE_VA_NOSLEEP=1 /root/pebble -config /root/pebble.json; \
         dpkg --install /root/evenkeel.deb; evenkeel apply --yes /root/nodes.toml"
    ));
}

#[test]
#[ignore = "system: needs docker, pebble and gunicorn"]
fn three_machines_serve_two_sites_over_https_after_nine_commands_and_any_one_may_fail() {
    let page = fs::read_to_string(Path::new(SOURCE).join("docs/manual/cluster.md")).unwrap();
    let (engine, authority) = (Engine::here(), Authority::new());
    let mut cleanup = Cleanup::new(&engine);
    let [others, first, second, third] =
        ["others", "lb-1", "lb-2", "lb-3"].map(|name| Machine::start(&mut cleanup, name, &["--hostname", name]));
    let machines = [first, second, third];
    start_surroundings(&engine, &others, &authority, &address(&machines[0]));
    let nodes = address(&others);
    for machine in &machines {
        write(machine, "/etc/ssl/certs/ca-certificates.crt", &authority.pem());
        machine.sh(&format!("echo '{nodes} pebble.test' >>/etc/hosts"));
        machine.sh("curl --silent --output /root/root.pem https://pebble.test:15000/roots/0");
    }
    let catalog = page
        .split("```toml\n")
        .find(|block| block.starts_with("# catalog.toml"))
        .unwrap();
    let catalog = catalog
        .split("```")
        .next()
        .unwrap()
        .replace("email", "directory = \"https://pebble.test:14000/dir\"\nemail");
    let catalog = catalog
        .replace("\"10.0.1.10:8000\", ", "")
        .replace("10.0.1.11:8000", &format!("{nodes}:80"));
    let catalog = catalog.replace("10.0.1.20:8000", &format!("{nodes}:80"));

    // These are the commands of the page.
    machines
        .iter()
        .for_each(|machine| drop(machine.sh("dpkg --install /root/evenkeel.deb")));
    let invitation = machines[0].sh("evenkeel invite");
    machines[1..]
        .iter()
        .for_each(|machine| drop(machine.sh(&format!("evenkeel join <<'END'\n{invitation}END"))));
    write(&machines[0], "/etc/evenkeel/catalog.toml", &catalog);
    let applied = machines[0].sh("evenkeel apply --yes /etc/evenkeel/catalog.toml");
    machines[0].sh(&format!("echo {PASSWORD} | evenkeel users set ada"));

    assert!(!applied.contains("warning"), "{applied}");
    machines
        .iter()
        .for_each(|machine| _ = wait_until("both sites", || serves_both_sites(machine)));
    assert_eq!(
        machines[1].sh("cd /etc/evenkeel; stat --format '%a %U %G' cluster.key evenkeel.toml"),
        "600 evenkeel evenkeel\n640 root evenkeel\n"
    );
    for (dead, machine) in machines.iter().enumerate() {
        machine.sh("systemctl kill --signal=KILL evenkeel; systemctl stop evenkeel");
        let rest = [1, 2].map(|step| &machines[(dead + step) % 3]);
        for (round, has_restarted) in [false, true].into_iter().enumerate() {
            if has_restarted {
                rest.iter()
                    .for_each(|machine| drop(machine.sh("systemctl stop evenkeel")));
                rest.iter()
                    .for_each(|machine| drop(machine.sh("systemctl start evenkeel")));
            }
            rest.iter()
                .for_each(|machine| _ = wait_until("both sites", || serves_both_sites(machine)));
            write(
                rest[round],
                "/root/catalog.toml",
                &format!("{catalog}max_body = {}", 1_000 + 2 * dead + round),
            );
            assert!(
                rest[round]
                    .sh("evenkeel apply --yes /root/catalog.toml")
                    .contains("Saved as")
            );
        }
        machine.sh("systemctl start evenkeel");
        wait_until("both sites", || serves_both_sites(machine));
    }

    let certificates =
        |machine: &Machine<'_>| machine.sh("evenkeel certificates --json | grep -o '\"expires\":\"[^\"]*'");
    let (backup, before) = (
        machines[1].sh("evenkeel backup /root/b >/dev/null; cat /root/b"),
        certificates(&machines[1]),
    );
    // A new order would fail.
    others.sh("systemctl stop 'run-*'");
    for machine in &machines {
        machine.sh("dpkg --purge evenkeel; test ! -e /etc/evenkeel; test ! -e /var/lib/evenkeel");
    }
    write(&machines[2], "/root/b", backup.trim_end());
    // These are seven commands.
    machines
        .iter()
        .for_each(|machine| drop(machine.sh("dpkg --install /root/evenkeel.deb")));
    let invitation = machines[0].sh("evenkeel invite");
    machines[1..]
        .iter()
        .for_each(|machine| drop(machine.sh(&format!("evenkeel join <<'END'\n{invitation}END"))));
    let restored = machines[2].sh("evenkeel restore /root/b");

    assert!(restored.contains("+ users: ada\n+ certificates: 2\n"), "{restored}");
    for machine in &machines {
        wait_until("both sites", || serves_both_sites(machine));
        let list = machine.sh("evenkeel certificates");
        assert!(
            certificates(machine) == before && list.matches(" renew").count() == 2,
            "{list}"
        );
    }

    super::django::serve_and_deploy_broken_version(&engine, &machines[0], &catalog, ["lb-2", "lb-3"]);
}
