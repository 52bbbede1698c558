//! CPU and memory usage of the processes that listen at an address of this machine, from `/proc` (proc(5)).
//!
//! Several processes may share a listening socket, as the workers of nginx do. They count as one, together with their
//! child processes, such as the one per connection of PostgreSQL.
//!
//! Nothing is reported for processes of other users, unless this process runs as root, and for processes behind a
//! forwarder such as that of a container engine, because the forwarder listens and not the process itself.
//!
//! The crate `procfs` would replace only about 50 lines of this module: most of it finds the processes of an address.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity};

use crate::model::bounds::NODES_MAX;
use crate::model::{NodeId, ResourceUsage};
use crate::sys::lock;

/// Interval between two measurements.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which the listening processes, and the parents of all processes, are looked up again. That reads the open
/// files of every process.
const LISTENERS_FOR: Duration = Duration::from_secs(60);
/// Time after which an address is no longer measured if its usage was not requested.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(600);
/// Maximum number of measured addresses. Those of removed nodes stay for [`UNUSED_TIME_MAX`].
const ADDRESSES_MAX: usize = 2 * NODES_MAX;
/// Time for which the usage that a node reports itself takes precedence over this measurement.
const REPORTED_USAGE_LIFETIME: Duration = Duration::from_secs(600);
/// Process that holds listening sockets for the services that it starts.
const KEEPER: &str = "systemd";
/// Processes that only forward connections.
const FORWARDERS: [&str; 3] = ["docker-proxy", "rootlessport", "slirp4netns"];
/// The state of a listening socket in `/proc/net/tcp`.
const LISTENS: &str = "0A";

/// Usage of the processes that listen at the addresses of nodes. Callers get the result of the last measurement. All
/// clones share their state.
#[derive(Clone, Debug, Default)]
pub struct ProcessMonitor {
    addresses: Arc<Mutex<MonitoredAddresses>>,
    samples: Arc<Mutex<ProcessSamples>>,
    /// Nodes that report their usage themselves in a health check, with the time of the last report.
    self_reported: Arc<Mutex<HashMap<NodeId, Instant>>>,
}

#[derive(Debug, Default)]
struct MonitoredAddresses {
    /// Requested addresses, each with the time of the last request and the last measured usage.
    watched: HashMap<SocketAddr, (Instant, ResourceUsage)>,
    checked_at: Option<Instant>,
}

/// State that a measurement needs from the one before it.
#[derive(Debug, Default)]
struct ProcessSamples {
    /// Processes that listen at the address of each node; none if the node is on another machine.
    listeners: HashMap<SocketAddr, ListenerGroup>,
    since: Option<Instant>,
    /// Parent of each process. A process that is new or gets another parent is in the wrong place until the next lookup
    /// if its id was used before.
    parents: HashMap<u32, u32>,
    /// CPU time of each group of processes, with their child processes, in clock ticks.
    ticks: HashMap<ListenerGroup, u64>,
    /// Time of all processors of the machine, including idle time, in clock ticks.
    ticks_of_machine: u64,
}

/// Sorted ids of the processes that share a listening socket.
type ListenerGroup = Arc<[u32]>;

impl ProcessMonitor {
    /// Notes that a node has reported its usage itself, which is more accurate.
    pub fn record_self_report(&self, node: &NodeId, now: Instant) {
        let mut self_reported = lock(&self.self_reported);
        if self_reported.len() >= NODES_MAX {
            self_reported
                .retain(|_, reported_at| now.saturating_duration_since(*reported_at) < REPORTED_USAGE_LIFETIME);
        }
        self_reported.insert(node.clone(), now);
    }

    /// Returns true if the node has reported its usage itself in the last 10 minutes.
    pub fn has_recent_self_report(&self, node: &NodeId, now: Instant) -> bool {
        lock(&self.self_reported)
            .get(node)
            .is_some_and(|reported_at| now.saturating_duration_since(*reported_at) < REPORTED_USAGE_LIFETIME)
    }

