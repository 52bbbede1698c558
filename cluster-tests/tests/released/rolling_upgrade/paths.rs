//! Protected paths that the release serves by another spelling, a rewrite or a header.

use cluster_tests::node::{Behavior, SeenRequest, TestNode, Then};

use super::{Case, Cluster, Machine};

const WAYS_AROUND: [&str; 3] = ["wiki.test/Admin", "wiki.test/metrics/", "wiki.test/v1/admin"];
const FORGED: &str = "SCRIPT_NAME: /public\r\nX-Team: root\r\n";

pub(super) struct Paths {
    wiki: TestNode,
    mail: TestNode,
    auth: TestNode,
}

impl Paths {
    pub(super) fn start() -> Self {
        let [wiki, mail, auth] = ["wiki", "mail", "auth"].map(TestNode::start);
        let permission = "HTTP/1.1 200 OK\r\nX-Team: sales\r\nContent-Length: 0\r\n\r\n";
        auth.set_behavior("/allow", Behavior::raw(permission, Then::Keep));
        Self { wiki, mail, auth }
    }

    /// Returns what the node gets of a request with forged headers. Nobody else may send requests meanwhile.
    fn forge(&self, machine: &Machine, path: &str) -> SeenRequest {
        machine.get(&format!("mail.test{path}"), FORGED, 200).expect("a page");
        self.mail.seen().requests.pop_back().expect("a request")
    }
}

impl Case for Paths {
    fn catalog(&self, _: &[Machine]) -> String {
        let [wiki, mail, auth] = [&self.wiki, &self.mail, &self.auth].map(TestNode::address);
        format!(
            "
            [[site]]
            host = 'wiki.test'
            nodes = ['{wiki}']
            path = [
                {{ path = '/admin', clients = '192.0.2.0/24' }},
                {{ path = '/v1', rewrite = {{ prefix = '/v1/', to = '/' }} }},
            ]

            [[route]]
            name = 'metrics'
            when = {{ host = 'wiki.test', path = '/metrics' }}
            then.refuse = 403

            [[pool]]
            name = 'auth'
            nodes = ['{auth}']

            [[site]]
            host = 'mail.test'
            nodes = ['{mail}']
            check = {{ pool = 'auth', path = '/allow', copy = ['x-team'] }}
            path = [{{ path = '/public', check = false }}]
            "
        )
    }

    fn prepare(&self, cluster: &Cluster) {
        let machine = &cluster.machines[0];
        for url in WAYS_AROUND {
            machine.get(url, "", 200).expect("the release has the fault");
        }
        assert_eq!(self.forge(machine, "/public").field("x-team"), Some("root"));
    }

    fn send_permitted(&self, machine: &Machine) -> Result<(), String> {
        machine.get("wiki.test/Admin", "X-Forwarded-For: 192.0.2.7\r\n", 200)?;
        machine.get("wiki.test/v1/admin", "X-Forwarded-For: 192.0.2.7\r\n", 200)?;
        machine.get("wiki.test/v1/page", "", 200)?;
        machine.get("mail.test/inbox", "", 200)?;
        machine.get("mail.test/public", FORGED, 200).map(drop)
    }

    fn expect_afterwards(&self, cluster: &mut Cluster) {
        for machine in &cluster.machines {
            for url in WAYS_AROUND {
                machine.get(url, "", 403).expect("a refusal");
            }
            let public = self.forge(machine, "/public");
            assert_eq!([public.field("x-team"), public.field("script_name")], [None, None]);
            assert_eq!(self.forge(machine, "/inbox").field("x-team"), Some("sales"));
        }
    }
}
