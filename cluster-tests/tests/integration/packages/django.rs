//! Follows `docs/manual/sites.md` and `every-day.md` with Django, on a machine that has the package and a certificate.

use std::fs;
use std::path::Path;

use cluster_tests::debian_machine::Machine;
use cluster_tests::docker::Engine;
use cluster_tests::need;
use cluster_tests::package::{SOURCE, own_name};
use cluster_tests::process::{Process, Spawn};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use rustix::process::Signal;
use serde_json::Value;

/// Stands in for `ssh`: records its user and its arguments, and gives the node a version that responds with 500.
const SSH: &str = r#"#!/bin/sh
echo "$(id -un) $*" >>/tmp/ssh.log
curl --silent --fail --header 'Host: shop.example.com' --header 'X-Forwarded-Proto: https' "http://$1:8000/break"
"#;

/// Starts Django in the network of a container, which has no Python. Returns it with its IP address.
fn start_django(engine: &Engine, container: &str) -> (Process, String) {
    let container = own_name(container);
    let pid = engine.run(["inspect", "--format", "{{.State.Pid}}", &container]);
    let address = engine.run(["exec", &container, "hostname", "-i"]).trim().to_owned();

    let apps = concat!(env!("CARGO_MANIFEST_DIR"), "/apps");
    let mut django = Spawn::new("gunicorn", &need::program("nsenter"), Signal::TERM)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .args(["--net", "--target", pid.trim()])
        .arg(need::program("gunicorn"))
        .args([
            "--pythonpath",
            apps,
            "--bind",
            &format!("{address}:8000"),
            "--preload",
            "django_shop",
        ])
        .start(tempfile::tempdir().expect("a temporary folder"));
    django.wait_log("a worker", WAIT_TIMEOUT, |log| {
        log.contains("Booting worker").then_some(())
    });

    (django, address)
}

/// Returns the text of a page of the manual from `start` up to `end`.
fn quote_manual(page: &str, start: &str, end: &str) -> String {
    let text = fs::read_to_string(Path::new(SOURCE).join("docs/manual").join(page)).expect("the page exists");
    let rest = &text[text.find(start).expect("the page has the example")..];

    rest[..rest.find(end).expect("the example ends")].to_owned()
}

fn count_healthy_nodes(machine: &Machine<'_>) -> usize {
    let nodes: Value = serde_json::from_str(&machine.sh("evenkeel nodes --json")).expect("JSON");
    nodes["items"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|node| node["state"]["verdict"] == "up")
        .count()
}

/// Serves Django from two containers, and deploys a broken version. `catalog` begins with the `[acme]` of the cluster.
pub(super) fn serve_and_deploy_broken_version(engine: &Engine, machine: &Machine<'_>, catalog: &str, nodes: [&str; 2]) {
    let [(_first, first_address), (_second, second_address)] = nodes.map(|container| start_django(engine, container));
    let get_shop = || {
        machine
            .sh("curl --silent --location --cacert /root/root.pem --connect-to ::127.0.0.1: shop.example.com || true")
    };

    // A wildcard would need a provider of DNS.
    let site = quote_manual("sites.md", "[[site]]\n", "\n\n").replace(", \"*.shop.example.com\"", "");
    let site = site
        .replace("10.0.1.10", &first_address)
        .replace("10.0.1.11", &second_address);
    let (acme, _) = catalog.split_once("[[site]]").expect("the catalog has sites");
    machine.sh(&format!("evenkeel apply --yes - <<'END'\n{acme}{site}\nEND"));

    wait_until("the shop", || get_shop() == "the shop of Django");
    wait_until("both nodes", || count_healthy_nodes(machine) == 2);

    machine.sh(&format!(
        "cat >/usr/local/bin/ssh <<'END'\n{SSH}END\nchmod 755 /usr/local/bin/ssh; useradd deployer"
    ));
    let command = quote_manual("every-day.md", "sudo evenkeel deploy", "\n");
    let command = command.replacen(" -- ", " --check-timeout 3s -- ", 1);
    let said = machine.sh(&format!("USER=deployer; {command} 2>&1 || echo failed"));

    assert!(
        said.contains("is not healthy after 3 s") && said.trim_end().ends_with("failed"),
        "{said}"
    );
    assert!(!said.contains("warning"), "{said}");

    let calls = machine.sh("cat /tmp/ssh.log");
    let is_only_call = |address| calls.trim() == format!("deployer {address} sudo systemctl restart shop");
    assert!(is_only_call(first_address) || is_only_call(second_address), "{calls}");
    assert_eq!(get_shop(), "the shop of Django");
}