    /// Returns the last measured usage of the processes that listen at this address, and includes the address in the
    /// next measurements. The usage is empty for addresses of other machines, and for new ones while there are too
    /// many.
    pub fn usage_of(&self, address: SocketAddr, now: Instant) -> ResourceUsage {
        let watched = &mut lock(&self.addresses).watched;
        if watched.len() >= ADDRESSES_MAX && !watched.contains_key(&address) {
            return ResourceUsage::default();
        }
        let (last_request, usage) = watched.entry(address).or_insert((now, ResourceUsage::default()));
        *last_request = now;
        *usage
    }

    /// Returns true if it is time for [`Self::measure`]. Only one caller gets true for each measurement.
    pub fn claim_due_measurement(&self, now: Instant) -> bool {
        let checked_at = &mut lock(&self.addresses).checked_at;
        let is_due = checked_at.is_none_or(|last| now.saturating_duration_since(last) >= MEASUREMENT_INTERVAL);
        if is_due {
            *checked_at = Some(now);
        }
        is_due
    }

    /// Measures the processes at all requested addresses. This blocks.
    pub fn measure(&self, now: Instant) {
        let mut samples = lock(&self.samples);
        let age = |since: Instant| now.saturating_duration_since(since);
        let watched: HashSet<SocketAddr> = {
            let watched = &mut lock(&self.addresses).watched;
            watched.retain(|_, (last_request, _)| age(*last_request) < UNUSED_TIME_MAX);
            watched.keys().copied().collect()
        };
        let usages = samples.measure_listeners(&watched, now);
        for (address, (_, usage)) in &mut lock(&self.addresses).watched {
            *usage = usages.get(address).copied().unwrap_or_default();
        }
    }
}

impl ProcessSamples {
    fn measure_listeners(&mut self, watched: &HashSet<SocketAddr>, now: Instant) -> HashMap<SocketAddr, ResourceUsage> {
        self.update_listeners(watched, now);
        let groups: HashSet<ListenerGroup> = self.listeners.values().filter(|ids| !ids.is_empty()).cloned().collect();
        if groups.is_empty() {
            return HashMap::new();
        }

        self.update_parents();
        // If a process has exited, its address is looked up again in the next measurement.
        self.listeners
            .retain(|_, ids| ids.iter().all(|id| self.parents.contains_key(id)));

        let usages = self.measure_groups(groups);
        self.listeners
            .iter()
            .filter_map(|(address, ids)| Some((*address, *usages.get(ids)?)))
            .collect()
    }

    /// Looks up the processes at new addresses, and at all addresses after [`LISTENERS_FOR`].
    fn update_listeners(&mut self, watched: &HashSet<SocketAddr>, now: Instant) {
        let is_outdated = self
            .since
            .is_none_or(|since| now.saturating_duration_since(since) >= LISTENERS_FOR);
        if is_outdated {
            self.since = Some(now);
            self.listeners = HashMap::new();
            self.parents = HashMap::new();
        }

        self.listeners.retain(|address, _| watched.contains(address));
        let new_addresses = watched.iter().filter(|address| !self.listeners.contains_key(address));
        let new_listeners = find_listeners(new_addresses.copied().collect());
        self.listeners.extend(new_listeners);
    }

