//! Clients write and read documents while nodes pause, freeze and die. No read may return an older version than a
//! confirmed write, unless the client was told that a write has failed.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, RwLock};
use std::thread;
use std::time::Duration;

use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::tcp_server;
use cluster_tests::wait::{pause, wait_until};
use evenkeel::sys;

const CLIENTS: usize = 12;

/// The documents of all nodes, by their paths.
static STORE: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

/// A node that can be stopped between reading a request and carrying it out.
struct StoreNode {
    /// The node is stopped while this is locked for writing.
    running: RwLock<()>,
    is_dead: AtomicBool,
    writes: AtomicU64,
}

impl StoreNode {
    const fn new() -> Self {
        Self {
            running: RwLock::new(()),
            is_dead: AtomicBool::new(false),
            writes: AtomicU64::new(0),
        }
    }

    fn serve(&self, mut stream: TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream.try_clone()?);
        loop {
            let lines = reader.by_ref().lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let Some(start) = head.first() else { return Ok(()) };
            let path = start.split(' ').nth(1).unwrap_or_default().to_owned();
            let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: "));
            let length = length.and_then(|length| length.parse().ok()).unwrap_or(0);
            let mut body = String::new();
            reader.by_ref().take(length).read_to_string(&mut body)?;

            drop(self.running.read().expect("no thread panics"));
            if self.is_dead.load(SeqCst) {
                return Ok(());
            }

            let mut store = STORE.lock().expect("no thread panics");
            if start.starts_with("PUT ") {
                self.writes.fetch_add(1, SeqCst);
                store.insert(path.clone(), body);
            }
            let text = store.get(&path).cloned().unwrap_or_default();
            drop(store);
            stream.write_all(format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{text}", text.len()).as_bytes())?;
        }
    }

    /// Stops the node for some time, as soon as it gets writes. Then it goes on, or dies.
    fn stop(&self, time: Duration, dies: bool) {
        let writes = self.writes.load(SeqCst);
        wait_until("writes at the node", || self.writes.load(SeqCst) > writes + 5);

        let stopped = self.running.write().expect("no thread panics");
        pause(time);
        self.is_dead.store(dies, SeqCst);
        drop(stopped);
    }
}

/// Saves new versions of documents until `is_over`. Returns the last confirmed version of each document of which no
/// write has failed.
fn edit_documents(listener: SocketAddr, client: usize, is_over: impl Fn() -> bool) -> BTreeMap<String, String> {
    let mut confirmed = BTreeMap::new();
    // A later write would hide a lost one, so each document gets only a few.
    for document in (0..).take_while(|_| !is_over()) {
        let path = format!("/{client}/{document}");
        for version in ["one", "two", "six"] {
            let put = format!("PUT {path} HTTP/1.1\r\nHost: test\r\nContent-Length: 3\r\n\r\n{version}");
            if RawClient::connect(listener).request(put).expect("a response").status != 200 {
                confirmed.remove(&path);
                break;
            }
            confirmed.insert(path.clone(), version.to_owned());
            pause(Duration::from_millis(20));
        }

        let read = RawClient::connect(listener).get(&path);
        if let (200, Some(version)) = (read.status, confirmed.get(&path)) {
            assert_eq!(&read.text(), version, "{path}");
        }
    }
    confirmed
}

#[test]
fn no_confirmed_write_is_undone_while_nodes_pause_freeze_and_die() {
    static NODES: [StoreNode; 4] = [const { StoreNode::new() }; 4];
    let addresses = NODES
        .each_ref()
        .map(|node| tcp_server::start(move |stream| node.serve(stream)));
    let pool = Pool::new("web")
        .checked("{ type = 'http', path = '/health' }")
        .line("strategy = 'round_robin'")
        .line("response_timeout = '2s'");
    let peer = Peer::start(&Settings::default().serve("http", pool.nodes(addresses)));
    let listener = peer.listener("web");

    let has_ended = AtomicBool::new(false);
    // The clients also have to end if this thread fails.
    let latest_end = sys::now() + Duration::from_secs(60);
    let is_over = || has_ended.load(SeqCst) || sys::now() > latest_end;
    let confirmed: Vec<(String, String)> = thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|client| scope.spawn(move || edit_documents(listener, client, is_over)))
            .collect();

        NODES[0].stop(Duration::from_millis(1_500), false);
        NODES[1].stop(Duration::from_millis(3_000), false);
        NODES[2].stop(Duration::from_millis(300), true);
        pause(Duration::from_millis(300));
        has_ended.store(true, SeqCst);

        let results = clients.into_iter().map(|client| client.join().expect("right reads"));
        results.flatten().collect()
    });

    assert!(confirmed.len() > CLIENTS, "{}", confirmed.len());
    let store = STORE.lock().unwrap().clone();
    let undone: Vec<_> = confirmed.iter().filter(|(path, text)| store[path] != *text).collect();
    assert!(undone.is_empty(), "{undone:?}");
}
