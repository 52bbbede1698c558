//! Runs a DNS server with records that a test can change, and peers that use only this server.
//!
//! A peer reads its name server from `/etc/resolv.conf`, where no port can be set. So the server listens on port 53 of
//! a separate loopback address, or of a host in a test network, and each peer sees its own file at that path.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::Signal;

use crate::network::Host;
use crate::peer::{Peer, write_settings};
use crate::process::{Process, Spawn};
use crate::{binary, need};

/// The file that names the DNS servers.
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// Greatest number of loopback addresses to try.
const ADDRESSES_TRIED: usize = 20;
/// Time between two checks whether the server must stop.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Length of the message header (RFC 1035 section 4.1.1).
const HEADER_BYTES: usize = 12;
/// Type of a record with an IPv4 address.
const TYPE_A: u16 = 1;
/// Type of a record with an instance of a service (RFC 2782).
const TYPE_SRV: u16 = 33;
/// The class of all records: internet.
const CLASS: [u8; 2] = [0, 1];

/// The way in which a server responds to queries.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum ServerMode {
    /// Sends the records of the name.
    #[default]
    Normal,
    /// Sends nothing.
    Silent,
    /// Sends the response code SERVFAIL.
    Failing,
    /// Sends responses without records, as if no name had any.
    Empty,
}

/// The records and the state of a server.
#[derive(Debug, Default)]
struct ServerState {
    records: BTreeMap<String, NameRecords>,
    mode: ServerMode,
    /// Number of queries so far.
    queries: u64,
}

/// The records of a name.
#[derive(Clone, Debug)]
struct NameRecords {
    record_type: u16,
    /// Data of each record, as it is sent.
    data: Vec<Vec<u8>>,
    ttl_s: u32,
}

