//! `evenkeel backup` and `restore` at single peers. `packages/three_machines.rs` restores a cluster with certificates.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use cluster_tests::node::TestNode;
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::wait::wait_until;
use tempfile::TempDir;

use super::{PORTS, get, output, run};

/// The header with `ada:correct horse`.
const ADA: &str = "Authorization: Basic YWRhOmNvcnJlY3QgaG9yc2U=\r\n";

/// A peer with a command socket.
struct Machine(Peer, TempDir);

impl Machine {
    fn start(settings: &str) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().to_string_lossy();
        let settings = format!("peer.data_dir = '{path}/data'\n{settings}");
        let peer = Peer::start_file(&settings, &[("RUNTIME_DIRECTORY", &path)]);
        peer.wait_for_first_commit();
        Self(peer, folder)
    }

    fn sudo(&self, line: &str) -> CommandOutput {
        let socket = format!("unix:{}", self.1.path().join("commands.sock").display());
        evenkeel(&Vec::from_iter(line.split(' ')), &[("EVENKEEL_API", &socket)])
    }

    fn status(&self, fields: &str) -> u16 {
        get(self.0.listener("web"), "wiki.test", fields).status
    }
}

#[test]
fn a_backup_is_restored_whole_or_not_at_all_and_names_the_users_that_it_brings_back() {
    let node = TestNode::start("wiki");
    let site = format!(
        r"
        [[site]]
        host = 'wiki.test'
        nodes = ['{}']
        https = true
        login.users = '*'
        ",
        node.address()
    );
    let (old, new) = (
        Machine::start(&format!("{PORTS}{site}")),
        Machine::start(&format!("catalog.follow_file = false\n{PORTS}")),
    );
    assert!(old.0.users(&["set", "ada"], "correct horse").status.success());
    output(&old.0, "bans add 203.0.113.0/24");
    let file = old.1.path().join("backup").display().to_string();
    assert!(
        run(&old.0, &format!("backup {file}"))
            .err
            .contains("only at the command socket")
    );
    let piped = old.sudo("backup - --json");
    assert!(
        piped.out.starts_with("evenkeel-backup-") && piped.out.lines().count() == 2,
        "{}",
        piped.err
    );
    for field in [
        r#""file":"-","#,
        r#""users":1,"#,
        r#""certificates":0,"#,
        r#""bans":1,"#,
    ] {
        assert!(piped.err.starts_with('{') && piped.err.contains(field), "{}", piped.err);
    }
    let saved = old.sudo(&format!("backup {file}")).out;
    for expected in ["1 user, 0 certificates and 1 ban", "private keys", "/evenkeel.toml\n"] {
        assert!(saved.contains(expected), "{saved}");
    }
    assert!(old.sudo(&format!("backup {file}")).err.contains("--force"));
    assert!(old.sudo(&format!("backup {file} --force")).status.success());
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    assert!(
        new.sudo(&format!("backup {file} --force"))
            .err
            .contains("The catalog is empty")
    );
    assert!(new.sudo("backup -").err.contains("The catalog is empty"));
    let following = Machine::start(PORTS);
    following.0.wait_for_first_commit();
    assert!(following.sudo(&format!("restore {file}")).status.success());
    assert_eq!(following.status(ADA), 200);

    let text = fs::read_to_string(&file).unwrap();
    for damaged in [&text[..text.len() - 9], &text.replace("wiki.test", "wika.test"), ""] {
        fs::write(format!("{file}.bad"), damaged).unwrap();
        assert!(
            new.sudo(&format!("restore {file}.bad --yes"))
                .err
                .contains("Nothing was changed")
        );
    }
    assert_eq!(
        (new.status(ADA), new.0.json("/api/v1/site-users")["items"].to_string()),
        (404, "[]".to_owned())
    );
    let restored = new.sudo(&format!("restore {file}"));
    assert!(
        restored.out.contains("+ users: ada\n+ bans: 1\n"),
        "{}{}",
        restored.out,
        restored.err
    );
    assert_eq!(
        [ADA, "", "X-Forwarded-For: 203.0.113.7\r\n"].map(|fields| new.status(fields)),
        [200, 401, 403]
    );
    assert!(new.sudo(&format!("restore {file}")).out.contains("No changes"));

    output(&new.0, "users remove ada");
    let asked = new.sudo(&format!("restore {file}"));
    assert!(
        asked.out.contains("removed, and can log in again: ada") && asked.err.contains("--yes"),
        "{}",
        asked.out
    );
    assert_eq!(new.status(ADA), 401);
    assert!(new.sudo(&format!("restore {file} --yes")).status.success());
    assert_eq!(new.status(ADA), 200);

    let witness = Machine::start(
        r"
        catalog.follow_file = false

        [api]
        listen = '127.0.0.1:0'
        ",
    );
    for line in [format!("backup {file}.new"), format!("restore {file}")] {
        assert!(
            witness.sudo(&line).err.contains("keeps no users and certificates"),
            "{line}"
        );
    }
}

