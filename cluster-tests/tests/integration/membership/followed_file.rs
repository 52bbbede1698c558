//! Tests of a peer that gets its catalog both from its settings file and from `apply`.

use std::fs;

use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;

use super::machine::Machine;

fn site(host: &str, path: &str) -> String {
    format!("[[site]]\nhost = '{host}.test'\nredirect = '{path}'\n")
}

/// Returns the paths to which the sites `a` to `d` redirect; `-` for a site that does not exist.
fn served(machine: &Machine) -> [String; 4] {
    ["a", "b", "c", "d"].map(|host| {
        let request = format!("GET / HTTP/1.1\r\nHost: {host}.test\r\n\r\n");
        let response = RawClient::connect(machine.web).request(request).expect("a response");
        response.field("location").unwrap_or("-").to_owned()
    })
}

fn edit_file(machine: &Machine, from: &str, to: &str) {
    fs::write(machine.path("evenkeel.toml"), machine.settings().replace(from, to)).expect("can write the settings");
}

/// Restarts the peer, and asserts what it serves both at once and after it has applied its file.
#[track_caller]
fn assert_after_start(machine: &mut Machine, expected: [&str; 4]) {
    machine.start();
    assert_eq!(served(machine), expected);
    machine.run(&["reload"], "").expect("the file is applied");
    assert_eq!(served(machine), expected);
}

#[test]
fn a_followed_file_changes_only_what_was_changed_in_it() {
    let mut machine = Machine::install(1, &(site("a", "/a-1") + &site("b", "/b-1") + &site("c", "/c-1")));
    machine.apply(&(site("a", "/a-1") + &site("b", "/applied") + &site("d", "/added")));
    assert_after_start(&mut machine, ["/a-1", "/applied", "-", "/added"]);

    machine.kill();
    edit_file(&machine, "/a-1", "/a-2");
    assert_after_start(&mut machine, ["/a-2", "/applied", "-", "/added"]);

    edit_file(&machine, &site("a", "/a-2"), "");
    edit_file(&machine, "/b-1", "/b-2");
    wait_until("the edits", || served(&machine) == ["-", "/b-2", "-", "/added"]);

    machine.apply(&site("b", "/again"));
    assert_after_start(&mut machine, ["-", "/again", "-", "-"]);
}

fn status(machine: &Machine, host: &str) -> u16 {
    let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
    let response = RawClient::connect(machine.web).request(request);
    response.expect("a response").status
}

#[test]
fn a_protection_from_the_file_applies_to_a_host_from_apply() {
    let mut machine = Machine::install(1, &site("a", "/a-1"));
    machine.apply("[[site]]\nhost = ['a.test', 'www.a.test']\nredirect = '/a-1'\n");

    machine.kill();
    edit_file(&machine, "redirect =", "clients = ['192.0.2.0/24']\nredirect =");
    machine.start();
    assert_eq!(["a.test", "www.a.test"].map(|host| status(&machine, host)), [403, 403]);
}

#[test]
fn a_file_that_conflicts_with_apply_is_a_problem() {
    let pool = "[[pool]]\nname = 'older'\nnodes = ['127.0.0.1:9']\n";
    let mut machine = Machine::install(1, pool);
    machine.apply(&format!("{pool}[[route]]\nname = 'all'\nthen.pool = 'older'\n"));

    machine.kill();
    edit_file(&machine, "older", "newer");
    machine.start();
    let error = machine.run(&["reload"], "").unwrap_err();
    assert!(error.contains("evenkeel apply"), "{error}");
    let has_problem = || {
        let health = machine.run(&["health"], "").unwrap_or_else(|output| output);
        health.contains("catalog in the settings file is not applied")
    };
    assert!(has_problem());

    machine.apply(pool);
    wait_until("the end of the conflict", || !has_problem());
    assert_eq!(machine.get("/api/v1/pools/newer")["name"], "newer");
}
