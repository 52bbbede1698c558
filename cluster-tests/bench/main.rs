//! Compares the CPU time per request of Evenkeel, nginx and HAProxy on the same workload, as the kernel measures it.
//!
//! Each proxy has one worker on one core; the load generator and the upstream nodes share another core. A round
//! measures every proxy once, in rotating order, so that other activity on the machine affects all proxies equally.
//! Ratios are computed within a round, and the report shows their median.

mod balance;
mod bulk_node;
mod contender;
mod distance;
mod handshakes;
mod machine;
mod many_files;
mod many_sites;
mod measure;
mod origin;
mod paced;
mod peers;
mod readers;
mod rivals;
mod table;
mod work;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use cluster_tests::nginx::STREAM_MODULE;
use cluster_tests::{binary, need, report};
use serde_json::json;

use crate::balance::BalanceScenario;
use crate::contender::{Contender, Kind};
use crate::measure::Load;
use crate::origin::Origin;
use crate::table::Outcome;
use crate::work::{Clients, Job, Work};

/// The core of the proxies.
const PROXY_CORE: usize = 0;
/// The core of the load generator and the upstream nodes.
const LOAD_CORE: usize = 1;
/// Duration of a run before the first round, which fills caches and opens connections.
const WARM_UP: Duration = Duration::from_millis(500);

#[derive(Parser)]
#[command(about = "Compare the CPU time per request of Evenkeel, nginx and HAProxy on the same workload")]
#[command(after_help = format!("Workloads:\n{}", work::list()))]
struct Arguments {
    /// Workloads to measure; the default is all but pair-1m and limit
    #[arg(long, value_delimiter = ',', value_parser = Work::parse)]
    works: Vec<Work>,
    /// Proxies to measure: evenkeel, nginx, new-nginx, haproxy, varnish
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "evenkeel,nginx,new-nginx,haproxy,varnish"
    )]
    only: Vec<Kind>,
    /// Path of a later nginx, which is measured if it exists: micromamba create -p target/nginx -c conda-forge
    /// nginx=1.30
    #[arg(long, default_value = "target/nginx/sbin/nginx")]
    new_nginx: PathBuf,
    /// Number of rounds; each measures every proxy once
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of one measurement, in seconds
    #[arg(long, default_value = "0.5", value_parser = parse_seconds)]
    seconds: Duration,
    /// Number of clients, unless the workload names one
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    connections: u32,
    /// Measure only three rounds, for a first impression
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
    /// Measure only the time that a client waits at a round trip of 50 ms; needs root
    #[arg(long, conflicts_with_all = ["works", "api_reads"])]
    distance: bool,
    /// Measure only how well nodes are chosen, in these scenarios or in all: equal, costly, slow, failing, overload, database
    #[arg(long, num_args = 0.., value_delimiter = ',', value_parser = BalanceScenario::parse, conflicts_with_all = ["works", "api_reads", "distance"])]
    balance: Option<Vec<BalanceScenario>>,
    /// Write a plot of the scenarios to this file as SVG
    #[arg(long, requires = "balance")]
    plot: Option<PathBuf>,
    /// Write every measurement to this file as JSON
    #[arg(long)]
    json: Option<PathBuf>,
}

impl Arguments {
    /// Starts the proxies that take part in a workload.
    fn start_contenders(&self, work: Work, binary: Option<&Path>, origin: &Origin) -> Vec<Contender> {
        let start = |kind| {
            let program = match kind {
                Kind::Evenkeel | Kind::OneWorker => binary.map(Path::to_owned),
                Kind::Before => self.before.clone(),
                Kind::Nginx => need::find("nginx"),
                Kind::NewNginx => self.new_nginx.canonicalize().ok(),
                Kind::Haproxy => need::find("haproxy"),
                Kind::Varnish => need::find("varnishd"),
            };
            Contender::start(kind, &program?, work, origin)
        };
        let kinds = self.only.iter().copied().chain([Kind::Before, Kind::OneWorker]);
        kinds.filter_map(start).collect()
    }
}

fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (0.2..=60.0).contains(seconds));
    seconds
        .map(Duration::from_secs_f64)
        .ok_or("use a number from 0.2 to 60")
}

