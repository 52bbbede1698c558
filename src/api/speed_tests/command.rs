//! `evenkeel speed-test`: runs speed tests, and shows earlier results.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::{ArgGroup, Subcommand};
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::{Value, json};

use super::run::{RunSpeedTests, SpeedTestLine, SpeedTestTargets, SpeedTestsResponse, TestSides};
use super::{GetSpeedMatrix, ListNodeSpeedTests, ListSpeedTests, RegionSpeed, SpeedMatrix, SpeedTestSummary};
use crate::api::client::transport::ApiRequest;
use crate::api::client::{
    CliError, Column, OperationArgs, Reply, RequestArgs, format_list, format_number, format_response, format_table,
    missing_peers_text, or_dash,
};
use crate::api::operation::{ListResponse, Operation};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SpeedTestCommand {
    /// Measure nodes or links between peers now, and wait for the results
    #[command(after_help = "\
`speed_test` of the pool defines what is measured; without it, only the time to connect is measured. Ctrl-C \
cancels the tests. Exits with 1 if a test fails or does not run.

Examples:
  evenkeel speed-test run us-1 us-2 --size 10MB
  evenkeel speed-test run --all --from every
  evenkeel speed-test run --peers")]
    #[command(group = ArgGroup::new("targets").args(["nodes", "all", "peers"]).required(true))]
    Run(OperationArgs<SpeedTestTargets>),
    /// Show the latest result of each node
    Summary(OperationArgs<ListSpeedTests>),
    /// Show recent results of one node
    History(OperationArgs<ListNodeSpeedTests>),
    /// Show round-trip time and speed between regions
    Matrix(RequestArgs),
}

/// Interval at which a progress bar is redrawn.
const REDRAW_INTERVAL: Duration = Duration::from_millis(120);

/// Runs `evenkeel speed-test` and its subcommands.
pub(crate) async fn speed_test(command: &SpeedTestCommand, color: bool) -> Result<(), CliError> {
    match command {
        SpeedTestCommand::Run(args) => run(args, color).await,
        SpeedTestCommand::Summary(OperationArgs { operation, request }) => {
            let mut list = request.api.call(operation).await?;
            list.retain(|result| result.node.is_some());
            request.print_reply(&list, |list| results_text(&list, color))
        }
        SpeedTestCommand::History(args) => args.show(|_, list| results_text(&list, color)).await,
        SpeedTestCommand::Matrix(request) => {
            request
                .show(&GetSpeedMatrix {}, |matrix| matrix_text(&matrix, color))
                .await
        }
    }
}

/// Runs `evenkeel speed-test run`: shows progress bars while the peer runs the tests, then prints the results. Fails if
/// any test has failed or did not run, or if the connection ends early.
async fn run(args: &OperationArgs<SpeedTestTargets>, color: bool) -> Result<(), CliError> {
    let targets = &args.operation;
    let request = &args.request;

    let mut bars = ProgressBars::new(request);
    let mut received = ReceivedResults::default();
    let on_line = |line: &str| received.record_line(line, &mut bars);

    let operation = RunSpeedTests {
        follow: true,
        body: targets.clone(),
    };
    let outcome = request.api.follow(&ApiRequest::of(&operation), on_line).await;
    bars.clear();
    outcome?.map_err(|error| error.into_cli_error(&request.api, RunSpeedTests::ROUTE.path))?;

    let text = run_summary_text(&received.response, targets, received.is_complete, color);
    request.print(
        &json!({ "items": received.results_json, "not_done": received.not_done_json }),
        &text,
    )?;

    if !received.is_complete {
        return Err(CliError::new(
            "The peer closed the connection before all tests were done",
            "Run the command again, or use another peer with --api.",
        ));
    }

    let has_failure = received.response.results.iter().any(|result| result.failure.is_some());
    if received.not_done_json.is_empty() && !has_failure {
        Ok(())
    } else {
        Err(CliError::Reported(1))
    }
}

/// The results that the peer has sent so far.
#[derive(Default)]
struct ReceivedResults {
    response: SpeedTestsResponse,
    /// The results as the peer has sent them, for `--json`.
    results_json: Vec<Value>,
    /// The tests that did not run, as the peer has sent them.
    not_done_json: Vec<Value>,
    /// True once the last line has arrived.
    is_complete: bool,
}

