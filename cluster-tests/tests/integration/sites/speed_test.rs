//! The exit code of `evenkeel speed-test run`.

use cluster_tests::node::{Behavior, TestNode};

use super::{run, start_one_peer};

#[test]
fn a_speed_test_whose_file_is_missing_fails_the_command() {
    let node = TestNode::start("app");
    node.set_behavior("*", Behavior::status(410));
    let peer = start_one_peer(&format!(
        r"
        [speed_test]
        networks = ['127.0.0.0/8']

        [[pool]]
        name = 'files'
        node = [{{ id = 'files-1', address = '{}' }}]
        speed_test = {{ every = 'never', download = '/gone.bin' }}
        ",
        node.address()
    ));

    let result = run(&peer, "speed-test run files-1");

    assert!(
        result.out.contains("410") && !result.out.contains("was not tested"),
        "{result:?}"
    );
    assert_eq!(result.status.code(), Some(1));
}
