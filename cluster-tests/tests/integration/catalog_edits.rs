//! `evenkeel edit`, and what `apply` and `catalog` do with the text of the catalog. The editors are shell scripts.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use cluster_tests::api::{Api, Request};
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::process::{Process, Spawn};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use cluster_tests::{binary, ports};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

const SETTINGS: &str = "[api]\nlisten = '127.0.0.1:0'\n[[listener]]\nname = 'web'\nlisten = '127.0.0.1:0'\n\
    [catalog]\nfollow_file = false\n";
const SITES: &str = "\
# The shop
[[site]]
host = 'shop.test'
redirect = 'http://red.test/'  # until May

# The wiki
[[site]]
host = 'wiki.test'
redirect = 'http://green.test/'
";

/// A person who runs commands at one peer.
struct Colleague {
    variables: Vec<(&'static str, String)>,
    /// Holds the files and the drafts.
    folder: TempDir,
}

impl Colleague {
    fn new(name: &str, api: String) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let variables = vec![
            ("EVENKEEL_API", api),
            ("LOGNAME", name.to_owned()),
            ("TMPDIR", folder.path().display().to_string()),
            ("PATH", "/usr/bin:/bin".to_owned()),
        ];
        Self { variables, folder }
    }

    fn at(peer: &Peer, name: &str) -> Self {
        Self::new(name, peer.api().to_string())
    }

    fn with_sudo(runtime: &TempDir, name: &str) -> Self {
        let mut colleague = Self::new("root", format!("unix:{}/commands.sock", runtime.path().display()));
        colleague.variables.push(("SUDO_USER", name.to_owned()));
        colleague
    }

    /// Runs a command whose words have no spaces, and asserts its exit code.
    #[track_caller]
    fn run(&self, line: &str, code: i32) -> CommandOutput {
        self.run_with_editor(line, "true", code)
    }

    #[track_caller]
    fn run_with_editor(&self, line: &str, editor: &str, code: i32) -> CommandOutput {
        let mut variables = vec![("EDITOR", editor)];
        variables.extend(self.variables.iter().map(|(name, value)| (*name, value.as_str())));
        let output = evenkeel(&Vec::from_iter(line.split(' ')), &variables);
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        output
    }

    /// Runs a command with a file that has this text, and returns its output.
    #[track_caller]
    fn run_with_file(&self, line: &str, text: &str, code: i32) -> String {
        let file = self.write("catalog.toml", text);
        self.run(&format!("{line} {file}"), code).out
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.folder.path().join(name);
        fs::write(&path, text).expect("the folder is writable");
        path.display().to_string()
    }

    /// Starts an edit whose editor saves a change, and stays open until [`Self::close_editor`].
    fn open_editor(&self, substitution: &str) -> Process {
        let script = format!("sed -i {substitution} \"$1\"; echo Editing; while [ -e \"$0\" ]; do sleep 0.02; done\n");
        let editor = format!("sh {}", self.write("editor", &script));

        let mut spawn = Spawn::new("edit", &binary::evenkeel(), Signal::KILL)
            .args(["edit", "--yes"])
            .env("VISUAL", editor);
        for (name, value) in &self.variables {
            spawn = spawn.env(name, value);
        }
        let mut edit = spawn.start(tempfile::tempdir().expect("a temporary folder"));
        edit.wait_log("the editor", WAIT_TIMEOUT, |log| log.find("Editing"));
        edit
    }

    fn close_editor(&self) {
        fs::remove_file(self.folder.path().join("editor")).expect("the editor is open");
    }

    #[track_caller]
    fn stored_text(&self) -> String {
        self.run("catalog show --source", 0).out
    }
}

/// Starts a peer, and lets Ada apply [`SITES`].
fn start_with_sites() -> (Peer, Colleague) {
    let peer = Peer::start_file(SETTINGS, &[]);
    peer.wait_for_first_commit();
    let ada = Colleague::at(&peer, "ada");
    ada.run_with_file("apply --yes", SITES, 0);
    (peer, ada)
}

