//! Simulates a cluster from a seed: `simulate --seed 0x51 --peers 5 --nodes 20 --minutes 5 --scenario fault-injector`.
//!
//! It prints one line per event, starting with the virtual time in milliseconds, then the measured figures and the hash
//! of the trace. The same seed produces the same lines. If an invariant is violated, it prints which one and the
//! command to replay the run, and exits with 1.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{Parser, ValueEnum};
use cluster_tests::report;
use cluster_tests::simulation::Violation;
use cluster_tests::simulation::scenario::{Plan, Scenario, simulate};
use cluster_tests::simulation::system;
use cluster_tests::simulation::trace::{Trace, print_line};
use evenkeel_core::telemetry::log;

#[derive(Parser)]
#[command(about = "Simulates a cluster from a seed", args_override_self = true)]
struct Arguments {
    /// Seed for all random decisions, decimal, or hexadecimal after 0x.
    #[arg(long, default_value = "0x51", value_parser = seed)]
    seed: u64,
    /// Number of peers, at least 2.
    #[arg(default_value_if("scenario", "transient-peers", "9"))]
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(2..=120))]
    peers: u16,
    /// Number of nodes.
    #[arg(default_value_if("scenario", "many-sites", "300"))]
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    nodes: u16,
    /// Duration in virtual minutes.
    #[arg(long, default_value_t = 5.0, value_parser = minutes)]
    minutes: f64,
    /// Scenario that the cluster goes through.
    #[arg(long, value_enum, default_value_t = Scenario::FaultInjector)]
    scenario: Scenario,
    /// Run only the cases of the scenario whose names contain this text.
    #[arg(long)]
    case: Option<String>,
    /// Print only figures, no events.
    #[arg(long)]
    quiet: bool,
    /// Print the log of all peers to standard error.
    #[arg(long)]
    log: bool,
}

fn seed(text: &str) -> Result<u64, std::num::ParseIntError> {
    text.strip_prefix("0x")
        .map_or_else(|| text.parse(), |digits| u64::from_str_radix(digits, 16))
}

fn minutes(text: &str) -> Result<f64, &'static str> {
    let minutes = text.parse().ok().filter(|minutes| (0.02..=10_000.0).contains(minutes));
    minutes.ok_or("use a number from 0.02 to 10000")
}

/// Runs the scenario in a new process, or each of its selected cases in one. So a case gets the same random numbers
/// whether others run or not. Returns true if all have succeeded.
fn run_in_new_processes(arguments: &Arguments) -> Result<bool, String> {
    let run = |more_arguments: &[&str]| match system::run_again_fixed(arguments.seed, more_arguments) {
        Ok(status) if status.code().is_none() => Err(format!("the simulation has not finished: {status}")),
        Ok(status) => Ok(status.success()),
        Err(error) => Err(format!("cannot start the simulation: {error}")),
    };
    let names = arguments.scenario.case_names();
    if names.is_empty() {
        return match arguments.case {
            None => run(&[]),
            Some(_) => Err("this scenario has no cases; leave out --case".to_owned()),
        };
    }

    let part = arguments.case.as_deref().unwrap_or_default();
    let selected: Vec<&str> = names.iter().copied().filter(|name| name.contains(part)).collect();
    if selected.is_empty() {
        return Err(format!("no case has this name; use one of {names:?}"));
    }

    let mut have_all_succeeded = true;
    for name in selected {
        have_all_succeeded &= run(&["--case", name])?;
    }
    Ok(have_all_succeeded)
}

/// Runs a simulation, and fails if a task has panicked. The runtime would only end that task, such as one connection.
fn forbid_panics(run: impl FnOnce() -> Result<u64, Violation>) -> Result<u64, Violation> {
    static HAS_PANICKED: AtomicBool = AtomicBool::new(false);
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        HAS_PANICKED.store(true, Ordering::Relaxed);
        print_panic(panic);
    }));

    let number = run()?;
    if HAS_PANICKED.load(Ordering::Relaxed) {
        return Err(Violation("a task has panicked".to_owned()));
    }
    Ok(number)
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let plan = Plan {
        seed: arguments.seed,
        peers: usize::from(arguments.peers),
        nodes: usize::from(arguments.nodes),
        duration: Duration::from_secs_f64(arguments.minutes * 60.0),
        scenario: arguments.scenario,
        case: arguments.case.clone(),
    };

    if !system::is_fixed() {
        return match plan.check_size().and_then(|()| run_in_new_processes(&arguments)) {
            Ok(true) => ExitCode::SUCCESS,
            Ok(false) => ExitCode::FAILURE,
            Err(error) => {
                report::print_error(&error);
                ExitCode::FAILURE
            }
        };
    }

    system::end_with_parent();
    if arguments.log {
        let settings = log::LogSettings {
            level: log::LogLevel::Debug,
            ..log::LogSettings::default()
        };
        log::init(&settings).expect("the log is initialized only once");
    }
    match forbid_panics(|| simulate(&plan, &mut Trace::new(arguments.quiet))) {
        Ok(number) => {
            print_line(&format!("trace {number:#018x}"));
            ExitCode::SUCCESS
        }
        Err(violation) => {
            let Arguments {
                seed,
                peers,
                nodes,
                minutes,
                ..
            } = arguments;
            let scenario = arguments.scenario.to_possible_value().expect("no scenario is hidden");
            let scenario = scenario.get_name();
            let case = plan.case.map(|name| format!(" --case \"{name}\"")).unwrap_or_default();
            report::print_error(&format!("violated: {}", violation.0));
            report::print_error(&format!(
                "replay: cargo run -p cluster-tests --bin simulate -- \
                 --seed {seed:#x} --peers {peers} --nodes {nodes} --minutes {minutes} --scenario {scenario}{case}"
            ));
            ExitCode::FAILURE
        }
    }
}