#[test]
fn a_restored_cluster_sends_requests_where_the_saved_one_did() {
    let [left, spare, drained] = ["left", "spare", "drained"].map(TestNode::start);
    let (left_at, spare_at, drained_at) = (left.address(), spare.address(), drained.address());
    let catalog = format!(
        r"
        [[server]]
        id = 'host-a'
        region = 'eu'
        address = '{left_at}'

        [[server]]
        id = 'host-b'
        region = 'eu'
        address = '{spare_at}'

        [[pool]]
        name = 'app'
        failover = {{ driver = 'static' }}
        node = [
          {{ id = 'app-1', address = '{left_at}', region = 'eu', server = 'host-a' }},
          {{ id = 'app-2', address = '{drained_at}', region = 'eu' }},
        ]

        [[route]]
        name = 'all'
        then.pool = 'app'
        "
    );
    let old = Machine::start(&format!("{PORTS}{catalog}"));
    let assert_only_spare_responds = |machine: &Machine| {
        for _ in 0..12 {
            assert_eq!(get(machine.0.listener("web"), "app.test", "").text(), "spare\n");
        }
    };
    output(&old.0, "failover move app-1 --to host-b");
    output(&old.0, "drain app-2");
    wait_until("the move", || {
        old.0.json("/api/v1/nodes/app-1")["address"] == spare_at.to_string()
    });
    let file = old.1.path().join("backup").display().to_string();
    assert!(old.sudo(&format!("backup {file}")).status.success());

    // The second machine has the catalog already, from its saved settings.
    for settings in [String::new(), catalog] {
        let new = Machine::start(&format!("catalog.follow_file = false\n{PORTS}{settings}"));
        let CommandOutput { out, err, .. } = new.sudo(&format!("restore {file} --yes"));
        let expected = format!("+ move of node app-1 to {spare_at}\n+ drain of node app-2\n");
        assert!(out.contains(&expected) && !err.contains("warning"), "{out}{err}");
        assert_only_spare_responds(&new);
        assert!(new.sudo(&format!("restore {file}")).out.contains("No changes"));
    }

    output(&old.0, "undrain app-2");
    assert!(old.sudo(&format!("restore {file}")).out.contains("No changes"));
}

#[test]
fn a_restored_limit_counts_where_it_did() {
    // A settings file leaves a limit with such a burst without `count`, as version 0.3 has stored all.
    let limits = [
        ("stored", "rate = '40/s', burst = 2"),
        ("new", "rate = '9/m'"),
        ("own", "rate = '9/m', count = 'peer'"),
    ];
    let routes = limits.map(|(name, keys)| {
        format!(
            "[[route]]\nname = '{name}'\nwhen.path = '/{name}'\nthen.refuse = 404\nthen.rate_limit = {{ {keys} }}\n"
        )
    });
    let old = Machine::start(&format!("{PORTS}{}", routes.concat()));
    let new = Machine::start(&format!("catalog.follow_file = false\n{PORTS}"));
    let counts_at = |machine: &Machine| {
        limits.map(|(name, _)| {
            let route = machine.0.json(&format!("/api/v1/routes/{name}"));
            route["then"]["rate_limit"]["count"]
                .as_str()
                .unwrap_or("none")
                .to_owned()
        })
    };
    assert_eq!(counts_at(&old), ["none", "cluster", "peer"]);

    let file = old.1.path().join("backup").display().to_string();
    assert!(old.sudo(&format!("backup {file}")).status.success());
    let restored = new.sudo(&format!("restore {file} --yes"));
    assert!(restored.status.success(), "{restored:?}");
    assert_eq!(counts_at(&new), ["peer", "cluster", "peer"]);

    for machine in [&old, &new] {
        let again = machine.sudo(&format!("restore {file} --yes"));
        assert!(again.out.contains("No changes"), "{again:?}");
    }
}
