//! Tests of the ways into a cluster and out of it: `invite`, `join`, `leave`, and a list of seeds.

mod carrier;
mod copies;
mod followed_file;
mod local_accounts;
mod machine;
mod recovery;
mod retirement;
mod shared_settings;

use std::io::copy;
use std::net::{Shutdown, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::{fs, thread};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::node::TestNode;
use cluster_tests::peer::evenkeel;
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;

use self::machine::Machine;

/// The end of the settings of the package.
const APPLIED: &str = "[catalog]\nfollow_file = false\n";
const THREE: [&str; 3] = ["lb-1", "lb-2", "lb-3"];
const PREFIX: &str = "evenkeel-invite-1:";

/// Returns a catalog with a site that redirects to this path.
fn site(path: &str) -> String {
    format!(
        r#"[[site]]
host = "a.test"
redirect = "{path}"
"#
    )
}

/// Returns the path to which the site redirects at a machine.
fn served(machine: &Machine) -> Option<String> {
    let response = RawClient::connect(machine.web)
        .request("GET / HTTP/1.1\r\nHost: a.test\r\n\r\n")
        .expect("a response");
    response.field("location").map(str::to_owned)
}

#[track_caller]
fn wait_served(machine: &Machine, path: &str) {
    wait_until("the site", || served(machine).as_deref() == Some(path));
}

fn uses(machine: &Machine) -> usize {
    machine
        .get("/api/v1/events")
        .to_string()
        .matches("\"invitation_used\"")
        .count()
}

#[test]
fn a_machine_that_serves_invites_two_others_and_no_request_fails() {
    let node = TestNode::start("web-1");
    let own = format!(
        r#"pool = "web"
[[pool]]
name = "web"
sticky.by = "cookie"
nodes = ["{}"]
"#,
        node.address()
    );
    let first = Machine::install(1, &own);
    let before = first.settings();
    let load = Load::start(&Plan::get(first.web, 100));
    let invitation = first.invite();
    assert!(invitation.contains("long connections end after 30 s"), "{invitation}");
    let added = first
        .settings()
        .strip_prefix(&before)
        .expect("the old text stays")
        .to_owned();
    assert!(
        added.contains("follow_file = true") && added.contains("existing = true"),
        "{added}"
    );

    let [second, third] = [2, 3].map(|number| Machine::install(number, ""));
    let template = second.path("catalog.toml");
    fs::copy(
        concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/debian/catalog.toml"),
        &template,
    )
    .unwrap();
    let joined = second.join(&invitation, &["--region", "eu"]).unwrap();
    let refused = second
        .run(&["apply", "--yes", template.to_str().unwrap()], "")
        .unwrap_err();
    assert!(refused.contains("`evenkeel edit`"), "{refused}");

    let expected = "Joined as lb-2. 2 peers; the leader is lb-1. With a third one, any machine may fail, if all";
    assert!(
        joined.contains(expected) && joined.contains("only lb-1 has the listener \"web\" (http"),
        "{joined}"
    );
    assert!(second.settings().contains("region = \"eu\"") && second.settings().contains("follow_file = false"));
    let joined = third.join(&invitation, &[]).unwrap();
    assert!(
        joined.contains("3 peers; the leader is lb-1. The electors are lb-1, lb-2, lb-3"),
        "{joined}"
    );

    let outcomes = load.stop();
    assert!(outcomes.len() > 100, "{}", outcomes.len());
    assert_eq!(failures(&outcomes, 5), [""; 0]);
    assert_eq!(third.get("/api/v1/pools")["items"][0]["name"], "web");
    assert_eq!(uses(&first), 2);
}

#[test]
fn joined_peers_outlive_the_inviter_which_returns_with_an_empty_disk_and_leaves() {
    let [mut first, mut second, mut third] = [1, 2, 3].map(|number| Machine::install(number, APPLIED));
    let invitation = first.invite();
    [&second, &third]
        .into_iter()
        .for_each(|machine| drop(machine.join(&invitation, &[]).unwrap()));
    assert_eq!(third.run(&["users", "set", "ada"], "correct horse\n").map(drop), Ok(()));
    let cluster = first.leader()["cluster_id"].clone();
    wait_until("the saved addresses", || {
        fs::read_to_string(second.path("data/electors.json"))
            .is_ok_and(|saved| saved.contains("lb-3") && !saved.contains("null"))
    });

    // The only seed of the other two is dead.
    [&mut first, &mut second, &mut third]
        .into_iter()
        .for_each(Machine::kill);
    fs::remove_dir_all(first.path("data")).unwrap();
    [&mut second, &mut third].into_iter().for_each(Machine::start);
    wait_until("a leader", || second.electors() == THREE);
    second.apply(&site("/both"));

    // Alone, the inviter creates no second cluster.
    [&mut second, &mut third].into_iter().for_each(Machine::kill);
    first.start();
    wait_until("the reason", || {
        first.leader()["waits_for"].to_string().contains("cluster.existing")
    });
    [&mut second, &mut third].into_iter().for_each(Machine::start);
    wait_served(&first, "/both");
    assert_eq!(first.leader()["cluster_id"], cluster);

    let has_secrets = || fs::read_dir(first.path("data/secrets")).is_ok_and(|mut files| files.next().is_some());
    wait_until("a leader and the user", || first.electors() == THREE && has_secrets());
    let left = first.run(&["leave", "--yes"], "").unwrap();
    assert!(left.contains("lb-1 has left"), "{left}");
    wait_until("two electors", || second.electors() == ["lb-2", "lb-3"]);
    assert!(!first.path("cluster.key").exists() && !has_secrets());
    assert!(first.settings().contains("# [cluster]"), "{}", first.settings());
    assert_eq!(
        (
            served(&first),
            second.get("/api/v1/site-users")["items"][0]["name"].as_str()
        ),
        (None, Some("ada"))
    );
}

#[test]
fn invitations_that_are_not_valid_give_no_key_and_block_no_valid_one() {
    let [first, impostor, new] = [1, 9, 2].map(|number| Machine::install(number, APPLIED));
    let settings = new.settings();
    let assert_refused = |invitation: &str, reason: &str| {
        let error = new.join(invitation, &[]).unwrap_err();
        assert!(error.contains(reason), "{error}");
        assert!(!new.path("cluster.key").exists() && new.settings() == settings);
    };
    let decode = |text: &str| {
        URL_SAFE_NO_PAD
            .decode(text.split_once(PREFIX).unwrap().1.lines().next().unwrap())
            .unwrap()
    };
    let encode = |parts: &[&[u8]]| format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(parts.concat()));
    let unknown = "does not know this invitation";

    let revoked = first.invite();
    let report = first.run(&["invite", "--revoke"], "").unwrap();
    assert!(
        report.starts_with("Revoked 1 invitation of lb-1.\nInvitations of other peers stay valid."),
        "{report}"
    );
    assert_refused(&revoked, unknown);
    let valid = first.run(&["invite"], "").unwrap();
    assert_refused(&revoked, unknown);
    let expired = first.run(&["invite", "--for", "1s"], "").unwrap();
    let bytes = decode(&valid);
    let (hash, secret) = bytes[bytes.len() - 64..].split_at(32);
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    assert_refused(
        &encode(&[address.to_string().as_bytes(), hash, secret]),
        &format!("open UDP port {}", address.port()),
    );
    assert_refused(&expired, unknown);
    assert_refused(&valid[..valid.find(PREFIX).unwrap() + 80], "not a whole invitation");
    (0..20).for_each(|guess| assert_refused(&encode(&[&bytes[..bytes.len() - 32], &[guess; 32]]), unknown));

    // The impostor would admit whoever sends this secret, so it shows whether the secret was sent.
    let other = decode(&impostor.invite());
    let (address, rest) = other.split_at(other.len() - 64);
    assert_refused(
        &encode(&[address, hash, &rest[32..]]),
        "is not in the cluster that has made this invitation",
    );
    assert_eq!((uses(&impostor), uses(&first)), (0, 0));

    let remote = evenkeel(&["invite", "--api", &first.api.to_string()], &[]);
    assert!(remote.err.contains("only at the command socket"), "{remote:?}");
    assert!(new.join(&valid, &[]).unwrap().contains("Joined as lb-2. 2 peers"));
}

