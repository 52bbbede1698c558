//! Reads memory, CPU time and open files of processes, and the CPU time of the machine, from `/proc`.

use std::fs;
use std::time::Duration;

/// Returns the resident memory of a process, in bytes.
pub fn resident_bytes(pid: u32) -> u64 {
    status_bytes(pid, "VmRSS:")
}

/// Returns the resident memory of a process without the pages of its program and of other files, in bytes.
pub fn anonymous_bytes(pid: u32) -> u64 {
    status_bytes(pid, "RssAnon:")
}

/// Returns the peak resident memory of a process since its start or since [`forget_peak`], in bytes.
pub fn peak_resident_bytes(pid: u32) -> u64 {
    status_bytes(pid, "VmHWM:")
}

/// Returns the resident memory of a process that mapped files take, such as its program, in bytes.
pub fn resident_file_bytes(pid: u32) -> u64 {
    status_bytes(pid, "RssFile:")
}

/// Resets the peak resident memory to the current value, and returns it.
pub fn forget_peak(pid: u32) -> u64 {
    // proc(5): 5 resets the high water mark.
    fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("can reset the peak memory of the process");
    peak_resident_bytes(pid)
}

fn status_bytes(pid: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process is running");
    let kilobytes = status
        .lines()
        .find_map(|line| line.strip_prefix(field)?.trim().strip_suffix(" kB")?.parse().ok());
    kilobytes.map_or_else(|| panic!("no {field} in {status}"), |kilobytes: u64| kilobytes * 1024)
}

/// Returns the CPU time of all threads of a process, in user and kernel mode, as the scheduler counts it in
/// nanoseconds.
///
/// `/proc/<pid>/stat` counts in ticks of 10 ms, which is too coarse for short measurements. The time of threads that
/// have ended is missing, so use this only for processes that keep their threads.
pub fn cpu_time(pid: u32) -> Duration {
    cpu_time_by_thread(pid).map(|(_, time)| time).sum()
}

/// Returns the ID and the CPU time of each thread of a process; see [`cpu_time`].
pub fn cpu_time_by_thread(pid: u32) -> impl Iterator<Item = (u32, Duration)> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process is running");
    threads.filter_map(|thread| {
        let thread = thread.ok()?;
        let nanoseconds = fs::read_to_string(thread.path().join("schedstat"))
            .ok()?
            .split(' ')
            .next()?
            .parse()
            .ok()?;
        Some((
            thread.file_name().to_str()?.parse().ok()?,
            Duration::from_nanos(nanoseconds),
        ))
    })
}

/// The CPU time of all cores since the machine started, in the ticks of `/proc/stat`.
#[derive(Clone, Copy, Debug)]
pub struct MachineTicks {
    cores: usize,
    total: u64,
    /// Time in which a core was idle, or ran a process with a low priority.
    spare: u64,
}

impl MachineTicks {
    /// Reads the current values.
    pub fn read() -> Self {
        Self::parse(&fs::read_to_string("/proc/stat").expect("can read the statistics of the kernel"))
    }

    fn parse(statistics: &str) -> Self {
        // The first line has the sums of the lines of all cores.
        let mut lines = statistics.lines().filter(|line| line.starts_with("cpu"));
        let sums = lines.next().expect("the statistics have CPU times").split_whitespace();
        let ticks = Vec::from_iter(sums.skip(1).map(|sum| sum.parse::<u64>().expect("ticks are a number")));
        let [user, nice, system, idle, iowait, irq, softirq, steal, ..] = ticks[..] else {
            panic!("CPU times are missing in {statistics}");
        };
        let spare = nice + idle + iowait;
        Self {
            cores: lines.count(),
            total: spare + user + system + irq + softirq + steal,
            spare,
        }
    }

    /// Returns the mean number of cores that a process with the usual priority could have had since `before`.
    pub fn spare_cores_since(self, before: Self) -> f64 {
        // proc(5): `iowait` can decrease.
        let spare = self.spare.saturating_sub(before.spare);
        let total = self.total.saturating_sub(before.total).max(1);
        self.cores as f64 * spare as f64 / total as f64
    }
}

/// Returns how often a thread has slept and woken up; 0 if it has ended.
pub fn wake_ups(pid: u32, thread: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/task/{thread}/status")).unwrap_or_default();
    status
        .lines()
        .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse().ok())
        .unwrap_or(0)
}

/// Returns the IDs of the threads with this name.
pub fn threads_named(pid: u32, name: &str) -> Vec<u32> {
    let is_named = |id| fs::read_to_string(format!("/proc/{pid}/task/{id}/comm")).is_ok_and(|comm| comm.trim() == name);
    let ids = cpu_time_by_thread(pid).map(|(id, _)| id);
    ids.filter(|id| is_named(*id)).collect()
}

/// Returns the CPU time of the threads with this name.
pub fn cpu_time_of_threads(pid: u32, name: &str) -> Duration {
    let named = threads_named(pid, name);
    cpu_time_by_thread(pid)
        .filter(|(id, _)| named.contains(id))
        .map(|(_, time)| time)
        .sum()
}

/// Returns the bytes received and sent by an interface in the network namespace of the calling thread.
pub fn interface_bytes(interface: &str) -> (u64, u64) {
    let columns = interface_columns(interface);
    (columns[0], columns[8])
}

/// Returns the packets sent by an interface in the network namespace of the calling thread.
pub fn interface_packets_sent(interface: &str) -> u64 {
    interface_columns(interface)[9]
}

fn interface_columns(interface: &str) -> Vec<u64> {
    let table = fs::read_to_string("/proc/thread-self/net/dev").expect("can read the table of interfaces");
    let row = table
        .lines()
        .find_map(|line| line.trim_start().strip_prefix(interface)?.strip_prefix(':'));
    let row = row.unwrap_or_else(|| panic!("no interface {interface} in {table}"));
    row.split_whitespace()
        .filter_map(|column| column.parse().ok())
        .collect()
}

/// Returns the running child processes of `pid`.
pub fn children(pid: u32) -> Vec<u32> {
    let list = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    list.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

/// Returns the number of open file descriptors of a process.
pub fn open_files(pid: u32) -> usize {
    fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peak_memory_remains_until_it_is_reset() {
        // Other tests use memory of the same process, but far less.
        const BYTES: usize = 256 << 20;
        let own = std::process::id();
        let before = forget_peak(own);
        let memory = vec![1_u8; BYTES];
        assert!(std::hint::black_box(&memory).iter().all(|&byte| byte == 1));
        drop(memory);
        let (peak, after) = (peak_resident_bytes(own), forget_peak(own));
        let grown = |to: u64| to.saturating_sub(before);
        assert!(grown(peak) > BYTES as u64 / 2, "from {before} to {peak}");
        assert!(
            grown(after) < BYTES as u64 / 2,
            "from {before} to {after}: the reset must forget the freed memory"
        );
    }

    #[test]
    fn idle_cores_and_those_with_work_of_a_low_priority_are_spare() {
        let of_two_cores = |sums| MachineTicks::parse(&format!("cpu  {sums}\ncpu0 1\ncpu1 1\nintr 7\n"));
        let before = of_two_cores("100 100 100 100 100 100 100 100 0 0");
        let after = of_two_cores("140 110 120 110 105 105 105 105 0 0");
        assert_eq!(after.spare_cores_since(before), 0.5);
    }
}