impl ReceivedResults {
    /// Records one line of JSON from the peer, and updates the progress bars.
    fn record_line(&mut self, text: &str, bars: &mut ProgressBars) -> Result<(), CliError> {
        // A line is incomplete if the connection breaks.
        let Ok(mut reply) = serde_json::from_str(text).map(Reply::<SpeedTestLine>::new) else {
            return Ok(());
        };
        let line = reply.read()?;
        if let Some(fields) = reply.json.as_object_mut() {
            fields.remove("event");
        }

        self.response.add(&line);
        bars.update(&line);
        match line {
            SpeedTestLine::Result(_) => self.results_json.push(reply.json),
            SpeedTestLine::NotDone(_) => self.not_done_json.push(reply.json),
            SpeedTestLine::End { .. } => self.is_complete = true,
            SpeedTestLine::Progress { .. } | SpeedTestLine::Unknown => {}
        }
        Ok(())
    }
}

/// Formats a table of the results, and a line for each test that did not run. `is_complete` is true if the peer has
/// reported the end of the job.
fn run_summary_text(
    response: &SpeedTestsResponse,
    targets: &SpeedTestTargets,
    is_complete: bool,
    color: bool,
) -> String {
    let had_no_targets = is_complete && response.results.is_empty() && response.not_done.is_empty();
    if had_no_targets {
        let reason = if targets.peers {
            "the cluster has no other peer"
        } else {
            "there are no nodes"
        };
        return format!("Nothing to test: {reason}\n");
    }

    let mut text = if response.results.is_empty() {
        String::new()
    } else {
        format_table(&RESULT_COLUMNS, &response.results, color)
    };
    for skipped in &response.not_done {
        text += &format!("{} was not tested: {}\n", subject_text(&skipped.test), skipped.failure);
    }
    text
}

/// Returns the name of the node or the link that a speed test measures.
fn subject_text(test: &TestSides) -> String {
    let link = || format!("link from {} to {}", test.peer, or_dash(test.to_peer.as_ref()));
    test.node.as_ref().map_or_else(link, ToString::to_string)
}

/// Progress bars, one for each running speed test. They are hidden unless the output is a terminal.
struct ProgressBars {
    all: MultiProgress,
    bars: BTreeMap<TestSides, ProgressBar>,
}

impl ProgressBars {
    fn new(request: &RequestArgs) -> Self {
        let is_seen = !request.json && io::stderr().is_terminal() && io::stdout().is_terminal();
        let target = if is_seen {
            ProgressDrawTarget::stderr()
        } else {
            ProgressDrawTarget::hidden()
        };
        Self {
            all: MultiProgress::with_draw_target(target),
            bars: BTreeMap::new(),
        }
    }

    fn update(&mut self, line: &SpeedTestLine) {
        match line {
            SpeedTestLine::Progress {
                test,
                behind,
                stage,
                bytes,
                of_bytes,
            } => {
                let bar = self.bar_for(test);
                bar.set_message(match behind {
                    Some(peer) => format!("waiting for {peer}"),
                    None => stage.to_string(),
                });
                bar.set_length(*of_bytes);
                bar.set_position(*bytes);
            }
            SpeedTestLine::Result(result) => {
                let SpeedTestSummary {
                    peer, node, to_peer, ..
                } = SpeedTestSummary::clone(result);
                self.remove(&TestSides { peer, node, to_peer });
            }
            SpeedTestLine::NotDone(skipped) => self.remove(&skipped.test),
            SpeedTestLine::End { .. } | SpeedTestLine::Unknown => {}
        }
    }

    /// Returns the bar of a test, which is added at the first call.
    fn bar_for(&mut self, test: &TestSides) -> &mut ProgressBar {
        self.bars.entry(test.clone()).or_insert_with(|| {
            let bar = self.all.add(ProgressBar::new(0));
            // The template is a constant, so an error would be noticed in the first test run.
            if let Ok(style) = ProgressStyle::with_template("{prefix:30} {msg:12} {bar:30} {bytes:>10}") {
                bar.set_style(style.progress_chars("=> "));
            }
            bar.set_prefix(format!("{} from {}", subject_text(test), test.peer));
            bar.enable_steady_tick(REDRAW_INTERVAL);
            bar
        })
    }

    fn remove(&mut self, test: &TestSides) {
        if let Some(bar) = self.bars.remove(test) {
            bar.finish_and_clear();
        }
    }

    fn clear(&self) {
        // This fails only if the terminal no longer exists.
        let _ = self.all.clear();
    }
}

