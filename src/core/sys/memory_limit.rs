//! The memory that this process may use.

use std::fs;
use std::path::Path;

use super::node_processes::control_group_folders;

/// The files with limits of a control group. The last is that of version 1.
const LIMIT_FILES: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];

/// Returns the memory of the machine, or the limit of this process's control group if that is lower. Returns `None` if
/// the system provides neither.
pub fn memory_limit_bytes() -> Option<u64> {
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    lowest_limit(&meminfo, &groups, Path::new("/sys/fs/cgroup"))
}

fn lowest_limit(meminfo: &str, groups: &str, root: &Path) -> Option<u64> {
    let folders = control_group_folders(groups, root);
    let files = folders
        .iter()
        .flat_map(|folder| LIMIT_FILES.map(|name| folder.join(name)));
    let limits = files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok());
    limits.chain(machine_bytes(meminfo)).min()
}

fn machine_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.split_whitespace().next()?.parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_machine_and_all_enclosing_groups_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("slice/service/memory.max", "max\n"),
            ("slice/memory.max", "5000\n"),
            ("memory/old/memory.limit_in_bytes", "7000\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }

        let limit = |groups| lowest_limit("MemTotal:     8 kB\nMemFree: 1 kB\n", groups, root.path());
        assert_eq!(limit("0::/slice/service\n"), Some(5_000));
        assert_eq!(limit("4:memory:/old\n"), Some(7_000));
        assert_eq!(limit("0::/other\n"), Some(8_192));
        assert_eq!(lowest_limit("", "", root.path()), None);
    }
}