#[track_caller]
fn wait_for_revision(peers: &[Peer], revision: u64) {
    wait_until("the revision at all peers", || {
        peers
            .iter()
            .all(|peer| peer.json("/api/v1/catalog")["revision"] == revision)
    });
}

/// Returns the path of the draft that an edit has named.
#[track_caller]
fn draft_in(output: &str) -> &str {
    let found = output
        .lines()
        .find_map(|line| line.split_once("evenkeel edit --resume "));
    let arguments = found.expect("the output names the draft").1;
    arguments.split_once(" --api ").expect("the command names the API").0
}

#[test]
fn edits_at_two_peers_keep_each_other_and_a_weight_and_outlive_the_first_peer() {
    let node = TestNode::start("app");
    let program = binary::evenkeel();
    let loopback = Loopback::new(3);
    let mut peers = loopback.start(&[program.as_path(); 3], SETTINGS);
    wait_for_revision(&peers, 1);
    wait_until("the versions of all peers", || {
        peers
            .iter()
            .all(|peer| peer.json("/api/v1/catalog/source")["can_store"] == true)
    });

    let address = node.address().to_string();
    let text = format!("{SITES}\n[[pool]]\nname = 'app'\nnode = [{{ id = 'app-1', address = '{address}' }}]\n");
    Colleague::at(&peers[0], "cy").run_with_file("apply --yes", &text, 0);
    wait_for_revision(&peers, 2);

    let ada = Colleague::at(&peers[1], "ada");
    let bob = Colleague::at(&peers[2], "bob");
    let edits = [
        ada.open_editor("s/red.test/pink.test/"),
        bob.open_editor("s/green.test/lime.test/"),
    ];
    let api = Api {
        address: peers[0].api(),
        namespace: None,
    };
    let weight = Request::write("PUT", "/api/v1/nodes/app-1", json!({ "address": address, "weight": 7 }));
    assert_eq!(api.request(&weight, WAIT_TIMEOUT).unwrap().status, 200);

    ada.close_editor();
    bob.close_editor();
    for mut edit in edits {
        assert!(edit.wait(WAIT_TIMEOUT).success(), "{}", edit.log());
        assert!(!fs::exists(draft_in(&edit.log())).unwrap());
    }
    wait_for_revision(&peers, 5);
    peers[0].process().kill();

    let desired = &peers[1].json("/api/v1/catalog")["desired"];
    let routes = desired["route"].to_string();
    assert!(routes.contains("pink.test") && routes.contains("lime.test"), "{routes}");
    assert_eq!(desired["pool"][0]["node"][0]["weight"], 7);

    let expected = text.replace("red.test", "pink.test").replace("green.test", "lime.test");
    let shown = ada.run("catalog show --source", 1);
    assert_eq!(shown.out, expected);
    assert!(shown.err.contains("weight"), "{shown:?}");
    assert_eq!(ada.run("catalog show --source --revision 2", 0).out, text);

    let opened = bob.run_with_editor("edit", "cat", 0);
    assert!(
        opened.err.contains(&expected) && opened.err.contains("weight"),
        "{opened:?}"
    );
}

#[test]
fn a_conflict_names_both_authors_and_loses_nothing() {
    let (peer, ada) = start_with_sites();
    let bob = Colleague::at(&peer, "bob");

    let mut edit = bob.open_editor("s/red.test/blue.test/");
    ada.run_with_editor(
        "edit --yes",
        "sed -i 's/red.test/pink.test/; s/green.test/lime.test/'",
        0,
    );
    bob.close_editor();
    assert_eq!(edit.wait(WAIT_TIMEOUT).code(), Some(1), "{}", edit.log());

    let log = edit.log();
    let conflict = log.split_once("conflict: ").unwrap().1;
    for part in ["ada", "bob", "pink.test", "blue.test", "--overwrite"] {
        assert!(conflict.contains(part), "{part}: {log}");
    }
    let with_lime = SITES.replace("green.test", "lime.test");
    assert_eq!(ada.stored_text(), with_lime.replace("red.test", "pink.test"));

    bob.run(&format!("edit --yes --overwrite --resume {}", draft_in(&log)), 0);
    assert_eq!(ada.stored_text(), with_lime.replace("red.test", "blue.test"));
}

