//! Mistakes in the setup of a peer are shown by `apply`, `health`, `explain` and the dashboard, and failures by metrics.

use std::fs;
use std::path::Path;

use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::raw::{RawClient, get_once};
use cluster_tests::wait::wait_until;
use rustix::process::Signal;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const API: (&str, &str) = ("EVENKEEL_API_LISTEN", "127.0.0.1:0");
const LISTENER: &str = "[[listener]]\nname = 'web'\nlisten = '127.0.0.1:0'\npool = 'web'\n";
const PASSWORD: &str = "a long password\n";

/// Runs a command at a peer, and returns its exit code and its output.
fn run(peer: &Peer, arguments: &[&str]) -> (Option<i32>, String) {
    let output = evenkeel(arguments, &[("EVENKEEL_API", &peer.api().to_string())]);
    (output.status.code(), output.out + &output.err)
}

/// Waits until `evenkeel health` has this exit code and one problem with each of these texts.
#[track_caller]
fn wait_health(peer: &Peer, code: i32, texts: &[&str]) {
    wait_until(&format!("exit code {code} with {texts:?}"), || {
        let (status, output) = run(peer, &["health"]);
        status == Some(code) && output.lines().count() == texts.len() + 1 && texts.iter().all(|of| output.contains(of))
    });
}

fn pool(node: &TestNode) -> String {
    format!("[[pool]]\nname = 'web'\nnodes = ['{}']\n", node.address())
}

fn apply(peer: &Peer, flag: &str, catalog: &str) -> String {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    fs::write(&file, catalog).expect("the file is written");
    let (code, output) = run(peer, &["apply", flag, file.path().to_str().expect("a path in UTF-8")]);
    assert_eq!(code, Some(0), "{output}");
    output
}

/// Starts a peer whose catalog is changed with `evenkeel apply`, with further sections.
fn start_without_catalog(sections: &str) -> Peer {
    Peer::start_file(&format!("[catalog]\nfollow_file = false\n{LISTENER}{sections}"), &[API])
}

#[test]
fn apply_health_and_the_dashboard_show_the_warnings_about_a_catalog() {
    let (node, peer) = (TestNode::start("web"), start_without_catalog(""));
    assert!(peer.users(&["set", "eve"], PASSWORD).status.success());
    let login = |when: &str| {
        format!(
            r"
            [[route]]
            name = 'staff'
            when = {{ {when} }}
            then.login.users = 'eve'
            "
        )
    };
    let first = r"
        [[route]]
        name = 'all'
        then.pool = 'web'
        ";
    for (routes, expected) in [
        (
            first.to_owned() + "[[route]]\nname = 'staff'\nthen.access_log = false\n",
            "it never matches: route \"all\" comes first",
        ),
        (
            login("listener = 'wbe'"),
            "it never matches at this peer, which has no listener \"wbe\"",
        ),
        (login("scheme = 'https'"), "none of its listeners has TLS"),
    ] {
        // The last run changes nothing.
        for flag in ["--dry-run", "--yes", "--yes"] {
            let output = apply(&peer, flag, &(pool(&node) + &routes));
            assert_eq!(
                output.matches("warning: the catalog: route \"staff\": ").count(),
                1,
                "{output}"
            );
            assert!(output.contains(expected), "{output}");
        }
        wait_health(&peer, 0, &[expected]);
        wait_until("the dashboard", || {
            peer.get("/ui/").text().replace("&quot;", "\"").contains(expected)
        });
    }
    assert!(!apply(&peer, "--yes", &(pool(&node) + &login(""))).contains("warning"));
    wait_health(&peer, 0, &[]);
}

#[test]
fn a_list_that_blocks_nobody_gets_a_warning() {
    let (node, list) = (TestNode::start("web"), tempfile::NamedTempFile::new().unwrap());
    fs::write(&list, "192.0.2.7\n").unwrap();
    let relay = r"
        [[listener]]
        name = 'mqtt'
        listen = '127.0.0.1:0'
        pool = 'web'
        protocol = 'tcp'
        ";
    let peer = start_without_catalog(&format!(
        r"
        {relay}

        [[list]]
        name = 'bots'
        file = {:?}
        ",
        list.path()
    ));
    for (when, expected) in [
        (
            "client = '@bost'",
            &["this peer has no [[list]] with the name \"bost\""][..],
        ),
        ("client = '@bots'", &["it blocks nobody at listener \"mqtt\""]),
        ("client = '@bots', listener = ['web', 'mqtt']", &[]),
        ("client = '@bots', listener = 'web'", &[]),
        ("client = '@bots', path = '/login'", &[]),
    ] {
        let route = format!(
            r"
            [[route]]
            name = 'block'
            when = {{ {when} }}
            then.refuse = 403
            "
        );
        let output = apply(&peer, "--yes", &(pool(&node) + &route));
        assert_eq!(output.matches("warning").count(), expected.len(), "{output}");
        wait_health(&peer, 0, expected);
    }
}

