//! A followed settings file with a limit, and a later `apply`, which a start of the release would undo.

use std::fs;

use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::process::Spawn;
use cluster_tests::released_program::latest_released_program;
use cluster_tests::settings::Settings;
use cluster_tests::wait::wait_until;
use cluster_tests::{binary, ports};
use rustix::process::Signal;
use serde_json::Value;

use super::cluster::FOLLOWER;
use super::{Case, Cluster, Machine};

const IN_FILE: &str = "
    [[route]]
    name = 'vote'
    when.host = 'vote.test'
    then = { answer.body = 'thanks', rate_limit = { rate = '1/h', burst = 2 } }
    ";
const APPLIED_LATER: &str = "
    [[route]]
    name = 'later'
    when.host = 'later.test'
    then = { answer.body = 'later', rate_limit.rate = '100000/s' }
    ";

pub(super) struct FollowedFile;

fn count_of(peer: &Peer, route: &str) -> Value {
    let limit = &peer.json(&format!("/api/v1/routes/{route}"))["then"]["rate_limit"];
    assert!(limit.is_object(), "{route} has a limit");
    limit["count"].clone()
}

impl Case for FollowedFile {
    fn catalog(&self, _: &[Machine]) -> String {
        IN_FILE.to_owned()
    }

    fn prepare(&self, cluster: &Cluster) {
        // It ends when the peer has applied its file, which would otherwise undo the change.
        cluster.run(&["reload"]);
        cluster.apply(&format!("{}{APPLIED_LATER}", cluster.catalog));
    }

    fn send_permitted(&self, machine: &Machine) -> Result<(), String> {
        machine.get("later.test/", "", 200).map(drop)
    }

    fn expect_afterwards(&self, cluster: &mut Cluster) {
        cluster.run(&["reload"]);
        let counts = |cluster: &Cluster| ["vote", "later"].map(|route| count_of(&cluster.peers[FOLLOWER], route));
        assert_eq!(counts(cluster), [Value::Null, Value::Null]);
        for machine in &cluster.machines {
            for status in [200, 200, 429] {
                machine
                    .get("vote.test/", "", status)
                    .expect("each peer counts for itself");
            }
        }

        let difference = cluster.apply(&format!("{}{APPLIED_LATER}", cluster.catalog));
        let changes = difference.matches("then.rate_limit.count: \"cluster\"");
        assert_eq!(changes.count(), 2, "{difference}");
        cluster.run(&["reload"]);
        assert_eq!(counts(cluster), ["cluster", "cluster"]);
    }
}

#[test]
#[ignore = "soak: builds the release"]
fn soak_a_single_peer_keeps_a_limit_of_its_file_until_the_file_names_a_count() {
    let folder = tempfile::tempdir().unwrap();
    let settings = Settings::one("web", "http", [ports::free()]).with_data_folder(folder.path());
    let file = folder.path().join("evenkeel.toml");
    let write = |catalog: &str| fs::write(&file, settings.evenkeel_toml() + catalog).unwrap();
    let start = |program| {
        let spawn = Spawn::new("evenkeel", program, Signal::KILL);
        let spawn = spawn.args(["run", "--config"]).arg(&file);
        Peer::await_ready_of(spawn.start(tempfile::tempdir().unwrap()))
    };
    let reload = |peer: &Peer| {
        let output = evenkeel(&["reload", "--api", &peer.api().to_string()], &[]);
        assert!(output.status.success(), "{output:?}");
    };
    let (old, new) = (latest_released_program(), binary::evenkeel());

    write(IN_FILE);
    let mut peer = start(&old);
    peer.wait_for_first_commit();
    peer.process().terminate();

    let peer = start(&new);
    reload(&peer);
    assert_eq!(count_of(&peer, "vote"), Value::Null);
    assert_eq!(peer.json("/api/v1/catalog")["file"]["differs"], false);

    write(&format!("{IN_FILE}{APPLIED_LATER}"));
    reload(&peer);
    assert_eq!(count_of(&peer, "vote"), Value::Null);
    assert_eq!(count_of(&peer, "later"), "cluster");

    write(&IN_FILE.replace("burst = 2", "burst = 2, count = 'cluster'"));
    wait_until("the written count", || count_of(&peer, "vote") == "cluster");
}