#[test]
fn an_error_reopens_the_editor_at_the_right_line() {
    let (_peer, ada) = start_with_sites();

    let failed = ada.run_with_editor("edit --yes", "sed -i 's/^# The wiki/max_bdy = 5/'", 64);
    let draft = fs::read_to_string(draft_in(&failed.err)).unwrap();
    let line = 1 + draft.lines().position(|line| line == "max_bdy = 5").unwrap();
    for text in [&draft, &failed.err] {
        assert!(text.contains(&format!("line {line}:")), "line {line}: {text}");
    }
    assert_eq!(ada.stored_text(), SITES);

    // The first call makes a mistake. The second one corrects it, and saves the line ends of Windows.
    let script = r#"
        if grep -q '^# evenkeel>' "$1"; then sed -i 's/^\[\[oops/# Our wiki/; s/$/\r/' "$1"
        else sed -i 's/^# The wiki/[[oops/' "$1"; fi
    "#;
    ada.run_with_editor("edit --yes", &format!("sh {}", ada.write("editor", script)), 0);
    assert_eq!(ada.stored_text(), SITES.replace("The wiki", "Our wiki"));
}

#[test]
fn a_draft_stays_until_it_is_applied() {
    let (mut peer, ada) = start_with_sites();
    let expected = SITES.replace("red.test", "pink.test");
    assert!(
        ada.run_with_editor("edit --yes", "truncate -s 0", 1)
            .err
            .contains("Canceled")
    );

    let mut killed = ada.open_editor("s/red.test/pink.test/");
    killed.kill();
    ada.close_editor();
    let log = killed.log();
    let draft = draft_in(&log);
    assert_eq!(fs::metadata(draft).unwrap().permissions().mode() & 0o777, 0o600);

    for (command, editor, code) in [
        ("edit --yes", "false", 1),
        ("edit", "true", 1),
        ("edit --dry-run", "true", 0),
    ] {
        let output = ada.run_with_editor(&format!("{command} --resume {draft}"), editor, code);
        assert!(output.err.contains("The draft is kept"), "{output:?}");
    }
    assert_eq!(ada.stored_text(), SITES);

    let applied = ada.run_with_editor(&format!("edit --yes --json --resume {draft}"), "cat", 0);
    assert_eq!(
        serde_json::from_str::<Value>(&applied.out).unwrap()["written"]["revision"],
        3
    );
    assert_eq!(ada.stored_text(), expected);

    // Ctrl-C belongs to the editor, so this edit gets as far as the lost connection.
    let mut edit = ada.open_editor("s/May/June/");
    edit.signal(Signal::INT);
    peer.process().kill();
    ada.close_editor();
    assert_eq!(edit.wait(WAIT_TIMEOUT).code(), Some(1), "{}", edit.log());
    assert_eq!(
        fs::read_to_string(draft_in(&edit.log())).unwrap(),
        expected.replace("May", "June")
    );
}