#[test]
fn only_the_owner_reads_a_written_key_and_the_copy_of_a_replaced_one() {
    let machine = Machine::install(1, APPLIED);
    fs::write(machine.path("cluster.key"), "an earlier key").unwrap();
    fs::set_permissions(machine.path("cluster.key"), fs::Permissions::from_mode(0o644)).unwrap();

    machine.invite();

    let files = fs::read_dir(machine.path("")).unwrap().flatten();
    let keys = files.filter(|file| file.file_name().to_string_lossy().starts_with("cluster."));
    let modes: Vec<u32> = keys
        .map(|file| file.metadata().unwrap().permissions().mode() & 0o777)
        .collect();
    assert_eq!(modes, [0o600, 0o600]);
}

/// Runs `evenkeel join --discard`, and kills it when it sends the request with this number to its peer.
fn kill_join_at(machine: &Machine, invitation: &str, number: usize) {
    let socket = machine.path(&format!("relay-{number}.sock"));
    let relay = UnixListener::bind(&socket).expect("the relay and the command work");
    let mut command = machine.spawn(
        &socket,
        &["join", "--discard", "--listen", &machine.address.to_string()],
        invitation,
    );
    for _ in 1..number {
        let (client, peer) = (
            relay.accept().expect("the relay and the command work").0,
            UnixStream::connect(machine.path("commands.sock")).expect("the relay and the command work"),
        );
        thread::scope(|scope| {
            scope.spawn(|| copy(&mut &peer, &mut &client));
            let _ = copy(&mut &client, &mut &peer);
            let _ = peer.shutdown(Shutdown::Both);
        });
    }
    let _last = relay.accept().expect("the relay and the command work");
    command.kill().expect("the relay and the command work");
    command.wait().expect("the relay and the command work");
}

