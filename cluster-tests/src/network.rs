//! Creates a network of hosts on one machine, to test what loopback cannot: cut paths, packet loss, and separate port
//! ranges.
//!
//! Each host is a network namespace with one address. Another namespace is the switch: a bridge with a port for each
//! host. The machine's own network is neither used nor changed. Faults are nftables rules in the switch, so that no
//! program gets an error, as it would from a rule on its own host.
//!
//! A namespace has no name. It exists as long as the process that holds it, which ends with its test in any case. So
//! nothing is left behind, and tests cannot conflict.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use rustix::process::Signal;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::need;
use crate::process::Spawn;

/// Greatest number of hosts in a network; each has an address in `10.77.0.0/24`.
const HOSTS_MAX: u8 = 200;
/// Text that the holder of a namespace prints when the namespace exists.
const READY: &str = "ready";

/// Hosts connected by a switch; removed when dropped.
#[derive(Debug)]
pub struct Network {
    switch: Namespace,
    hosts: Vec<Host>,
    /// Packet loss in percent, by sending and receiving host.
    lost: Mutex<BTreeMap<(usize, usize), u8>>,
}

/// A host in its own network namespace.
#[derive(Debug)]
pub struct Host {
    namespace: Namespace,
    address: Ipv4Addr,
}

impl Network {
    /// Creates a network in which all hosts reach each other.
    #[track_caller]
    pub fn of(hosts: u8) -> Self {
        assert!((1..=HOSTS_MAX).contains(&hosts), "1 to {HOSTS_MAX} hosts");
        need::root();
        for program in ["ip", "tc", "nft", "nsenter", "unshare"] {
            need::program(program);
        }
        Self::build(hosts).expect("can create network namespaces")
    }

    fn build(hosts: u8) -> Result<Self, String> {
        let switch = Namespace::new()?;
        switch.run(
            "ip",
            &["-batch", "-"],
            "link add name bridge type bridge\nlink set bridge up\n",
        )?;
        let mut built = Vec::new();
        for number in 1..=hosts {
            let host = Host {
                namespace: Namespace::new()?,
                address: Ipv4Addr::new(10, 77, 0, number),
            };
            let (port, pid) = (format!("port{number}"), host.namespace.holder.id());
            let plug = format!(
                "link add name {port} type veth peer name wire netns {pid}\nlink set {port} master bridge up\n"
            );
            switch.run("ip", &["-batch", "-"], &plug)?;
            let address = host.address;
            let up = format!("link set lo up\naddress add {address}/24 dev wire\nlink set wire up\n");
            host.namespace.run("ip", &["-batch", "-"], &up)?;
            built.push(host);
        }
        let network = Self {
            switch,
            hosts: built,
            lost: Mutex::default(),
        };
        network.apply(&BTreeMap::new())?;
        Ok(network)
    }

    /// Returns a host by its number, from 0 on.
    pub fn host(&self, number: usize) -> &Host {
        &self.hosts[number]
    }

    /// Cuts the path between two hosts in both directions.
    pub fn cut(&self, one: usize, other: usize) {
        self.lose(one, other, 100);
    }

    /// Cuts the path from one host to another, in this direction only.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        self.change(|lost| {
            lost.insert((from, to), 100);
        });
    }

    /// Drops this percentage of the packets between two hosts, in both directions.
    pub fn lose(&self, one: usize, other: usize, percent: u8) {
        assert!((1..=100).contains(&percent), "{percent} percent");
        self.change(|lost| {
            lost.insert((one, other), percent);
            lost.insert((other, one), percent);
        });
    }

    /// Disconnects a host from all others, for ARP too, or connects it again. Its interface does not notice.
    pub fn set_plugged(&self, host: usize, is_plugged: bool) {
        let line = format!(
            "link set port{} {}\n",
            host + 1,
            if is_plugged { "master bridge" } else { "nomaster" }
        );
        self.switch
            .run("ip", &["-batch", "-"], &line)
            .expect("the switch has the port");
    }

    /// Limits the rate at which a host sends, in Mbit/s including headers.
    pub fn limit_rate(&self, from: usize, mbit: u32) {
        let rate = format!("{mbit}mbit");
        let words = [
            "qdisc", "replace", "dev", "wire", "root", "tbf", "rate", &rate, "burst", "32kb", "latency", "50ms",
        ];
        self.hosts[from]
            .namespace
            .run("tc", &words, "")
            .expect("can limit the rate of the host");
    }

    /// Removes all cuts and packet loss.
    pub fn heal(&self) {
        self.change(BTreeMap::clear);
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<(usize, usize), u8>)) {
        let mut lost = self.lost.lock().expect("no thread panics while holding the lock");
        change(&mut lost);
        self.apply(&lost).expect("the switch accepts the rules");
    }

    /// Replaces all rules atomically.
    fn apply(&self, lost: &BTreeMap<(usize, usize), u8>) -> Result<(), String> {
        let rules: String = lost
            .iter()
            .map(|((from, to), percent)| {
                let (from, to) = (self.hosts[*from].address, self.hosts[*to].address);
                // nft rejects a comparison that is always true.
                let chance = if *percent < 100 {
                    format!("numgen random mod 100 < {percent}")
                } else {
                    String::new()
                };
                format!("ip saddr {from} ip daddr {to} {chance} drop\n")
            })
            .collect();
        // The first line creates the table if it does not exist, because deleting a missing table fails. Only IP
        // packets are dropped: ARP still works, as with a fault behind a router.
        let rules = format!(
            "table bridge faults\ndelete table bridge faults\ntable bridge faults {{\nchain forward {{\n\
             type filter hook forward priority 0; policy accept;\n{rules}}}\n}}\n"
        );
        self.switch.run("nft", &["-f", "-"], &rules)
    }
}