    /// Measures each group with its descendants, and keeps their CPU times for the next measurement.
    fn measure_groups(&mut self, groups: HashSet<ListenerGroup>) -> HashMap<ListenerGroup, ResourceUsage> {
        let (ticks_of_machine, machine_cpus) = read_machine_ticks().unwrap_or_default();
        let mut ticks_by_group = HashMap::new();
        let mut usages = HashMap::with_capacity(groups.len());

        for group in groups {
            let members = process_tree(&group, &self.parents);
            let stats = members.iter().filter_map(read_process_stat);
            let ticks: u64 = stats.map(|(_parent, ticks)| ticks).sum();
            ticks_by_group.insert(Arc::clone(&group), ticks);

            // CPU usage is the difference between two measurements, so a new group has none yet.
            let share_of_machine = self.ticks.get(&group).and_then(|&previous_ticks| {
                cpu_share((previous_ticks, self.ticks_of_machine), (ticks, ticks_of_machine))
            });
            // The percentage refers to the CPUs that the group may use: a quarter of 8 CPUs is 50% of 4 usable CPUs.
            let cpu_percent = share_of_machine.map(|share| {
                let usable_cpus = available_cpus(&group).min(machine_cpus);
                (share * 100.0 * machine_cpus / usable_cpus).min(100.0)
            });

            let memory_mb = memory_mb(&members);
            usages.insert(group, ResourceUsage { cpu_percent, memory_mb });
        }

        self.ticks = ticks_by_group;
        self.ticks_of_machine = ticks_of_machine;
        usages
    }

    /// Looks up the parents of new processes. Reading the status of every process each time would take most of the time
    /// of a measurement.
    fn update_parents(&mut self) {
        let ids: HashSet<u32> = process_ids().collect();
        self.parents.retain(|id, _| ids.contains(id));
        for id in ids {
            if let Entry::Vacant(entry) = self.parents.entry(id)
                && let Some((parent, _)) = read_process_stat(id)
            {
                entry.insert(parent);
            }
        }
    }
}

/// Returns the share of the CPU time of the whole machine between two measurements. Each argument has the time of the
/// processes and that of the machine.
fn cpu_share(before: (u64, u64), now: (u64, u64)) -> Option<f64> {
    let all = now.1.checked_sub(before.1).filter(|all| *all > 0)?;
    #[expect(clippy::cast_precision_loss, reason = "nobody reads the last digits of it")]
    let share = now.0.saturating_sub(before.0) as f64 / all as f64;
    Some(share)
}

/// Returns the number of processors that these processes may use together, by their affinity and the quotas of their
/// control groups. It is infinite if there is no limit.
fn available_cpus(processes: &[u32]) -> f64 {
    let affinity = |id: &u32| sched_getaffinity(Pid::from_raw(i32::try_from(*id).ok()?)).ok();
    let sets: Vec<CpuSet> = processes.iter().filter_map(affinity).collect();
    let number = (0..CpuSet::MAX_CPU)
        .filter(|cpu| sets.iter().any(|set| set.is_set(*cpu)))
        .count();
    let by_affinity = u32::try_from(number).ok().filter(|number| *number > 0).map(f64::from);

    // Processes that share a listening socket belong to the same service.
    let first = processes
        .first()
        .and_then(|id| fs::read_to_string(format!("/proc/{id}/cgroup")).ok());
    let quotas = cpu_quotas(first.as_deref().unwrap_or_default(), Path::new("/sys/fs/cgroup"));
    quotas.into_iter().chain(by_affinity).fold(f64::INFINITY, f64::min)
}

/// Returns the CPU quotas of control groups and of all groups that contain them, as numbers of processors. `groups` has
/// the format of `/proc/PID/cgroup`.
fn cpu_quotas(groups: &str, root: &Path) -> Vec<f64> {
    let folders = control_group_folders(groups, root);
    folders.iter().filter_map(|folder| read_cpu_quota(folder)).collect()
}

/// Returns the folders of the control groups in the text of `/proc/PID/cgroup`, and of all groups that contain them.
pub(super) fn control_group_folders(groups: &str, root: &Path) -> Vec<PathBuf> {
    let mut folders = Vec::new();
    for line in groups.lines() {
        let Some((controllers, group)) = line.split_once(':').and_then(|(_id, rest)| rest.split_once(':')) else {
            continue;
        };
        let top = root.join(controllers);
        let group = Path::new(group.trim_start_matches('/'));
        folders.extend(group.ancestors().map(|group| top.join(group)));
    }
    folders
}