fn main() -> ExitCode {
    let mut arguments = Arguments::parse();
    if arguments.quick {
        arguments.rounds = 3;
    }
    evenkeel::sys::raise_descriptor_limit();
    for program in ["wrk", "taskset", "h2load", "nghttpd", "nginx"] {
        if need::find(program).is_none() {
            report::print_error(&format!(
                "{program} is not installed, but the benchmark requires it (Debian: apt install wrk \
                    nghttp2-client nghttp2-server nginx-light libnginx-mod-stream haproxy varnish)"
            ));
            return ExitCode::FAILURE;
        }
    }
    if !Path::new(STREAM_MODULE).exists() {
        report::print_error("nginx lacks its module for TCP (Debian: apt install libnginx-mod-stream)");
        return ExitCode::FAILURE;
    }
    if machine::cores() < 2 {
        report::print_error("this machine has one core, but the proxies and the load generator need one each");
        return ExitCode::FAILURE;
    }
    let binary = arguments.only.contains(&Kind::Evenkeel).then(|| {
        arguments
            .binary
            .clone()
            .unwrap_or_else(|| binary::build(binary::Build::Dist))
    });
    let machine = machine::describe(binary.as_deref(), &arguments.new_nginx);
    report::line(&machine::text(&machine));
    let json = if arguments.distance {
        json!({ "machine": machine, "distance": distance::run(&arguments, binary.as_deref()) })
    } else if let Some(scenarios) = &arguments.balance {
        let (rows, plot) = balance::run(scenarios, &arguments, binary.as_deref());
        if !write_if_wanted(arguments.plot.as_deref(), &plot) {
            return ExitCode::FAILURE;
        }
        json!({ "machine": machine, "balance": rows })
    } else if let (Some(reads), Some(binary)) = (arguments.api_reads, binary.as_deref()) {
        let origin = Origin::start(LOAD_CORE);
        let Some(found) = readers::run(reads, &arguments, binary, &origin) else {
            return ExitCode::FAILURE;
        };
        json!({ "machine": machine, "api_reads": found })
    } else {
        let origin = Origin::start(LOAD_CORE);
        let works = if arguments.works.is_empty() {
            work::USUAL.iter()
        } else {
            arguments.works.iter()
        };
        let outcomes: Vec<Outcome> = works
            .filter_map(|&work| run(work, &arguments, binary.as_deref(), &origin))
            .collect();
        report::line(&table::summary(&outcomes));
        table::json(&machine, &outcomes)
    };
    if !write_if_wanted(arguments.json.as_deref(), &format!("{json:#}\n")) {
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Writes a file if there is a path for it. Returns false if that has failed.
fn write_if_wanted(file: Option<&Path>, content: &str) -> bool {
    let Some(file) = file else { return true };
    std::fs::write(file, content)
        .inspect_err(|error| report::print_error(&format!("cannot write {}: {error}", file.display())))
        .is_ok()
}

/// Measures one workload and prints its table; returns `None` if no proxy supports it.
fn run(work: Work, arguments: &Arguments, binary: Option<&Path>, origin: &Origin) -> Option<Outcome> {
    if matches!(work.job, Job::ManyFiles(_)) && origin.root(work).is_none() {
        report::print_notice(&format!("{} is left out, because it needs root", work.name));
        return None;
    }
    let contenders = arguments.start_contenders(work, binary, origin);
    let idle_costs = if work.job == Job::ManySites && work.is_over_tls() {
        many_sites::measure_idle_costs(&contenders)
    } else {
        Vec::new()
    };

    let warm_up = Load {
        work,
        origin,
        connections: arguments.connections,
        time: WARM_UP,
        rate: None,
    };
    let greatest = contenders
        .iter()
        .map(|of| warm_up.measure(of).requests_per_second)
        .max_by(f64::total_cmp)?;
    let load = Load {
        time: arguments.seconds,
        rate: (work.clients == Clients::Paced).then_some(greatest / 2.0),
        ..warm_up
    };
    let measure_round = |round: usize| {
        let in_turn = contenders.iter().cycle().skip(round).take(contenders.len());
        in_turn
            .map(|contender| (contender.kind, load.measure(contender)))
            .collect()
    };
    let outcome = Outcome {
        work,
        rounds: (0..arguments.rounds as usize).map(measure_round).collect(),
        idle_costs,
    };
    report::line(&table::text(&outcome));
    Some(outcome)
}
