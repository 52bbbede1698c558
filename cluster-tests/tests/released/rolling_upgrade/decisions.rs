//! Sections that need a decision of the operator. They are served and named by `health`, and block no other work.

use cluster_tests::node::TestNode;
use serde_json::json;
use tempfile::TempDir;

use super::cluster::FOLLOWER;
use super::{Case, Cluster, Machine};

const UNSAFE_SECTIONS: &str = "
    [[site]]
    host = 'staging.test'
    pool = 'shop'

    [[route]]
    name = 'crm'
    when.host = 'crm.test'
    then = { login.jwt = 'corp', answer.body = 'crm' }

    [[server]]
    id = 'spare'
    region = 'default'
    address = '127.0.0.3:9'

    [[pool]]
    name = 'store'
    health.type = 'none'
    failover.driver = 'static'
    node = [{ id = 'store-1', address = '127.0.0.1:9' }]

    [[pool]]
    name = 'payroll'
    health.type = 'none'
    failover.driver = 'static'
    node = [{ id = 'payroll-1', address = '127.0.0.2:9' }]
    ";

/// The code of each problem, and a word in its message.
const PROBLEMS: [(&str, &str); 3] = [
    ("second_way", "staging.test"),
    ("login_for_everybody", "crm"),
    ("unclear_spare", "payroll"),
];

pub(super) struct Decisions {
    nodes: [TestNode; 2],
    folder: TempDir,
}

impl Decisions {
    pub(super) fn start() -> Self {
        Self {
            nodes: ["shop-1", "shop-2"].map(TestNode::start),
            folder: tempfile::tempdir().expect("a temporary folder"),
        }
    }

    fn backup(&self) -> String {
        self.folder.path().join("backup").display().to_string()
    }
}

#[track_caller]
fn wait_for_problems(cluster: &Cluster, is_expected: bool) {
    for (code, word) in PROBLEMS {
        cluster.wait_for_problem(code, word, is_expected);
    }
}

impl Case for Decisions {
    fn settings(&self, _: &Machine) -> String {
        "[[jwt]]\nname = 'corp'\nkeys_url = 'http://127.0.0.1:9/keys'\nissuer = 'corp'\naudience = 'crm'\n".to_owned()
    }

    fn catalog(&self, _: &[Machine]) -> String {
        let [first, second] = self.nodes.each_ref().map(TestNode::address);
        format!(
            "
            [[pool]]
            name = 'shop'
            node = [{{ id = 'shop-1', address = '{first}' }}, {{ id = 'shop-2', address = '{second}' }}]

            [[site]]
            host = 'shop.test'
            pool = 'shop'
            path = [{{ path = '/admin', clients = '192.0.2.0/24' }}]
            {UNSAFE_SECTIONS}
            "
        )
    }

    fn prepare(&self, cluster: &Cluster) {
        cluster.run(&["backup", &self.backup()]);
    }

    fn send_permitted(&self, machine: &Machine) -> Result<(), String> {
        machine.get("shop.test/cart", "", 200)?;
        machine.get("staging.test/admin", "", 200).map(drop)
    }

    fn expect_afterwards(&self, cluster: &mut Cluster) {
        wait_for_problems(cluster, true);
        cluster.run(&["drain", "shop-2"]);
        assert_eq!(cluster.post("/api/v1/regions", json!({ "name": "mars" })), 201);
        let another_way = json!({ "name": "beta", "when": { "host": "beta.test" }, "then": { "pool": "shop" } });
        assert_eq!(cluster.post("/api/v1/routes", another_way), 422);

        let safe = cluster.catalog.replace(UNSAFE_SECTIONS, "");
        for way_back in [
            &["catalog", "rollback", "1", "--yes"][..],
            &["restore", &self.backup(), "--yes"],
        ] {
            cluster.apply(&safe);
            wait_for_problems(cluster, false);
            cluster.run(way_back);
            wait_for_problems(cluster, true);
        }

        cluster.restart_with_current_source(FOLLOWER);
        wait_for_problems(cluster, true);
        self.send_permitted(&cluster.machines[FOLLOWER])
            .expect("the sites are served");
    }
}