/// A running DNS server; it stops when dropped.
#[derive(Debug)]
pub struct NameServer {
    address: SocketAddr,
    state: Arc<Mutex<ServerState>>,
    must_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl NameServer {
    /// Starts a server without records.
    #[track_caller]
    pub fn start() -> Self {
        need_own_resolv_conf();
        let mut addresses =
            (0..ADDRESSES_TRIED).map(|_| Ipv4Addr::new(127, 53, fastrand::u8(..), fastrand::u8(1..255)));
        let socket = addresses
            .find_map(|ip| UdpSocket::bind((ip, 53)).ok())
            .expect("port 53 is free on a loopback address");
        Self::serve_at(socket)
    }

    /// Starts a server without records on this host.
    #[track_caller]
    pub fn start_on(host: &Host) -> Self {
        need_own_resolv_conf();
        let socket = host.within(|| UdpSocket::bind((host.address(), 53)));
        Self::serve_at(socket.expect("port 53 of a new host is free"))
    }

    fn serve_at(socket: UdpSocket) -> Self {
        socket
            .set_read_timeout(Some(POLL_INTERVAL))
            .expect("can set a socket timeout");
        let address = socket.local_addr().expect("a bound socket has an address");
        let (state, must_stop) = (Arc::<Mutex<ServerState>>::default(), Arc::<AtomicBool>::default());
        let server = (Arc::clone(&state), Arc::clone(&must_stop));
        let thread = std::thread::spawn(move || serve(&socket, &server.0, &server.1));
        Self {
            address,
            state,
            must_stop,
            thread: Some(thread),
        }
    }

    /// Sets the address of a name and its TTL in seconds.
    pub fn set(&self, name: &str, address: Ipv4Addr, ttl_s: u32) {
        self.set_all(name, &[address], ttl_s);
    }

    /// Sets all addresses of a name and their TTL in seconds.
    pub fn set_all(&self, name: &str, addresses: &[Ipv4Addr], ttl_s: u32) {
        let data = addresses.iter().map(|address| address.octets().to_vec()).collect();
        self.insert(
            name,
            NameRecords {
                record_type: TYPE_A,
                data,
                ttl_s,
            },
        );
    }

    /// Sets the SRV records of a name and their TTL in seconds. Each has a priority, a weight, a port and a host.
    pub fn set_services(&self, name: &str, services: &[(u16, u16, u16, &str)], ttl_s: u32) {
        let data = services.iter().map(|(priority, weight, port, host)| {
            let numbers = [*priority, *weight, *port].into_iter().flat_map(u16::to_be_bytes);
            let labels = host.split('.').flat_map(|label| {
                let length = u8::try_from(label.len()).expect("a label has at most 63 bytes");
                std::iter::once(length).chain(label.bytes())
            });
            numbers.chain(labels).chain([0]).collect::<Vec<u8>>()
        });
        self.insert(
            name,
            NameRecords {
                record_type: TYPE_SRV,
                data: data.collect(),
                ttl_s,
            },
        );
    }

    /// Changes how the server responds from now on.
    pub fn set_mode(&self, mode: ServerMode) {
        lock(&self.state).mode = mode;
    }

    /// Returns the number of queries so far.
    pub fn queries(&self) -> u64 {
        lock(&self.state).queries
    }

    fn insert(&self, name: &str, records: NameRecords) {
        lock(&self.state).records.insert(name.to_owned(), records);
    }

    /// Starts a peer with these settings that uses this DNS server, and waits until it is ready.
    #[track_caller]
    pub fn start_peer(&self, toml: &str) -> Peer {
        Peer::await_ready_of(self.spawn_peer(toml))
    }

    /// Starts a peer like [`Self::start_peer`], without waiting until it is ready.
    pub fn spawn_peer(&self, toml: &str) -> Process {
        self.run(Spawn::new("evenkeel", Path::new("unshare"), Signal::KILL), toml)
    }

    /// Starts a peer like [`Self::start_peer`] on this host.
    #[track_caller]
    pub fn start_peer_on(&self, host: &Host, toml: &str) -> Peer {
        Peer::await_ready_of(self.run(host.spawn("evenkeel", Path::new("unshare"), Signal::KILL), toml))
    }

    /// Runs a peer through `unshare`, with its own `/etc/resolv.conf`.
    fn run(&self, unshare: Spawn, toml: &str) -> Process {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let resolv_conf = folder.path().join("resolv.conf");
        let text = format!("nameserver {}\noptions timeout:1 attempts:2\n", self.address.ip());
        std::fs::write(&resolv_conf, text).expect("can write to the temporary folder");
        let file = write_settings(folder.path(), toml);
        let script = format!("mount --bind \"$0\" {RESOLV_CONF} && exec \"$@\"");
        let spawn = unshare
            .args(["--mount", "--propagation", "private", "sh", "-c", &script])
            .arg(resolv_conf)
            .arg(binary::evenkeel())
            .args(["run", "--config"])
            .arg(file);
        spawn.start(folder)
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        self.must_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Fails unless a process can have its own `/etc/resolv.conf`.
#[track_caller]
fn need_own_resolv_conf() {
    need::root();
    need::program("unshare");
    let result = Command::new("unshare")
        .args(["--mount", "mount", "--bind", RESOLV_CONF, RESOLV_CONF])
        .output();
    let is_possible = result.is_ok_and(|ended| ended.status.success());
    assert!(
        is_possible,
        "the machine does not allow a private resolv.conf for a process"
    );
}

fn lock(state: &Mutex<ServerState>) -> MutexGuard<'_, ServerState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn serve(socket: &UdpSocket, state: &Mutex<ServerState>, must_stop: &AtomicBool) {
    let mut bytes = [0; 4096];
    while !must_stop.load(Ordering::Relaxed) {
        let Ok((length, from)) = socket.recv_from(&mut bytes) else {
            continue;
        };
        let response = {
            let mut state = lock(state);
            state.queries += 1;
            response(&bytes[..length], &state)
        };
        if let Some(response) = response {
            let _ = socket.send_to(&response, from);
        }
    }
}

/// Returns the response to a query with one question; `None` if the query is invalid or the server is silent.
fn response(query: &[u8], state: &ServerState) -> Option<Vec<u8>> {
    let mut labels = Vec::new();
    let mut at = HEADER_BYTES;
    loop {
        let length = usize::from(*query.get(at)?);
        at += 1;
        if length == 0 {
            break;
        }
        labels.push(String::from_utf8_lossy(query.get(at..at + length)?).to_lowercase());
        at += length;
    }
    let record_type = query.get(at..at + 2)?;
    let question = query.get(HEADER_BYTES..at + 4)?;
    let of_name = state.records.get(&labels.join("."));
    let answer = of_name.filter(|of_name| record_type == of_name.record_type.to_be_bytes());
    let answer = answer.filter(|_| state.mode == ServerMode::Normal);
    let count = u8::try_from(answer.map_or(0, |answer| answer.data.len())).ok()?;
    // The response is authoritative. Its code is the last digit.
    let flags = match state.mode {
        ServerMode::Silent => return None,
        ServerMode::Failing => [0x85, 0x82],
        ServerMode::Normal if of_name.is_none() => [0x85, 0x83],
        ServerMode::Normal | ServerMode::Empty => [0x85, 0x80],
    };
    let mut response = query.get(..2)?.to_vec();
    response.extend(flags);
    response.extend([0, 1, 0, count, 0, 0, 0, 0]);
    response.extend(question);
    for (records, data) in answer
        .iter()
        .flat_map(|answer| answer.data.iter().map(move |data| (answer, data)))
    {
        // The name is a pointer to the one in the question.
        response.extend([0xc0, 12]);
        response.extend(records.record_type.to_be_bytes());
        response.extend(CLASS);
        response.extend(records.ttl_s.to_be_bytes());
        response.extend(u16::try_from(data.len()).ok()?.to_be_bytes());
        response.extend(data);
    }
    Some(response)
}
