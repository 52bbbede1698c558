//! Compares the CPU time per request of Evenkeel, nginx and HAProxy on the same workload, as the kernel measures it.
//!
//! Each proxy has one worker on one core; the load generator and the upstream nodes share another core. A round
//! measures every proxy once, in rotating order, so that other activity on the machine affects all proxies equally.
//! Ratios are computed within a round, and the report shows their median.

mod contender;
mod machine;
mod measure;
mod pair;
mod readers;
mod table;
mod work;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use cluster_tests::{binary, need, report};
use serde_json::json;

use crate::contender::{Contender, Kind};
use crate::measure::Measured;
use crate::work::{Origin, Work};

/// The core of the proxies.
const PROXY_CORE: usize = 0;
/// The core of the load generator and the upstream nodes.
const LOAD_CORE: usize = 1;
/// Duration of a run before the first round, which fills caches and opens connections.
const WARM_UP: Duration = Duration::from_secs(1);

#[derive(Parser)]
#[command(about = "Compare the CPU time per request of Evenkeel, nginx and HAProxy on the same workload")]
struct Arguments {
    /// Workloads: http (128 bytes), limit (the same with a rate limit, only Evenkeel), http-1m (1 MiB), https and
    /// https-1m (the same over TLS), http2 and http2-1m (the same over HTTP/2 with TLS), http2-nodes (HTTP/2 on both
    /// sides), grpc (unary calls), handshake and resume (a new TLS connection for each request, with a full handshake
    /// or a resumed session), tcp and tcp-1m (the same through a TCP proxy), pair and pair-1m (through two peers, or
    /// two nginx with TLS between them)
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "http,http-1m,https,https-1m,http2,http2-1m,http2-nodes,grpc,handshake,resume,tcp,tcp-1m,pair"
    )]
    works: Vec<Work>,
    /// Proxies to measure: evenkeel, nginx, new-nginx, haproxy
    #[arg(long, value_delimiter = ',', default_value = "evenkeel,nginx,new-nginx,haproxy")]
    only: Vec<Kind>,
    /// Path of a later nginx, which is measured if it exists: micromamba create -p target/nginx -c conda-forge
    /// nginx=1.30
    #[arg(long, default_value = "target/nginx/sbin/nginx")]
    new_nginx: PathBuf,
    /// Number of rounds; each measures every proxy once
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of one measurement, in seconds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Number of client connections, which are kept open
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    connections: u32,
    /// Measure only three rounds of one second, for a first impression
    #[arg(long)]
    quick: bool,
    /// Path of the evenkeel binary to measure; the default is a `dist` build of this source
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Path of another evenkeel binary to compare with in every round, to measure the cost of a change
    #[arg(long, requires = "binary")]
    before: Option<PathBuf>,
    /// Measure only how much this number of API reads per second slows down the worker that serves requests
    #[arg(long, conflicts_with_all = ["works", "only", "before"], value_parser = clap::value_parser!(u32).range(4..=20_000))]
    api_reads: Option<u32>,
    /// Number of dashboards that stay open beside the API reads
    #[arg(long, default_value_t = 10, requires = "api_reads", value_parser = clap::value_parser!(u32).range(0..=50))]
    dashboards: u32,
    /// Write every measurement to this file as JSON
    #[arg(long)]
    json: Option<PathBuf>,
}

/// The measurements of one workload.
struct Outcome {
    work: Work,
    rounds: Vec<Vec<(Kind, Measured)>>,
}

fn main() -> ExitCode {
    let mut arguments = Arguments::parse();
    if arguments.quick {
        (arguments.rounds, arguments.seconds) = (3, 1);
    }
    for program in ["wrk", "taskset", "openssl", "h2load"] {
        if need::find(program).is_none() {
            report::print_error(&format!(
                "{program} is not installed, but the load generator requires it \
                    (Debian: apt install wrk util-linux openssl nghttp2-client)"
            ));
            return ExitCode::FAILURE;
        }
    }
    if machine::cores() < 2 {
        report::print_error("this machine has one core, but the proxies and the load generator need one each");
        return ExitCode::FAILURE;
    }
    let binary = arguments
        .only
        .contains(&Kind::Evenkeel)
        .then(|| arguments.binary.clone().unwrap_or_else(|| binary::build(binary::Build::Dist)));
    let machine = machine::describe(binary.as_deref(), &arguments.new_nginx);
    report::line(&machine::text(&machine));
    let origin = Origin::start(LOAD_CORE);
    let json = if let (Some(reads), Some(binary)) = (arguments.api_reads, binary.as_deref()) {
        let Some(found) = readers::run(reads, &arguments, binary, &origin) else { return ExitCode::FAILURE };
        json!({ "machine": machine, "api_reads": found })
    } else {
        let works = arguments.works.iter();
        let outcomes: Vec<Outcome> =
            works.filter_map(|&work| run(work, &arguments, binary.as_deref(), &origin)).collect();
        table::json(&machine, &outcomes)
    };
    if let Some(file) = &arguments.json
        && let Err(error) = std::fs::write(file, format!("{json:#}\n"))
    {
        report::print_error(&format!("cannot write {}: {error}", file.display()));
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Measures one workload and prints its table; returns `None` if no proxy supports it.
fn run(work: Work, arguments: &Arguments, binary: Option<&std::path::Path>, origin: &Origin) -> Option<Outcome> {
    let settings = work.settings(origin, PROXY_CORE);
    let client = work.is_over_tls().then(|| origin.client());
    let before = arguments.before.as_deref();
    let (nginx, new_nginx) = (need::find("nginx"), arguments.new_nginx.canonicalize().ok());
    let kinds = arguments.only.iter().copied().chain(before.map(|_| Kind::Before));
    let contenders: Vec<Contender> = kinds
        .filter(|kind| work != Work::Limit || matches!(kind, Kind::Evenkeel | Kind::Before))
        .filter_map(|kind| {
            let binary = match kind {
                Kind::Before => before,
                Kind::Nginx => nginx.as_deref(),
                Kind::NewNginx => new_nginx.as_deref(),
                Kind::Evenkeel | Kind::Haproxy => binary,
            };
            if matches!(work, Work::Pair | Work::Pair1m) {
                return Contender::start_pair(kind, &settings, binary, &origin.certificate);
            }
            Contender::start(kind, &settings, binary, client.as_ref())
        })
        .collect();
    if contenders.is_empty() {
        return None;
    }
    let load = |contender: &Contender, time| measure::measure(contender, work, arguments.connections, time, LOAD_CORE);
    for contender in &contenders {
        load(contender, WARM_UP);
    }
    let mut rounds = Vec::new();
    for round in 0..arguments.rounds as usize {
        let mut measured: Vec<(Kind, Measured)> = Vec::new();
        for turn in 0..contenders.len() {
            let contender = &contenders[(round + turn) % contenders.len()];
            measured.push((contender.kind, load(contender, Duration::from_secs(arguments.seconds))));
        }
        rounds.push(measured);
    }
    let outcome = Outcome { work, rounds };
    report::line(&table::text(&outcome));
    Some(outcome)
}

/// Returns the name of a value on the command line.
fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map_or_else(|| "before".to_owned(), |value| value.get_name().to_owned())
}
