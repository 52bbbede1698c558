//! `evenkeel health`: the health of the cluster as an exit code, for scripts and monitoring.

use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use serde_json::Value;
use tokio::time::sleep;

use super::client::{block_on, get};
use super::format::{as_rows, format_value};
use super::options::RequestArgs;
use super::outcome::CliError;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Exit codes: 0 healthy; 1 degraded, such as when a node, a peer or the leader is missing; 2 unhealthy, or the \
request failed.

Example:
  evenkeel health --retries 3 || page-somebody")]
pub(super) struct HealthArgs {
    /// Number of attempts, two seconds apart, before the result is unhealthy
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    retries: u16,
    #[command(flatten)]
    request: RequestArgs,
}

/// Exit code of `evenkeel health` if the status is `degraded`.
const DEGRADED: u8 = 1;
const UNHEALTHY: u8 = 2;
/// Pause between two attempts to get the health status.
const PAUSE: Duration = Duration::from_secs(2);

/// Runs `evenkeel health`.
pub(super) fn health(args: &HealthArgs) -> Result<(), CliError> {
    let api = &args.request.api;
    let result = block_on(async {
        let mut last = None;
        for try_number in 1..=args.retries.max(1) {
            if try_number > 1 {
                sleep(PAUSE).await;
            }
            match get(api, "/api/health").await {
                Ok(response) if response.body["status"] == "healthy" || response.body["status"] == "degraded" => {
                    return Ok(Ok(response.body));
                }
                Ok(response) => last = Some(Ok(response.body)),
                Err(failure) => last = Some(Err(failure)),
            }
        }
        Ok(last.unwrap_or(Ok(Value::Null)))
    })?;
    let mut out = io::stdout().lock();
    let body = match result {
        Ok(body) => body,
        Err(CliError::Failed { message, hint }) => {
            writeln!(io::stderr(), "evenkeel: {message}\n  {hint}")?;
            return Err(CliError::Reported(UNHEALTHY));
        }
        Err(failure) => return Err(failure),
    };
    if args.request.json {
        writeln!(out, "{body}")?;
    } else if body["error"].is_object() {
        writeln!(
            io::stderr(),
            "evenkeel: {}\n  {}",
            format_value(&body["error"]["message"]),
            format_value(&body["error"]["hint"])
        )?;
    } else {
        writeln!(out, "{}", format_value(&body["status"]))?;
        write!(out, "{}", format_problems(&body))?;
    }
    match body["status"].as_str() {
        Some("healthy") => Ok(()),
        Some("degraded") => Err(CliError::Reported(DEGRADED)),
        _ => Err(CliError::Reported(UNHEALTHY)),
    }
}

/// Formats all problems in a health report, one in each line.
pub(super) fn format_problems(report: &Value) -> String {
    as_rows(&report["reasons"]).iter().chain(as_rows(&report["other_problems"])).map(format_problem).collect()
}

/// Formats a problem as an indented line. Peers of earlier releases report no advice, and seldom the beginning.
pub(super) fn format_problem(problem: &Value) -> String {
    let advice =
        problem["advice"].as_str().filter(|advice| !advice.is_empty()).map(|_| format_value(&problem["advice"]));
    let since = problem["since"].as_str().map(|since| format!("This began at {since}."));
    let sentences: Vec<String> =
        [Some(format_value(&problem["message"])), advice, since].into_iter().flatten().collect();
    format!("  {}\n", sentences.join(" "))
}