#[test]
fn no_other_host_reaches_the_logins_of_the_manual() {
    let [page, catalog, settings] = [
        "docs/manual/login.md",
        "deploy/debian/catalog.toml",
        "deploy/debian/evenkeel.toml",
    ]
    .map(|file| fs::read_to_string(Path::new(SOURCE).join(file)).unwrap());
    let settings = settings
        .replace("0.0.0.0:80", "127.0.0.1:0")
        .replace("0.0.0.0:443", "127.0.0.1:0");
    let peer = Peer::start_file(&settings, &[API]);
    let blocks = page
        .split("```toml\n# catalog.toml\n")
        .skip(1)
        .map(|rest| rest.split_once("```").unwrap().0);
    let outputs: Vec<String> = blocks
        .map(|block| apply(&peer, "--dry-run", &(catalog.clone() + block)))
        .collect();
    // The catalog of the package has no `[acme]`.
    let is_closed = |output: &String| output.matches("warning").count() == output.matches("no certificate for").count();
    assert!(outputs.len() >= 4 && outputs.iter().all(is_closed), "{outputs:#?}");
}

#[test]
fn health_and_explain_name_a_host_without_a_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let file = cluster_tests::certificates::Authority::new().issue_in_one(folder.path(), &["*.shop.test"]);
    let listener = r"
        [[listener]]
        name = 'https'
        listen = '127.0.0.1:0'
        pool = 'web'
        ";
    let peer = start_without_catalog(&format!(
        "{listener}tls.certificates = {{ certificate_file = {file:?} }}\n"
    ));
    let node = TestNode::start("web");
    let routes = r"
        [[route]]
        name = 'secure'
        when.scheme = 'http'
        then.redirect.to = 'https://{host}{target}'

        [[route]]
        name = 'sites'
        when.host = ['eu.shop.test', 'blog.test']
        then.pool = 'web'
        ";
    let missing = "there is no certificate for blog.test; add the name to a [[certificate]]";
    assert!(apply(&peer, "--yes", &(pool(&node) + routes)).contains(missing));
    wait_health(&peer, 1, &[missing, "This peer has no certificate for blog.test"]);
    for scheme in ["http", "https"] {
        let [blog, shop] = ["Blog.test", "eu.shop.test"].map(|host| peer.explain(&format!("{scheme}://{host}/")));
        assert!(blog.contains(&format!("HTTPS fails, because {missing}")), "{blog}");
        assert!(
            shop.contains("Matching routes") && !shop.contains("certificate"),
            "{shop}"
        );
    }
}

#[test]
fn a_rejected_reload_and_a_restart_that_is_due_are_problems_until_the_file_is_corrected() {
    let (node, taken) = (TestNode::start("web"), TestNode::start("taken"));
    let good = LISTENER.to_owned() + &pool(&node);
    let mut peer = Peer::start_file(&good, &[API]);
    let due = "Changed settings of this peer need a restart: [upstream].";
    let occupied = format!(
        "[[listener]]\nname = 'second'\nlisten = '{}'\npool = 'web'\n",
        taken.address()
    );
    for (sections, code, texts) in [
        ("[upstream]\nidle_connections = 3\n", 0, &[due][..]),
        (
            "[upstream]\nidle_connections = 'few'\n",
            1,
            &[due, "line 9: upstream.idle_connections: "],
        ),
        ("", 0, &[]),
        (&occupied, 1, &[&format!("{}", taken.address())]),
        ("", 0, &[]),
    ] {
        write_settings(peer.process().folder(), &(good.clone() + sections));
        peer.process().signal(Signal::HUP);
        wait_health(&peer, code, texts);
    }
}