/// Reads the CPU quota in the folder of a control group, as a number of processors.
fn read_cpu_quota(folder: &Path) -> Option<f64> {
    let read = |name: &str| fs::read_to_string(folder.join(name)).ok();
    // Version 1 of control groups has two files.
    let text = read("cpu.max").or_else(|| Some(read("cpu.cfs_quota_us")? + " " + &read("cpu.cfs_period_us")?))?;

    let mut numbers = text.split_whitespace().map_while(|number| number.parse::<f64>().ok());
    let quota = numbers.next()?;
    let period = numbers.next()?;
    (quota > 0.0 && period > 0.0).then(|| quota / period)
}

/// Returns true if the address belongs to this machine. Only then does a socket that is connected to it have the same
/// local address.
pub fn is_local_address(ip: IpAddr) -> bool {
    let any: IpAddr = if ip.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    // Connecting a datagram socket sends nothing, so the port does not matter.
    let reaches =
        || UdpSocket::bind((any, 0)).and_then(|socket| socket.connect((ip, 9)).and_then(|()| socket.local_addr()));
    ip.to_canonical().is_loopback() || reaches().is_ok_and(|from| from.ip() == ip)
}

/// Returns true if this process listens at the address. It reads many files of the kernel.
pub fn is_own_listener(address: SocketAddr) -> bool {
    let is_open = |socket: &str| {
        let files = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
        files
            .filter_map(|file| fs::read_link(file.path()).ok())
            .any(|target| target.as_os_str() == socket)
    };
    let mut sockets = ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .flat_map(read_listening_sockets);
    is_local_address(address.ip()) && sockets.any(|(bound, socket)| bound.port() == address.port() && is_open(&socket))
}

/// Looks up the processes that listen at these addresses.
fn find_listeners(addresses: Vec<SocketAddr>) -> Vec<(SocketAddr, ListenerGroup)> {
    if addresses.is_empty() {
        return Vec::new();
    }

    let sockets_by_port = read_listening_sockets_by_port();
    let mut is_local_cache: HashMap<IpAddr, bool> = HashMap::new();
    let mut by_address: Vec<(SocketAddr, Vec<&str>)> = Vec::with_capacity(addresses.len());
    for address in addresses {
        let Some(at_port) = sockets_by_port.get(&address.port()) else {
            by_address.push((address, Vec::new()));
            continue;
        };

        // A socket at 0.0.0.0 or [::] serves every address of this machine, but no address of another machine.
        let ip = address.ip().to_canonical();
        let is_local = *is_local_cache.entry(ip).or_insert_with(|| is_local_address(ip));
        let sockets = at_port
            .iter()
            .filter(|(bound, _)| is_local && (bound.is_unspecified() || *bound == ip))
            .map(|(_, socket)| socket.as_str());
        by_address.push((address, sockets.collect()));
    }

    let owners = find_socket_owners(by_address.iter().flat_map(|(_, sockets)| sockets).copied());
    by_address
        .iter()
        .map(|(address, sockets)| (*address, listener_group(sockets, &owners)))
        .collect()
}

/// Returns the listening TCP sockets at each port, each with the IP address that it is bound to.
fn read_listening_sockets_by_port() -> HashMap<u16, Vec<(IpAddr, String)>> {
    let mut sockets_by_port: HashMap<u16, Vec<(IpAddr, String)>> = HashMap::new();
    for table in ["/proc/net/tcp", "/proc/net/tcp6"] {
        for (bound, socket) in read_listening_sockets(table) {
            sockets_by_port
                .entry(bound.port())
                .or_default()
                .push((bound.ip(), socket));
        }
    }
    sockets_by_port
}

/// Returns the ids of the processes that have each of these sockets open.
fn find_socket_owners<'s>(sockets: impl Iterator<Item = &'s str>) -> HashMap<&'s str, Vec<u32>> {
    let mut owners: HashMap<&str, Vec<u32>> = sockets.map(|socket| (socket, Vec::new())).collect();
    if owners.is_empty() {
        return owners;
    }

    for id in process_ids() {
        let files = fs::read_dir(format!("/proc/{id}/fd")).into_iter().flatten().flatten();
        for target in files.filter_map(|file| fs::read_link(file.path()).ok()) {
            if let Some(ids) = target.to_str().and_then(|target| owners.get_mut(target)) {
                ids.push(id);
            }
        }
    }
    owners
}

