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