#[test]
fn a_join_that_is_killed_at_each_step_can_be_run_again_and_has_lost_nothing() {
    let first = Machine::install(1, APPLIED);
    first.apply(&site("/cluster"));
    let invitation = first.invite();
    // The steps end with the key file, the settings, the request for the next start, and the restart.
    for step in 1..=4 {
        let mut machine = Machine::install(1 + step, APPLIED);
        machine.apply(&site("/own"));
        assert!(machine.join(&invitation, &[]).unwrap_err().contains("--discard"));
        if step == 1 {
            fs::create_dir(machine.path("evenkeel.being-written")).unwrap();
            assert!(machine.join(&invitation, &["--discard"]).is_err() && machine.path("cluster.key").exists());
            fs::remove_dir(machine.path("evenkeel.being-written")).unwrap();
        } else {
            kill_join_at(&machine, &invitation, step);
        }
        machine.wait_started();
        machine.start();
        wait_served(&machine, if step <= 2 { "/own" } else { "/cluster" });

        let joined = machine.join(&invitation, &["--discard"]).unwrap();
        assert!(
            joined.contains(&format!("Joined as {}", machine.id)),
            "step {step}: {joined}"
        );
        wait_served(&machine, "/cluster");
        let copies = fs::read_dir(machine.path("data")).unwrap().flatten();
        let files = copies
            .filter_map(|copy| fs::read_dir(copy.path().join("catalog")).ok())
            .flatten()
            .flatten();
        assert!(
            files
                .into_iter()
                .any(|file| fs::read_to_string(file.path()).unwrap().contains("/own")),
            "step {step}"
        );
        machine.run(&["leave", "--yes"], "").unwrap();
    }
}

/// Gives machines the same key and seeds, as a script would. They use them after their next start.
fn write_seeds(machines: &[Machine]) {
    let (key, seeds) = (
        evenkeel(&["keygen"], &[]).out,
        Vec::from_iter(machines.iter().map(|of| of.address.to_string())),
    );
    for machine in machines {
        fs::write(machine.path("cluster.key"), &key).expect("can write a file");
        let cluster = format!(
            r#"[cluster]
listen = "{}"
seeds = {seeds:?}
key_file = "cluster.key"
"#,
            machine.address
        );
        fs::write(machine.path("evenkeel.toml"), machine.settings() + &cluster).expect("can write a file");
    }
}