/// Returns the processes that serve these sockets. The group is empty if one of them only forwards connections.
fn listener_group(sockets: &[&str], owners: &HashMap<&str, Vec<u32>>) -> ListenerGroup {
    let mut ids: Vec<u32> = sockets
        .iter()
        .filter_map(|socket| owners.get(socket))
        .flatten()
        .copied()
        .collect();
    ids.sort_unstable();
    ids.dedup();

    let process_name = |id: &u32| {
        fs::read_to_string(format!("/proc/{id}/comm"))
            .unwrap_or_default()
            .trim()
            .to_owned()
    };
    if ids.iter().any(|id| FORWARDERS.contains(&process_name(id).as_str())) {
        return Arc::default();
    }
    // Process 1 and the service manager only hold sockets for the services that they start.
    ids.retain(|id| *id != 1 && process_name(id) != KEEPER);
    ids.into()
}

/// Iterates over the ids of all processes.
pub(super) fn process_ids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns these processes and all their descendants. `parents` has the parent of each process.
fn process_tree(roots: &[u32], parents: &HashMap<u32, u32>) -> Vec<u32> {
    let is_in_tree = |mut id: u32| {
        // The limit prevents an endless loop: process ids may be reused during the search.
        for _ in 0..64 {
            if roots.contains(&id) {
                return true;
            }
            match parents.get(&id) {
                Some(parent) => id = *parent,
                None => return false,
            }
        }
        false
    };
    parents.keys().filter(|id| is_in_tree(**id)).copied().collect()
}

/// Reads the listening sockets from a table of the kernel, such as `/proc/net/tcp`: the address of each, and its name
/// in the open files of a process. They are the first ones in the table. The others are not read, because a busy
/// machine has very many.
fn read_listening_sockets(table: &str) -> Vec<(SocketAddr, String)> {
    let Ok(file) = File::open(table) else { return Vec::new() };
    let lines = BufReader::new(file).lines().map_while(Result::ok).skip(1);
    lines
        .map_while(|line| parse_listener(&line).map(|(address, inode)| (address, format!("socket:[{inode}]"))))
        .collect()
}

/// Parses a line of `/proc/net/tcp`. Returns the address and the inode of a listening socket, and `None` for other
/// sockets.
fn parse_listener(line: &str) -> Option<(SocketAddr, &str)> {
    let mut fields = line.split_ascii_whitespace();
    let local = fields.nth(1)?;
    let state = fields.nth(1)?;
    let inode = fields.nth(5)?;

    let (ip, port) = local.split_once(':')?;
    let address = SocketAddr::new(parse_kernel_ip(ip)?.to_canonical(), u16::from_str_radix(port, 16).ok()?);
    (state == LISTENS).then_some((address, inode))
}

/// Parses an address in the format of the kernel: words of 32 bits, each in the byte order of the machine.
fn parse_kernel_ip(hex: &str) -> Option<IpAddr> {
    let words: Vec<[u8; 4]> = (0..hex.len() / 8)
        .map(|index| {
            hex.get(index * 8..index * 8 + 8)
                .and_then(|word| u32::from_str_radix(word, 16).ok())
                .map(u32::to_ne_bytes)
        })
        .collect::<Option<_>>()?;
    match words[..] {
        [word] => Some(Ipv4Addr::from(word).into()),
        [_, _, _, _] => Some(Ipv6Addr::from(<[u8; 16]>::try_from(words.concat()).ok()?).into()),
        _ => None,
    }
}

/// Returns the parent of a process and its CPU time in user and kernel mode, in clock ticks. `process` is its id, or
/// `self`.
pub(super) fn read_process_stat(process: impl Display) -> Option<(u32, u64)> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The process name before the parenthesis may contain any character.
    let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(1);
    let parent = fields.next()?.parse().ok()?;
    let user_ticks: u64 = fields.nth(9)?.parse().ok()?;
    let kernel_ticks: u64 = fields.next()?.parse().ok()?;
    Some((parent, user_ticks + kernel_ticks))
}