#[test]
fn logins_without_users_and_unreadable_secrets_are_problems() {
    let (node, data) = (TestNode::start("web"), tempfile::tempdir().unwrap());
    let settings = format!(
        r"
        [peer]
        data_dir = {:?}
        {LISTENER}
        {}

        [[route]]
        name = 'staff'
        then.login.users = ['eve', 'ops-*']

        [[listener]]
        name = 'exit'
        listen = '127.0.0.1:0'
        protocol = 'proxy'
        pool = 'web'
        users = '*'
        ",
        data.path(),
        pool(&node)
    );
    let peer = Peer::start_file(&settings, &[API]);
    let (route, listener) = ("Nobody can log in at route staff", "Nobody can log in at listener exit");
    assert!(peer.users(&["set", "guest"], PASSWORD).status.success());
    wait_health(&peer, 1, &[route, listener]);
    assert!(peer.users(&["set", "ops-1"], PASSWORD).status.success());
    wait_health(&peer, 1, &[listener]);
    assert!(peer.users(&["set", "crawler", "--proxy"], PASSWORD).status.success());
    wait_health(&peer, 0, &[]);

    let find_file = || {
        let mut files = fs::read_dir(data.path().join("secrets"))
            .ok()?
            .flatten()
            .map(|entry| entry.path());
        files.find(|file| {
            file.to_str()
                .is_some_and(|name| name.contains("user.proxy.") && name.ends_with(".json"))
        })
    };
    wait_until("the saved user", || find_file().is_some());
    drop(peer);
    let file = find_file().unwrap();
    fs::write(&file, "damaged").unwrap();
    let peer = Peer::start_file(&settings, &[API]);
    wait_health(
        &peer,
        1,
        &[
            listener,
            &format!("This peer could not read {} when it started", file.display()),
        ],
    );
    assert!(peer.users(&["set", "crawler", "--proxy"], PASSWORD).status.success());
    wait_health(&peer, 0, &[]);
}

#[test]
fn a_change_that_no_disk_has_is_in_effect_and_fails_its_command() {
    let (node, data) = (TestNode::start("web"), tempfile::tempdir().unwrap());
    let settings = format!(
        r"
        [peer]
        id = 'lb-1'
        data_dir = {:?}
        {LISTENER}
        {}
        ",
        data.path(),
        pool(&node)
    );
    let peer = Peer::start_file(&settings, &[API]);
    assert!(peer.users(&["set", "ada"], PASSWORD).status.success());
    let user = fs::read_dir(data.path().join("secrets"))
        .unwrap()
        .next()
        .expect("the user is saved")
        .unwrap()
        .path();
    // A folder at the path of a temporary file makes the write fail, also for root.
    let obstacles = [user.with_extension("json.new"), data.path().join("clients.json.new")];
    obstacles.iter().for_each(|path| fs::create_dir(path).unwrap());
    for command in [
        ["users", "remove", "ada"],
        ["users", "remove", "ada"],
        ["bans", "add", "203.0.113.7"],
    ] {
        let (code, output) = run(&peer, &command);
        assert!(
            code == Some(1) && output.contains("in effect, but not saved on the disk of lb-1"),
            "{code:?} {output}"
        );
    }
    let counts = |peer: &Peer| {
        ["site-users", "bans"].map(|of| peer.json(&format!("/api/v1/{of}"))["items"].as_array().unwrap().len())
    };
    assert_eq!(counts(&peer), [0, 1]);
    let (code, output) = run(&peer, &["restart"]);
    assert!(code == Some(1) && output.contains("would be lost"), "{code:?} {output}");
    wait_health(&peer, 1, &["cannot save changes of users and certificates"]);
    obstacles.iter().for_each(|path| fs::remove_dir(path).unwrap());
    wait_health(&peer, 0, &[]);
    wait_until("the saved ban", || data.path().join("clients.json").exists());
    drop(peer);
    assert_eq!(counts(&Peer::start_file(&settings, &[API])), [0, 1]);
}