#[test]
fn apply_and_the_history_name_the_user_behind_sudo() {
    let runtime = tempfile::tempdir().unwrap();
    let settings = format!("{SETTINGS}[api.without_users]\nrole = 'viewer'\n");
    let peer = Peer::start_file(&settings, &[("RUNTIME_DIRECTORY", runtime.path().to_str().unwrap())]);
    peer.wait_for_first_commit();
    let [ada, bob] = ["ada", "bob"].map(|name| Colleague::with_sudo(&runtime, name));

    bob.run_with_file("apply --yes", SITES, 0);
    let with_blog = format!("{SITES}\n# For the press\n[[site]]\nhost = 'blog.test'\nredirect = 'http://blue.test/'\n");
    ada.run_with_file("apply --yes", &with_blog, 0);

    let applied = bob.run_with_file("apply --yes", SITES, 0);
    let warning = applied
        .lines()
        .find(|line| line.starts_with("warning: "))
        .unwrap_or_default();
    assert!(warning.contains("ada") && warning.contains("blog.test"), "{applied}");
    assert!(applied.ends_with("Saved as catalog revision 4\n"), "{applied}");
    assert!(bob.run("catalog history 3", 0).out.contains("\n+# For the press\n"));

    let rollback = ada.run("catalog rollback 3 --dry-run", 0).out;
    assert!(
        rollback.contains("This undoes the work of bob (as root) in revision 4"),
        "{rollback}"
    );
    assert!(!bob.run("catalog rollback 2 --dry-run", 0).out.contains("This undoes"));

    let viewer = Colleague::at(&peer, "eve");
    let change = viewer.run("catalog history 3", 0).out;
    assert!(
        change.contains("ada (as root)") && !change.contains("the press"),
        "{change}"
    );
    assert_eq!(viewer.run("catalog show --source", 1).out, "");

    let unchanged = viewer.run_with_file("apply", &SITES.replace("May", "June"), 0);
    assert!(
        unchanged.contains("warning: ") && unchanged.contains("No changes"),
        "{unchanged}"
    );
    assert_eq!(bob.stored_text(), SITES);
}

#[test]
fn a_comment_is_stored_without_a_question_and_is_no_difference_for_scripts() {
    let (peer, ada) = start_with_sites();
    let commented = SITES.replace("May", "June");

    ada.run_with_file("catalog diff --exit-code", &commented, 0);
    ada.run_with_file("catalog diff --exit-code", &SITES.replace("red.test", "pink.test"), 2);
    ada.run_with_file("catalog diff --exit-code", "[[site", 64);

    for (command, is_stored) in [
        ("apply --json --dry-run", false),
        ("apply --json", true),
        ("apply --json", false),
    ] {
        let result: Value = serde_json::from_str(&ada.run_with_file(command, &commented, 0)).unwrap();
        assert_eq!(result["changed"], false);
        assert_eq!(result["undoes"], json!([]));
        assert_eq!(result["source_changed"], is_stored, "{command}: {result}");
    }
    assert_eq!(ada.stored_text(), commented);
    assert_eq!(peer.json("/api/v1/catalog")["revision"], 3);
}

#[test]
fn the_long_form_replaces_no_site_of_the_text_without_a_warning() {
    let (peer, ada) = start_with_sites();
    let long_form = ada.run("catalog show --toml", 0).out;

    for command in ["apply --dry-run", "apply", "apply --yes"] {
        let output = ada.run_with_file(command, &long_form, 0);
        assert!(
            output.contains("The stored text stays") && output.contains("2 sites"),
            "{output}"
        );
    }
    assert_eq!(ada.stored_text(), SITES);
    assert_eq!(peer.json("/api/v1/catalog")["revision"], 2);

    let changed = long_form.replace("red.test", "pink.test");
    let output = ada.run_with_file("apply --yes", &changed, 0);
    assert!(output.contains("The stored text loses [[site]]"), "{output}");
    assert_eq!(ada.stored_text(), changed);
}

