//! Describes the machine and the versions of the programs, on which the results depend.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::thread::{CpuSet, Pid, sched_setaffinity};
use serde_json::{Value, json};

/// Returns the number of cores.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// Binds a thread to a core; `None`: the calling thread.
pub(crate) fn bind_thread(thread: Option<Pid>, core: usize) -> rustix::io::Result<()> {
    let mut cores = CpuSet::new();
    cores.set(core);
    sched_setaffinity(thread, &cores)
}

/// Returns the properties of the machine and the versions of the programs.
pub(crate) fn describe(evenkeel: Option<&Path>, new_nginx: &Path) -> Value {
    let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split_once(": "))
        .map_or("unknown", |(_, model)| model);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    json!({
        "cpu": model,
        "cores": cores(),
        "kernel": kernel.trim(),
        "evenkeel": evenkeel.map(|binary| first_line(&binary.display().to_string(), "--version")),
        "nginx": first_line("nginx", "-v"),
        "new-nginx": first_line(&new_nginx.display().to_string(), "-v"),
        "haproxy": first_line("haproxy", "-v"),
        "varnish": first_line("varnishd", "-V"),
        "h2load": first_line("h2load", "--version"),
        "wrk": first_line("wrk", "-v"),
    })
}

/// Formats the description as lines of text.
pub(crate) fn text(machine: &Value) -> String {
    let lines = machine
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, value)| match value {
            Value::String(text) => format!("{name}: {text}"),
            other => format!("{name}: {other}"),
        });
    lines.collect::<Vec<_>>().join("\n")
}

fn first_line(program: &str, option: &str) -> String {
    let found = cluster_tests::need::find(program).unwrap_or_else(|| program.into());
    let Ok(output) = Command::new(found).arg(option).output() else {
        return "not installed".to_owned();
    };
    let text = [output.stdout, output.stderr].concat();
    String::from_utf8_lossy(&text)
        .lines()
        .next()
        .unwrap_or_default()
        .trim()
        .to_owned()
}
