//! Puts load on one proxy and measures the CPU time that the proxy uses.

use std::process::Command;
use std::time::Duration;

use cluster_tests::nghttpd::grpc_message;
use serde::Serialize;

use crate::contender::Contender;
use crate::work::Work;

/// The result of one measurement.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measured {
    /// Number of successful requests.
    pub(crate) requests: u64,
    /// Successful requests per second.
    pub(crate) requests_per_second: f64,
    /// CPU time per request, in µs.
    pub(crate) cpu_us: f64,
    /// The 99th percentile of the latency, in µs. The load generator sends as fast as it gets responses, so use this
    /// only to compare proxies.
    pub(crate) latency_us_p99: f64,
    /// Number of requests that failed or got an error response.
    pub(crate) failed: u64,
    /// Resident memory at the end, in KiB.
    pub(crate) resident_kib: u64,
}

/// Puts load on a proxy for `time`, over this number of kept connections.
pub(crate) fn measure(contender: &Contender, work: Work, connections: u32, time: Duration, core: usize) -> Measured {
    if work == Work::Handshake {
        return measure_handshakes(contender, work, time, core);
    }
    if work.is_http2() {
        return measure_http2(contender, work, connections, time, core);
    }
    let scheme = if work.is_over_tls() { "https" } else { "http" };
    let url = format!("{scheme}://{}{}", contender.address, work.path());
    let before = contender.cpu_time();
    let output = Command::new("taskset")
        .args(["--cpu-list", &core.to_string(), "wrk", "--latency", "--threads", "1"])
        .args(["--connections", &connections.to_string(), "--duration", &format!("{}s", time.as_secs())])
        .args(work.field().iter().flat_map(|field| ["--header", field]))
        .arg(&url)
        .output()
        .expect("wrk runs");
    let cpu = contender.cpu_time() - before;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let requests = number_before(&stdout, " requests in ").unwrap_or(0.0);
    assert!(output.status.success() && requests > 0.0, "wrk: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    Measured {
        requests: count(requests),
        requests_per_second: number_after(&stdout, "Requests/sec:").unwrap_or(0.0),
        cpu_us: cpu.as_secs_f64() * 1e6 / requests,
        latency_us_p99: stdout
            .lines()
            .find_map(|line| line.trim().strip_prefix("99%"))
            .and_then(microseconds)
            .unwrap_or(0.0),
        failed: count(number_after(&stdout, "Non-2xx or 3xx responses:").unwrap_or(0.0)) + socket_errors(&stdout),
        resident_kib: contender.resident_bytes() / 1024,
    }
}

/// Measures full TLS handshakes with a client that connects again and again. wrk cannot do this, because it resumes
/// sessions.
fn measure_handshakes(contender: &Contender, work: Work, time: Duration, core: usize) -> Measured {
    let before = contender.cpu_time();
    let output = Command::new("taskset")
        .args([
            "--cpu-list",
            &core.to_string(),
            "openssl",
            "s_time",
            "-new",
            "-connect",
            &contender.address.to_string(),
        ])
        .args(["-www", work.path(), "-time", &time.as_secs().to_string()])
        .output()
        .expect("openssl runs");
    let cpu = contender.cpu_time() - before;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let requests = number_before(&stdout, " connections in ").unwrap_or(0.0);
    assert!(output.status.success() && requests > 0.0, "openssl: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    Measured {
        requests: count(requests),
        requests_per_second: requests / time.as_secs_f64(),
        cpu_us: cpu.as_secs_f64() * 1e6 / requests,
        // openssl does not report latency.
        latency_us_p99: 0.0,
        failed: 0,
        resident_kib: contender.resident_bytes() / 1024,
    }
}

/// Measures HTTP/2 with as many streams as there would be connections, eight per connection.
fn measure_http2(contender: &Contender, work: Work, connections: u32, time: Duration, core: usize) -> Measured {
    const STREAMS: u32 = 8;
    let message = tempfile::NamedTempFile::new().expect("can create a temporary file");
    std::fs::write(&message, grpc_message()).expect("can write to the temporary file");
    let data = format!("--data={}", message.path().display());
    let of_call = [&data, "--header=content-type: application/grpc", "--header=te: trailers"];
    let before = contender.cpu_time();
    let output = Command::new("taskset")
        .args(["--cpu-list", &core.to_string(), "h2load", "--threads", "1"])
        .args([
            "--clients",
            &connections.div_ceil(STREAMS).to_string(),
            "--max-concurrent-streams",
            &STREAMS.to_string(),
        ])
        .args(["--duration", &time.as_secs().to_string()])
        .args(of_call.iter().filter(|_| work == Work::Grpc))
        .arg(format!("https://{}{}", contender.address, work.path()))
        .output()
        .expect("h2load runs");
    let cpu = contender.cpu_time() - before;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let requests = number_before(&stdout, " succeeded, ").unwrap_or(0.0);
    let is_http2 = stdout.contains("Application protocol: h2");
    assert!(
        output.status.success() && requests > 0.0 && is_http2,
        "h2load: {stdout}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Measured {
        requests: count(requests),
        requests_per_second: requests / time.as_secs_f64(),
        cpu_us: cpu.as_secs_f64() * 1e6 / requests,
        // h2load does not report latency.
        latency_us_p99: 0.0,
        failed: count(number_before(&stdout, " failed, ").unwrap_or(0.0)),
        resident_kib: contender.resident_bytes() / 1024,
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "counts of a few seconds are whole and small"
)]
fn count(number: f64) -> u64 {
    number as u64
}

/// Returns the number before `mark`.
fn number_before(text: &str, mark: &str) -> Option<f64> {
    text.split(mark).next().filter(|front| front.len() < text.len())?.split_whitespace().last()?.parse().ok()
}

/// Returns the number after `mark`.
fn number_after(text: &str, mark: &str) -> Option<f64> {
    text.split_once(mark)?.1.split_whitespace().next()?.parse().ok()
}

/// Returns the sum of the numbers in `Socket errors: connect 0, read 0, write 0, timeout 0`.
fn socket_errors(text: &str) -> u64 {
    let Some(line) = text.lines().find_map(|line| line.trim().strip_prefix("Socket errors:")) else { return 0 };
    line.split([' ', ',']).filter_map(|word| word.parse::<u64>().ok()).sum()
}

/// Converts `812.00us`, `1.53ms` or `0.90s` to µs.
fn microseconds(text: &str) -> Option<f64> {
    let text = text.trim();
    let (number, factor) = if let Some(number) = text.strip_suffix("us") {
        (number, 1.0)
    } else if let Some(number) = text.strip_suffix("ms") {
        (number, 1e3)
    } else {
        (text.strip_suffix('s')?, 1e6)
    };
    Some(number.parse::<f64>().ok()? * factor)
}
