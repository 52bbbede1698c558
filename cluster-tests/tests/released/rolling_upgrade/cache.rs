//! A cache with `default`, in which the release stores pages for one person.

use cluster_tests::node::TestNode;

use super::{Case, Cluster, Machine};

pub(super) struct Cache(TestNode);

impl Cache {
    pub(super) fn start() -> Self {
        Self(TestNode::start("news"))
    }

    /// Returns how many of two equal requests reach the node. Nobody else may send requests meanwhile.
    fn count_fetches(&self, machine: &Machine, path: &str, fields: &str) -> usize {
        self.0.forget();
        for _ in 0..2 {
            machine.get(&format!("news.test{path}"), fields, 200).expect("a page");
        }
        self.0.seen().requests.len()
    }

    fn count_fetches_by_kind(&self, machine: &Machine) -> [usize; 3] {
        [("/about", ""), ("/orders", "X-Api-Key: ada\r\n"), ("/account", "")]
            .map(|(path, fields)| self.count_fetches(machine, path, fields))
    }
}

impl Case for Cache {
    fn catalog(&self, _: &[Machine]) -> String {
        format!(
            "
            [[site]]
            host = 'news.test'
            nodes = ['{}']
            cache.default = '1h'
            path = [{{ path = '/account', answer_headers.set.cache-control = 'private, no-store' }}]
            ",
            self.0.address()
        )
    }

    fn prepare(&self, cluster: &Cluster) {
        let fetches = self.count_fetches_by_kind(&cluster.machines[0]);
        assert_eq!(fetches, [1, 1, 1], "the release has the fault");
    }

    fn send_permitted(&self, machine: &Machine) -> Result<(), String> {
        machine.get("news.test/", "", 200)?;
        machine.get("news.test/orders", "X-Api-Key: bob\r\n", 200).map(drop)
    }

    fn expect_afterwards(&self, cluster: &mut Cluster) {
        for machine in &cluster.machines {
            assert_eq!(self.count_fetches_by_kind(machine), [1, 2, 2]);
        }
    }
}
