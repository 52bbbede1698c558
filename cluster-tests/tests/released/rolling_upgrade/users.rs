//! Users with passwords, of a site and of a proxy listener, and their open WebSockets.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::node::TestNode;
use cluster_tests::ports;
use cluster_tests::raw::{End, RawClient};
use cluster_tests::wait::WAIT_TIMEOUT;
use evenkeel::sys;
use serde_json::json;

use super::cluster::{OVER_HTTPS, PEERS, send};
use super::{Case, Cluster, Machine};

const MISSPELLED: &str = "eve-reigon-us";
const PASSWORD: &str = "still-valid";
const HASH: &str = "$apr1$upgrades$fgzqa9Y6ztKUGrvUJS1sT/";

pub(super) struct Users {
    chat: TestNode,
    /// It responds to the requests for a proxy itself.
    exit: TestNode,
    proxy_ports: [SocketAddr; PEERS],
    /// The ports of a second proxy listener, which takes any user name.
    open_ports: [SocketAddr; PEERS],
    /// Held while a password is sent to a peer. A new process checks one at a time, with a low priority, so on a busy
    /// machine a second request would get 503 after three seconds.
    login_turns: [Mutex<()>; PEERS],
    /// The open WebSocket at each peer.
    sockets: Mutex<BTreeMap<usize, RawClient>>,
}

fn login(user: &str) -> String {
    let credentials = STANDARD.encode(format!("{user}:{PASSWORD}"));
    format!("Authorization: Basic {credentials}\r\n")
}

fn open_socket(machine: &Machine) -> RawClient {
    let fields = format!(
        "Connection: upgrade\r\nUpgrade: websocket\r\n{OVER_HTTPS}{}",
        login("ada")
    );
    let request = format!("GET /upgrade HTTP/1.1\r\nHost: chat.test\r\n{fields}\r\n");
    let mut socket = RawClient::connect(machine.web);
    socket.send(request).expect("the peer reads");
    assert_eq!(socket.head().expect("the peer responds").status(), Ok(101));
    socket
}

impl Users {
    pub(super) fn start() -> Self {
        Self {
            chat: TestNode::start("chat"),
            exit: TestNode::start("exit"),
            proxy_ports: [(); PEERS].map(|()| ports::free()),
            open_ports: [(); PEERS].map(|()| ports::free()),
            login_turns: Default::default(),
            sockets: Mutex::default(),
        }
    }

    /// Opens a WebSocket at each peer that has none, and checks that all work.
    fn use_sockets(&self, cluster: &Cluster) {
        let mut sockets = sys::lock(&self.sockets);
        for machine in &cluster.machines {
            let socket = sockets.entry(machine.index).or_insert_with(|| open_socket(machine));
            socket.send("ping").expect("the WebSocket is open");
            assert_eq!(socket.bytes(4), Ok(b"ping".to_vec()));
        }
    }
}

fn use_proxy(port: SocketAddr, user: &str, status: u16) -> Result<(), String> {
    let login = login(user);
    let request = format!("GET http://far.test/ HTTP/1.1\r\nHost: far.test\r\nProxy-{login}\r\n");
    let response = send(port, &request, status);
    response.map(drop).map_err(|error| format!("proxy: {error}"))
}

impl Case for Users {
    fn settings(&self, machine: &Machine) -> String {
        format!(
            "
            [[listener]]
            name = 'exits'
            listen = '{}'
            protocol = 'proxy'
            pool = 'exits'
            users = '*'

            [[listener]]
            name = 'open-exits'
            listen = '{}'
            protocol = 'proxy'
            pool = 'exits'
            ",
            self.proxy_ports[machine.index], self.open_ports[machine.index]
        )
    }

    fn catalog(&self, _: &[Machine]) -> String {
        let [chat, exit] = [&self.chat, &self.exit].map(TestNode::address);
        format!(
            "
            [[site]]
            host = 'chat.test'
            nodes = ['{chat}']
            https = true
            login.users = 'ada'

            [[pool]]
            name = 'exits'
            node = [{{ id = 'exit-us', address = '{exit}', region = 'us' }}]
            "
        )
    }

    fn prepare(&self, cluster: &Cluster) {
        for (path, user) in [("/api/v1/site-users", "ada"), ("/api/v1/proxy-users", "bob")] {
            assert!(cluster.post(path, json!({ "users": [format!("{user}:{HASH}")] })) < 300);
        }
        use_proxy(self.open_ports[0], MISSPELLED, 200).expect("the release has the fault");
    }

    fn send_permitted(&self, machine: &Machine) -> Result<(), String> {
        let _turn = sys::lock(&self.login_turns[machine.index]);
        machine.get("chat.test/", &format!("{OVER_HTTPS}{}", login("ada")), 200)?;
        use_proxy(self.open_ports[machine.index], "crawler-7", 200)?;
        use_proxy(self.proxy_ports[machine.index], "bob-region-us-session-7", 200)
    }

    fn before_stop(&self, cluster: &Cluster, peer: usize) {
        self.use_sockets(cluster);
        // The peer would wait for it until the end of `peer.drain`.
        sys::lock(&self.sockets).remove(&peer);
    }

    fn expect_afterwards(&self, cluster: &mut Cluster) {
        self.use_sockets(cluster);
        cluster.run(&["users", "remove", "ada"]);
        for socket in sys::lock(&self.sockets).values_mut() {
            assert_eq!(socket.end(WAIT_TIMEOUT), End::Reset);
        }
        for machine in &cluster.machines {
            use_proxy(self.open_ports[machine.index], MISSPELLED, 400).expect("a refusal");
        }
    }
}