#[test]
fn a_seed_list_gives_three_electors_in_every_order_of_restarts() {
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    for (round, order) in orders.into_iter().map(Some).chain([None]).enumerate() {
        let mut machines = [1, 2, 3].map(|number| Machine::install(number, APPLIED));
        // In every second round, the others have to join one that has a catalog.
        let has_catalog = round % 2 == 1;
        if has_catalog {
            machines[1].apply(&site("/kept"));
        }
        write_seeds(&machines);
        match order {
            Some(order) => order.into_iter().for_each(|at| machines[at].start()),
            None => thread::scope(|scope| {
                machines
                    .iter()
                    .for_each(|of| _ = scope.spawn(|| of.run(&["restart", "--force"], "").unwrap()));
            }),
        }
        for machine in &machines {
            wait_until("three electors", || machine.electors() == THREE);
            wait_until("the catalog", || served(machine).is_some() == has_catalog);
        }
    }
}

#[test]
fn two_peers_with_catalogs_keep_them_and_name_the_way_out() {
    let mut machines = [1, 2].map(|number| Machine::install(number, APPLIED));
    machines
        .iter()
        .for_each(|machine| drop(machine.apply(&site(&format!("/{}", machine.id)))));
    write_seeds(&machines);
    machines.iter_mut().for_each(Machine::start);
    let [first, second] = &machines;
    wait_until("the advice", || {
        second
            .run(&["peers"], "")
            .is_ok_and(|text| text.contains("evenkeel join --discard"))
    });
    assert_eq!(
        [first, second].map(served),
        ["/lb-1", "/lb-2"].map(|path| Some(path.to_owned()))
    );

    let invitation = first.run(&["invite"], "").unwrap();
    second.run(&["join", "--discard"], &invitation).unwrap();
    wait_served(second, "/lb-1");
}

#[test]
fn an_inviter_with_its_own_cluster_section_founds_no_second_one_and_the_last_copy_stays() {
    let mut machines = [Machine::install(1, APPLIED)];
    write_seeds(&machines);
    let [first] = &mut machines;
    first.start();
    wait_until("a leader", || first.electors() == ["lb-1"]);
    first.apply(&site("/last"));
    let second = Machine::install(2, APPLIED);
    second.join(&first.run(&["invite"], "").unwrap(), &[]).unwrap();
    assert!(first.settings().contains("existing = true"));

    first.kill();
    wait_until("the death", || {
        second.get("/api/v1/peers").to_string().contains("\"dead\"")
    });
    assert!(
        second
            .run(&["leave", "--yes"], "")
            .unwrap_err()
            .contains("No other peer of the cluster is running")
    );
    assert!(
        second
            .run(&["leave", "--yes", "--force"], "")
            .unwrap()
            .contains("keeps its catalog")
    );
    assert_eq!(served(&second).as_deref(), Some("/last"));
}

#[test]
fn a_written_route_does_not_lift_the_body_limit_of_a_site() {
    let (machine, node) = (Machine::install(1, APPLIED), TestNode::start("web-1"));
    let site = format!(
        "[[site]]\nhost = 'a.test'\nnodes = ['{}']\nmax_body = 3\n",
        node.address()
    );
    machine.apply(&format!("{site}[[route]]\nname = 'all'\nthen.max_body = '1GB'\n"));
    let status = |body: &str| {
        let request = format!(
            "POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        RawClient::connect(machine.web).request(request).unwrap().status
    };
    wait_until("the site", || status("abc") == 200);
    assert_eq!(status("abcd"), 413);
}

#[test]
fn a_listener_without_a_pool_is_healthy_and_knows_only_the_sites() {
    let machine = Machine::install(1, &format!("health_path = \"/up\"\n{APPLIED}"));
    let get = |path: &str| RawClient::connect(machine.web).get(path);
    assert_eq!((get("/").status, get("/up").status), (404, 200));
    assert_eq!(machine.get("/api/health/detailed")["listeners"][0]["pool"], "");
    assert_eq!(machine.run(&["health"], "").map(drop), Ok(()));

    let shown = machine.apply(&format!("\n{}", site("http://b.test/")));
    assert!(
        shown.contains("site \"a.test\" (") && shown.contains("catalog.toml line 2):\n  + route \"a.test\""),
        "{shown}"
    );
    assert!(!shown.contains("warning"), "{shown}");
    wait_served(&machine, "http://b.test/");
    assert_eq!(get("/").status, 404);
    let shown = machine.apply(
        r#"[[pool]]
name = "web"
"#,
    );
    assert!(
        shown.contains("site \"a.test\" (removed):\n  - route \"a.test\""),
        "{shown}"
    );
}