pub(crate) const RESULT_COLUMNS: [Column<SpeedTestSummary>; 10] = [
    ("TIME", |result| result.at.to_string()),
    ("TARGET", |result| {
        result
            .node
            .as_ref()
            .map_or_else(|| or_dash(result.to_peer.as_ref()), ToString::to_string)
    }),
    ("REGION", |result| result.region.to_string()),
    ("FROM", |result| result.peer.to_string()),
    ("VIA", |result| result.way.to_string()),
    (">LATENCY", |result| format_number(result.latency_ms, " ms")),
    (">DOWNLOAD", |result| format_number(result.download_mbps, " Mbit/s")),
    (">UPLOAD", |result| format_speed(result.upload_mbps, result.at_least)),
    ("ENDPOINTS", |result| match result.reaches_endpoints {
        Some(true) => "reached".to_owned(),
        Some(false) => "not reached".to_owned(),
        None => "-".to_owned(),
    }),
    ("ERROR", |result| or_dash(result.failure.as_ref())),
];

/// Formats a speed, which is only a lower bound if its test reached its own rate limit.
fn format_speed(mbps: Option<f64>, is_lower_bound: bool) -> String {
    let speed = format_number(mbps, " Mbit/s");
    if is_lower_bound {
        format!("at least {speed}")
    } else {
        speed
    }
}

/// Formats results of speed tests as a table.
fn results_text(list: &ListResponse<SpeedTestSummary>, color: bool) -> String {
    const EMPTY: &str = "No speed tests found. Run one with `evenkeel speed-test run`.";
    format_response(&RESULT_COLUMNS, list, EMPTY, color)
}

const MATRIX_COLUMNS: [Column<RegionSpeed>; 6] = [
    ("FROM", |link| link.from.to_string()),
    ("TO", |link| link.to.to_string()),
    (">ROUND TRIP", |link| format_number(link.round_trip_ms, " ms")),
    (">SPEED", |link| format_speed(link.mbps, link.at_least)),
    (">LINKS", |link| link.ways.to_string()),
    ("OLDEST TEST", |link| link.at.to_string()),
];

fn matrix_text(matrix: &SpeedMatrix, color: bool) -> String {
    const EMPTY: &str = "No speed tests between peers yet. Run `evenkeel speed-test run --peers`.";
    format_list(&MATRIX_COLUMNS, &matrix.items, EMPTY, color) + &missing_peers_text(&matrix.missing_peers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::complete;
    use serde_json::json;

    #[test]
    fn the_table_of_results_shows_a_dash_for_missing_values() {
        let results = json!({ "items": [{
            "at": "2026-11-21T12:07:03.004Z", "node": "us-1", "region": "us", "peer": "ams-1", "way": "socks5",
            "latency_ms": 12.34, "download_mbps": 93.5, "upload_mbps": null, "reaches_endpoints": true, "failure": null,
        }], "missing_peers": ["fra-1"] });
        let text = results_text(&complete(&results), false);
        let row: Vec<&str> = text.lines().nth(1).unwrap().split_whitespace().collect();
        let expected = "2026-11-21T12:07:03.004Z us-1 us ams-1 socks5 12.3 ms 93.5 Mbit/s - reached -";
        assert_eq!(row, expected.split(' ').collect::<Vec<_>>());
        assert!(text.ends_with("Incomplete: no data from fra-1\n"), "{text}");
        let empty = results_text(&complete(&json!({ "items": [], "missing_peers": [] })), false);
        assert_eq!(empty, "No speed tests found. Run one with `evenkeel speed-test run`.\n");
    }

    #[test]
    fn the_matrix_marks_a_speed_at_the_limit_of_its_test() {
        for at_least in [false, true] {
            let link = json!({ "from": "eu", "to": "us", "mbps": 99.5, "at_least": at_least });
            let text = matrix_text(&complete(&json!({ "items": [link] })), false);
            assert_eq!(text.contains("at least 99.5 Mbit/s"), at_least, "{text}");
        }
    }

    #[test]
    fn an_empty_matrix_names_the_command_that_fills_it() {
        assert!(matrix_text(&complete(&json!({ "items": [] })), false).contains("speed-test run --peers"));
        let link = json!({ "from": "eu", "to": "us", "round_trip_ms": 81.2, "mbps": 20.5, "ways": 2, "at": "x" });
        let matrix = json!({ "items": [link] });
        assert!(matrix_text(&complete(&matrix), false).contains("81.2 ms"));
    }
}