#[test]
fn metrics_count_failed_checks_recoveries_moves_and_shifts() {
    let [first, spare, far] = ["first", "spare", "far"].map(TestNode::start);
    let server = |node: &TestNode| {
        format!(
            r"
            [[server]]
            id = '{}'
            region = 'eu'
            address = '{}'
            ",
            node.name(),
            node.address()
        )
    };
    let settings = format!(
        r"
        {LISTENER}
        {}
        {}

        [[pool]]
        name = 'web'
        failover = {{ driver = 'static' }}
        health = {{ type = 'http', path = '/health', interval = '100ms', rise = 1, fall = 2 }}
        node = [
            {{ id = 'near', address = '{}', region = 'eu', server = 'first' }},
            {{ id = 'far', address = '{}', region = 'us' }},
        ]
        ",
        server(&first),
        server(&spare),
        first.address(),
        far.address()
    );
    let peer = Peer::start_file(&settings, &[API]);
    let metric = |name: &str| {
        let page = peer.get("/metrics").text();
        let value = page
            .lines()
            .find_map(|line| line.strip_prefix(&format!("evenkeel_{name} ")));
        value
            .unwrap_or_else(|| panic!("no {name} in {page}"))
            .parse::<f64>()
            .unwrap()
    };
    let failed = "node_failed_checks_total{pool=\"web\",node=\"far\"}";
    let (moves, shifts) = (
        "plans_total{plan=\"move\",outcome=\"done\"}",
        "shifts_total{cause=\"operator\"}",
    );
    wait_health(&peer, 0, &["spare"]);
    assert_eq!([failed, moves, shifts, "recoveries_total"].map(metric), [0.0; 4]);

    let began = evenkeel::sys::now();
    far.set_behavior("/health", Behavior::status(500));
    wait_until("failed checks", || metric(failed) >= 5.0);
    far.reset_behavior();
    wait_until("the recovery", || metric("recoveries_total") > 0.0);
    let time = metric("recovery_seconds_total");
    assert!(time > 0.0 && time < began.elapsed().as_secs_f64(), "{time}");
    assert!(metric(failed) < metric("node_checks_total{pool=\"web\",node=\"far\"}"));

    for command in [
        &["failover", "move", "near"][..],
        &["failover", "trigger", "--from", "eu"],
    ] {
        let (code, output) = run(&peer, command);
        assert_eq!(code, Some(0), "{output}");
    }
    wait_until("the move and the shift", || metric(moves) > 0.0 && metric(shifts) > 0.0);
    assert_eq!([moves, shifts, "recoveries_total"].map(metric), [1.0; 3]);

    // The failed checks at the old address still count at the new one.
    let failed_before = metric(failed);
    let body = format!(r#"{{"id": "far", "address": "{}", "region": "us"}}"#, first.address());
    let head = "PUT /api/v1/nodes/far HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json";
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let response = RawClient::connect(peer.api()).request(request).unwrap();
    assert_eq!(response.status, 200, "{}", response.text());
    wait_until("the new address", || {
        peer.json("/api/v1/nodes/far")["address"] == first.address().to_string()
    });
    assert!(metric(failed) >= failed_before);
}

#[test]
fn the_debug_log_names_picked_nodes_and_rebalance_names_skipped_pools() {
    let node = TestNode::start("web");
    let other = |name: &str, line: &str, region: &str| {
        let node = format!(
            "{{ id = '{name}-1', address = '{}', region = '{region}' }}",
            node.address()
        );
        format!(
            r"
            [[pool]]
            name = '{name}'
            {line}
            node = [{node}]
            "
        )
    };
    let hashed = "strategy = 'ip_hash'";
    let pools = [
        other("web", "", "eu"),
        other("cache", hashed, "eu"),
        other("elsewhere", hashed, "us"),
    ]
    .concat();
    let peer = Peer::start_file(&format!("[log]\nlevel = 'debug'\n{LISTENER}{pools}"), &[API]);
    assert_eq!(get_once(peer.listener("web"), "/").unwrap().status, 200);
    wait_until("the decision", || {
        peer.log()
            .lines()
            .any(|line| line.contains("Picked a node") && line.contains("web-1"))
    });

    let closed = "Connections closed for rebalancing: 0\n";
    let skipped = "Skipped pool cache: with hashing, its clients would return to the same nodes\n";
    assert_eq!(
        run(&peer, &["rebalance", "eu"]),
        (Some(0), format!("{closed}{skipped}"))
    );
    assert_eq!(
        run(&peer, &["rebalance", "eu", "--pool", "web"]),
        (Some(0), closed.to_owned())
    );
}