impl Host {
    /// Returns the IP address.
    pub fn address(&self) -> IpAddr {
        self.address.into()
    }

    /// Returns the same address as [`Self::address`], for records of DNS.
    pub fn ipv4(&self) -> Ipv4Addr {
        self.address
    }

    /// Returns the file of the host's network namespace, which exists as long as the host.
    pub fn namespace(&self) -> PathBuf {
        self.namespace.file()
    }

    /// Runs `ip` on this host, whose interface is `wire`, and returns its output.
    #[track_caller]
    pub fn ip(&self, arguments: &str) -> String {
        let output = self
            .within(|| Command::new("ip").args(arguments.split(' ')).output())
            .expect("ip runs");
        assert!(
            output.status.success(),
            "ip {arguments}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Prepares a process on this host; see [`Spawn::new`].
    pub fn spawn(&self, name: impl Into<String>, program: &Path, stop: Signal) -> Spawn {
        Spawn::through(name, &self.namespace.enter(), program, stop)
    }

    /// Runs `work` on this host, in a new thread. Sockets that it opens stay on this host. Processes that it starts end
    /// with the thread; use [`Self::spawn`] for longer ones.
    #[track_caller]
    pub fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.namespace.within(work)
    }
}

/// Returns its thread to the previous network when dropped.
#[derive(Debug)]
#[must_use]
pub struct Isolation(File);

impl Drop for Isolation {
    fn drop(&mut self) {
        enter_namespace(&self.0);
    }
}

/// Gives a test a loopback interface of its own, and no other. Chromium cancels its requests when an interface
/// appears, as it does whenever another test starts a container.
#[track_caller]
pub fn isolate() -> Isolation {
    need::root();
    // cargo may need the network.
    crate::binary::evenkeel();
    let namespace = Namespace::new().expect("can create a network namespace");
    namespace
        .run("ip", &["link", "set", "lo", "up"], "")
        .expect("the namespace has a loopback interface");
    namespace.visit()
}

/// Moves the calling thread, and all threads that it starts later, to the host with this namespace
/// ([`Host::namespace`]). It cannot return, so call this only in a thread created for the purpose.
pub fn enter(namespace: &Path) {
    enter_namespace(&File::open(namespace).expect("can open the namespace"));
}

fn enter_namespace(namespace: &File) {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).expect("can enter the namespace");
}

/// A network namespace with the process that keeps it alive.
#[derive(Debug)]
pub(crate) struct Namespace {
    holder: Child,
}

impl Namespace {
    pub(crate) fn new() -> Result<Self, String> {
        // `cat` ends when its standard input closes: when this process drops it or ends.
        let mut holder = Command::new("unshare")
            .args(["--net", "sh", "-c", &format!("echo {READY}; exec cat")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| format!("unshare: {error}"))?;
        let mut output = String::new();
        let out = holder.stdout.take().expect("the stream is piped");
        let read = BufReader::new(out).read_line(&mut output);
        let namespace = Self { holder };
        if read.is_ok() && output.trim_end() == READY {
            Ok(namespace)
        } else {
            Err(namespace.into_error())
        }
    }

    #[track_caller]
    pub(crate) fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(self.file()).expect("can open the namespace");
        let own = std::thread::current();
        std::thread::scope(|scope| {
            let mut thread = std::thread::Builder::new();
            if let Some(name) = own.name() {
                thread = thread.name(name.to_owned());
            }
            let thread = thread.spawn_scoped(scope, || {
                enter_namespace(&namespace);
                work()
            });
            let done = thread.expect("can start a thread").join();
            done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn into_error(mut self) -> String {
        let mut output = String::new();
        if let Some(mut errors) = self.holder.stderr.take() {
            // If reading fails, the error message is just empty.
            let _ = errors.read_to_string(&mut output);
        }
        output.trim().to_owned()
    }

    /// Returns the id of the process by which `ip` knows the namespace.
    pub(crate) fn pid(&self) -> u32 {
        self.holder.id()
    }

    /// Moves the calling thread here, until the returned value is dropped.
    pub(crate) fn visit(&self) -> Isolation {
        let previous = File::open("/proc/thread-self/ns/net").expect("can open the namespace");
        enter(&self.file());
        Isolation(previous)
    }

    fn file(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/ns/net", self.holder.id()))
    }

    /// Returns the command prefix that runs a program in this namespace.
    fn enter(&self) -> [OsString; 3] {
        let mut file = OsString::from("--net=");
        file.push(self.file());
        ["nsenter".into(), file, "--".into()]
    }

    /// Runs a program in this namespace with `input` as its standard input.
    pub(crate) fn run(&self, program: &str, arguments: &[&str], input: &str) -> Result<(), String> {
        let enter = self.enter();
        let mut child = Command::new(&enter[0])
            .args(&enter[1..])
            .arg(program)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| format!("{program}: {error}"))?;
        // If the program ends before it has read everything, its exit status and error output say why.
        let _ = child
            .stdin
            .take()
            .expect("the stream is piped")
            .write_all(input.as_bytes());
        let output = child
            .wait_with_output()
            .map_err(|error| format!("{program}: {error}"))?;
        let error = || format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim());
        if output.status.success() { Ok(()) } else { Err(error()) }
    }
}

impl Drop for Namespace {
    /// Waits until the holder has ended. The namespace then exists only while a process started in it still runs.
    fn drop(&mut self) {
        drop(self.holder.stdin.take());
        // The holder may have failed before it started to read.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