/// Returns the time of all processors, including idle time, in clock ticks, and their number.
fn read_machine_ticks() -> Option<(u64, f64)> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_ascii_whitespace();
    let cpus = stat.lines().skip(1).take_while(|line| line.starts_with("cpu")).count();
    // The time of virtual machines is already included in the user time.
    let ticks = fields.take(8).filter_map(|field| field.parse::<u64>().ok()).sum();
    Some((ticks, u32::try_from(cpus).ok()?.into()))
}

/// Returns the memory of these processes in MB: the private memory of each, plus the largest shared memory once.
fn memory_mb(processes: &[u32]) -> Option<f64> {
    let read_pages = |id: &u32| {
        let statm = fs::read_to_string(format!("/proc/{id}/statm")).ok()?;
        let mut fields = statm.split(' ').skip(1).map_while(|field| field.parse::<u64>().ok());
        let resident = fields.next()?;
        let shared = fields.next()?;
        Some((resident, shared))
    };

    let mut private_pages = 0;
    let mut shared_pages = 0;
    for (resident, shared) in processes.iter().filter_map(read_pages) {
        private_pages += resident.saturating_sub(shared);
        shared_pages = shared.max(shared_pages);
    }

    let bytes = (private_pages + shared_pages) * rustix::param::page_size() as u64;
    #[expect(clippy::cast_precision_loss, reason = "it is shown in millions")]
    let mb = bytes as f64 / 1e6;
    (bytes > 0).then_some(mb)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use rustix::thread::{gettid, sched_setaffinity};

    use super::*;
    use crate::sys;

    #[test]
    fn the_usage_of_local_listeners_is_measured() {
        let (processes, now) = (ProcessMonitor::default(), sys::now());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, elsewhere) = (listener.local_addr().unwrap(), "192.0.2.1:80".parse().unwrap());
        let usage_after = |looks: u32| {
            let now = now + looks * MEASUREMENT_INTERVAL;
            assert!(processes.claim_due_measurement(now) && !processes.claim_due_measurement(now));
            processes.measure(now);
            assert_eq!(processes.usage_of(elsewhere, now), ResourceUsage::default());
            processes.usage_of(address, now)
        };
        assert_eq!(
            processes.usage_of(address, now),
            ResourceUsage::default(),
            "no usage before the first measurement"
        );
        let first = usage_after(0);
        assert!(first.memory_mb > Some(1.0), "{first:?}");
        assert_eq!(first.cpu_percent, None, "CPU usage needs two measurements");
        // Use the CPU until the kernel has counted it.
        let ticks = || read_process_stat(std::process::id()).unwrap().1;
        let start = ticks();
        while ticks() < start + 5 {}
        let second = usage_after(1);
        assert!(
            second.cpu_percent > Some(0.0) && second.cpu_percent <= Some(100.0),
            "{second:?}"
        );
        drop(listener);
        assert_eq!(usage_after(13), ResourceUsage::default());
    }

    #[test]
    fn the_smallest_quota_of_a_process_and_its_parents_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("system.slice/shop.service/cpu.max", "150000 100000"),
            ("system.slice/cpu.max", "max 100000"),
            ("cpu.max", "800000 200000"),
            ("cpu,cpuacct/docker/7/cpu.cfs_quota_us", "25000"),
            ("cpu,cpuacct/docker/7/cpu.cfs_period_us", "50000"),
            ("cpu,cpuacct/docker/cpu.cfs_quota_us", "-1"),
            ("cpu,cpuacct/docker/cpu.cfs_period_us", "100000"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        for (groups, expected) in [
            ("0::/system.slice/shop.service\n", vec![1.5, 4.0]),
            ("0::/system.slice/other.service\n", vec![4.0]),
            ("5:cpu,cpuacct:/docker/7\n1:name=systemd:/docker/7\n", vec![0.5]),
            ("", vec![]),
        ] {
            assert_eq!(cpu_quotas(groups, root.path()), expected, "{groups}");
        }
    }

    #[test]
    fn processes_may_use_the_processors_of_their_affinity() {
        let allowed = sched_getaffinity(None).unwrap();
        let first = (0..CpuSet::MAX_CPU).find(|cpu| allowed.is_set(*cpu)).unwrap();
        let pinned = std::thread::spawn(move || {
            let mut only = CpuSet::new();
            only.set(first);
            sched_setaffinity(None, &only).unwrap();
            available_cpus(&[gettid().as_raw_nonzero().get().unsigned_abs()])
        });
        let pinned = pinned.join().unwrap();
        assert!(pinned > 0.0 && pinned <= 1.0, "{pinned}");
        assert!(available_cpus(&[std::process::id()]) >= pinned);
    }

    #[test]
    fn known_addresses_are_kept_when_the_table_is_full() {
        let (processes, start) = (ProcessMonitor::default(), sys::now());
        let address = |number: usize| {
            let ip = Ipv4Addr::from_bits(0x0a00_0000 + u32::try_from(number).unwrap());
            SocketAddr::new(ip.into(), 80)
        };
        for number in 0..ADDRESSES_MAX {
            processes.usage_of(address(number), start);
        }
        let usage = ResourceUsage {
            memory_mb: Some(1.0),
            ..ResourceUsage::default()
        };
        lock(&processes.addresses).watched.get_mut(&address(0)).unwrap().1 = usage;
        let now = start + MEASUREMENT_INTERVAL;
        assert_eq!(processes.usage_of(address(0), now), usage);
        assert_eq!(
            processes.usage_of(address(ADDRESSES_MAX), now),
            ResourceUsage::default()
        );
        let watched = &lock(&processes.addresses).watched;
        assert_eq!(watched[&address(0)].0, now, "it was requested again");
        assert!(!watched.contains_key(&address(ADDRESSES_MAX)));
    }

    #[test]
    fn local_addresses_and_child_processes_are_recognized() {
        for (ip, expected) in [
            ("127.0.0.1", true),
            ("127.9.9.9", true),
            ("::1", true),
            ("192.0.2.1", false),
            ("2001:db8::1", false),
        ] {
            assert_eq!(is_local_address(ip.parse().unwrap()), expected, "{ip}");
        }
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let mut samples = ProcessSamples::default();
        let mut own_tree = || {
            samples.update_parents();
            process_tree(&[std::process::id()], &samples.parents)
        };
        let tree = own_tree();
        assert!(tree.contains(&std::process::id()) && tree.contains(&child.id()) && !tree.contains(&1));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!own_tree().contains(&child.id()));
    }

    #[test]
    fn the_kernel_lists_listening_sockets_before_connections() {
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        let _clients = addresses.map(|address| std::net::TcpStream::connect(address).unwrap());
        let found = read_listening_sockets("/proc/net/tcp");
        for address in addresses {
            assert_eq!(found.iter().filter(|(at, _)| *at == address).count(), 1, "{address}");
        }
    }

    #[test]
    fn listeners_are_parsed_from_the_format_of_the_kernel() {
        let line =
            "   0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000  0 0 4711 1 0 100 0 0 10 0";
        assert_eq!(parse_listener(line), Some(("127.0.0.1:8080".parse().unwrap(), "4711")));
        assert_eq!(
            parse_listener(&line.replace(" 0A ", " 01 ")),
            None,
            "a connection is not a listener"
        );
        assert_eq!(
            parse_kernel_ip("00000000000000000000000001000000"),
            Some(Ipv6Addr::LOCALHOST.into())
        );
        assert_eq!(
            parse_kernel_ip("0000000000000000FFFF00000100007F").map(|ip| ip.to_canonical()),
            Some(Ipv4Addr::LOCALHOST.into())
        );
    }
}