#[test]
fn dry_runs_show_changes_of_only_the_text() {
    let (_peer, ada) = start_with_sites();
    let commented = SITES.replace("May", "June");
    let notice = "would store the text";
    assert!(!ada.run_with_file("apply --dry-run", SITES, 0).contains(notice));
    assert!(ada.run_with_file("apply --dry-run", &commented, 0).contains(notice));
    ada.run_with_file("apply", &commented, 0);

    let rollback = ada.run("catalog rollback 2 --dry-run", 0).out;
    assert!(
        rollback.contains("\n+redirect = 'http://red.test/'  # until May\n"),
        "{rollback}"
    );
    let to_first = ada.run("catalog rollback 1 --dry-run", 0).out;
    assert!(to_first.contains("removes the stored text"), "{to_first}");
    assert_eq!(ada.stored_text(), commented);
}

#[test]
fn every_peer_warns_of_one_that_follows_its_file() {
    let loopback = Loopback::new(2).with_seeds(1);
    let following = SETTINGS.replace("false", "true") + "\n" + SITES;
    let peers = [(0, following.as_str()), (1, SETTINGS)]
        .map(|(index, sections)| Peer::await_ready_of(loopback.spawn(index, &binary::evenkeel(), sections)));
    wait_until("the text and the other peer", || {
        let text = peers[1].json("/api/v1/catalog/source");
        text["source"] == SITES && text["following_peer"] == "p1"
    });

    let ada = Colleague::at(&peers[1], "ada");
    let warning = "Peer p1 has `catalog.follow_file`";
    for command in ["edit --dry-run", "edit --yes"] {
        let output = ada.run_with_editor(command, "sed -i s/red.test/pink.test/", 0);
        assert_eq!(output.out.matches(warning).count(), 1, "{output:?}");
        assert!(output.err.contains(warning), "{output:?}");
    }
    assert!(ada.run_with_file("apply --yes", SITES, 0).contains(warning));
}

#[test]
fn a_file_whose_text_is_too_large_is_applied_without_it() {
    let (_peer, ada) = start_with_sites();
    let text = SITES
        .replace("red.test", "pink.test")
        .replace("May", &"a".repeat(1 << 20));

    let applied = ada.run_with_file("apply --yes", &text, 0);
    assert_eq!(applied.matches("is not stored").count(), 1, "{applied}");

    let long_form = ada.stored_text();
    assert!(
        long_form.contains("pink.test") && !long_form.contains("# The shop"),
        "{long_form}"
    );
}

#[test]
fn apply_and_edit_warn_only_of_new_nodes_that_do_not_answer() {
    let (_peer, ada) = start_with_sites();
    let node = TestNode::start("app");
    let running = node.address();
    let silent = ports::free();
    let text = format!(
        "[[pool]]\nname = 'app'\nnode = [{{ id = 'a', address = '{running}' }}, {{ id = 'b', address = '{silent}' }}]\n"
    );

    let applied = ada.run_with_file("apply --yes", &text, 0);
    let editor = format!("sed -i s/{running}/{}/", ports::free());
    let edited = ada.run_with_editor("edit --yes", &editor, 0).out;

    for (output, id) in [(applied, "b"), (edited, "a")] {
        assert!(
            output.contains(&format!("warning: new node {id:?} does not answer")),
            "{output}"
        );
        assert_eq!(output.matches("new node").count(), 1, "{output}");
    }
}

#[test]
fn apply_names_the_authors_of_the_comments_that_it_removes() {
    let (peer, ada) = start_with_sites();
    Colleague::at(&peer, "bob").run_with_editor("edit --yes", "sed -i '/^# The wiki/a # Ask Bob'", 0);
    let history = peer.json("/api/v1/catalog/history");
    let [by, at] = ["by", "at"].map(|key| history["items"][0][key].as_str().unwrap());
    let warning = format!("This removes 1 comment of the stored text: 1 by {by} in revision 3 ({at}).");

    let result: Value = serde_json::from_str(&ada.run_with_file("apply --dry-run --json", SITES, 0)).unwrap();
    assert_eq!(result["undoes"], json!([warning]));
    let applied = ada.run_with_file("apply --yes", &SITES.replace("red.test", "pink.test"), 0);
    assert!(applied.contains(&warning), "{applied}");
}
