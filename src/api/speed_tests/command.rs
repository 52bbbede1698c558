//! `evenkeel speed-test`: runs speed tests, and shows earlier results.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::{Map, Value, json};

use crate::api::client::RequestArgs;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_number, format_value, missing_peers_text};
use crate::api::client::table::{Column, format_list};
use crate::api::client::transport::{
    RequestContent, api_error, block_on, get, get_all_pages, percent_encode, post_and_follow,
};

#[derive(Clone, Debug, Args)]
pub(crate) struct SpeedTestArgs {
    #[command(subcommand)]
    command: SpeedTestCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum SpeedTestCommand {
    /// Measure nodes or links between peers now, and wait for the results
    Run(RunSpeedTestsArgs),
    /// Show the latest result of each node
    Summary(SpeedSummaryArgs),
    /// Show recent results of one node
    History(NodeSpeedTestsArgs),
    /// Show round-trip time and speed between regions
    Matrix(RequestArgs),
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
`speed_test` of the pool defines what is measured; without it, only the time to connect is measured. Ctrl-C \
cancels the tests.

Examples:
  evenkeel speed-test run us-1 us-2 --size 10MB
  evenkeel speed-test run --all --from every
  evenkeel speed-test run --peers")]
#[command(group = ArgGroup::new("targets").args(["nodes", "all", "peers"]).required(true))]
struct RunSpeedTestsArgs {
    /// Nodes to measure
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Measure every node
    #[arg(long)]
    all: bool,
    /// Measure the links between peers, for `speed-test matrix`
    #[arg(long, conflicts_with = "from")]
    peers: bool,
    /// Maximum amount of data in each direction; default: `speed_test.size` of the pool
    #[arg(long, value_parser = ["1MB", "10MB", "100MB"])]
    size: Option<String>,
    /// Peer that runs the tests, or `every` to test from each peer in turn; default: `speed_test.from` of the pool
    #[arg(long, value_name = "PEER")]
    from: Option<String>,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
struct SpeedSummaryArgs {
    /// Only this pool
    #[arg(long)]
    pool: Option<String>,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
struct NodeSpeedTestsArgs {
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
    /// Hours to look back
    #[arg(long, default_value_t = 24)]
    hours: u32,
    #[command(flatten)]
    request: RequestArgs,
}

/// Interval at which a progress bar is redrawn.
const REDRAW_INTERVAL: Duration = Duration::from_millis(120);

/// Runs `evenkeel speed-test` and its subcommands.
pub(crate) fn speed_test(args: &SpeedTestArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        SpeedTestCommand::Run(args) => run(args, color),
        SpeedTestCommand::Summary(SpeedSummaryArgs { pool, request }) => {
            let query = pool.as_ref().map_or(String::new(), |pool| format!("pool={}&", percent_encode(pool)));
            let mut body = block_on(get_all_pages(&request.api, "/api/v1/speed-tests", &query))?;
            if let Some(items) = body["items"].as_array_mut() {
                items.retain(|result| !result["node"].is_null());
            }
            print_result(request, &body, || results_text(&body, color))
        }
        SpeedTestCommand::History(NodeSpeedTestsArgs { node, hours, request }) => {
            let path = format!("/api/v1/speed-tests/nodes/{}", percent_encode(node));
            let body = block_on(get_all_pages(&request.api, &path, &format!("hours={hours}&")))?;
            print_result(request, &body, || results_text(&body, color))
        }
        SpeedTestCommand::Matrix(request) => {
            let body = block_on(get(&request.api, "/api/v1/speed-tests/matrix"))?.into_body()?;
            print_result(request, &body, || matrix_text(&body, color))
        }
    }
}

fn run(args: &RunSpeedTestsArgs, color: bool) -> Result<(), CliError> {
    let RunSpeedTestsArgs { nodes, all, peers, size, from, request } = args;
    let options = [
        ("nodes", (!nodes.is_empty()).then(|| json!(nodes))),
        ("all", all.then_some(Value::Bool(true))),
        ("peers", peers.then_some(Value::Bool(true))),
        ("size", size.as_ref().map(|size| json!(size))),
        ("from", from.as_ref().map(|from| json!(from))),
    ];
    let body: Map<String, Value> =
        options.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect();
    let mut bars = ProgressBars::new(request);
    let (mut results, mut not_done) = (Vec::new(), Vec::new());
    let mut is_complete = false;
    let on_line = |mut line: Value| {
        let event = line.as_object_mut().and_then(|line| line.remove("event"));
        match event.as_ref().and_then(Value::as_str) {
            Some("progress") => bars.update(&line),
            Some("result") => {
                bars.remove(&line);
                results.push(line);
            }
            Some("not_done") => {
                bars.remove(&line);
                not_done.push(line);
            }
            Some("end") => is_complete = true,
            _ => {}
        }
    };
    let content = RequestContent::from_json(&Value::Object(body));
    let response = block_on(post_and_follow(&request.api, "/api/v1/speed-tests?follow=true", &content, on_line));
    bars.clear();
    if let Some(refusal) = response? {
        return Err(api_error(&refusal));
    }
    let failed = not_done.len();
    let body = json!({ "items": results, "not_done": not_done });
    print_result(request, &body, || {
        let mut text = match (results.is_empty(), is_complete && failed == 0) {
            (false, _) => results_text(&body, color),
            (true, true) if *peers => "Nothing to test: the cluster has no other peer\n".to_owned(),
            (true, true) => "Nothing to test: there are no nodes\n".to_owned(),
            (true, false) => String::new(),
        };
        for test in as_rows(&body["not_done"]) {
            text += &format!("{} was not tested: {}\n", subject_text(test), format_value(&test["failure"]));
        }
        text
    })?;
    if !is_complete {
        return Err(CliError::new(
            "The peer closed the connection before all tests were done",
            "Run the command again, or use another peer with --api.",
        ));
    }
    if failed > 0 { Err(CliError::Reported(1)) } else { Ok(()) }
}

/// Returns the name of the node or the link that a speed test measures.
fn subject_text(test: &Value) -> String {
    if test["node"].is_null() {
        format!("link from {} to {}", format_value(&test["peer"]), format_value(&test["to_peer"]))
    } else {
        format_value(&test["node"])
    }
}

/// Progress bars, one for each running speed test. They are hidden unless the output is a terminal.
struct ProgressBars {
    all: MultiProgress,
    bars: BTreeMap<String, ProgressBar>,
}

impl ProgressBars {
    fn new(request: &RequestArgs) -> Self {
        let is_seen = !request.json && io::stderr().is_terminal() && io::stdout().is_terminal();
        let target = if is_seen { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
        Self { all: MultiProgress::with_draw_target(target), bars: BTreeMap::new() }
    }

    fn update(&mut self, line: &Value) {
        let (all, key) = (&self.all, format!("{} from {}", subject_text(line), format_value(&line["peer"])));
        let bar = self.bars.entry(key).or_insert_with_key(|key| {
            let bar = all.add(ProgressBar::new(0));
            // The template is a constant, so an error would be noticed in the first test run.
            if let Ok(style) = ProgressStyle::with_template("{prefix:30} {msg:12} {bar:30} {bytes:>10}") {
                bar.set_style(style.progress_chars("=> "));
            }
            bar.set_prefix(key.clone());
            bar.enable_steady_tick(REDRAW_INTERVAL);
            bar
        });
        let behind = line["behind"].as_str().map(|peer| format!("waiting for {peer}"));
        bar.set_message(behind.unwrap_or_else(|| format_value(&line["stage"])));
        bar.set_length(line["of_bytes"].as_u64().unwrap_or(0));
        bar.set_position(line["bytes"].as_u64().unwrap_or(0));
    }

    fn remove(&mut self, line: &Value) {
        let key = format!("{} from {}", subject_text(line), format_value(&line["peer"]));
        if let Some(bar) = self.bars.remove(&key) {
            bar.finish_and_clear();
        }
    }

    fn clear(&self) {
        // This fails only if the terminal no longer exists.
        let _ = self.all.clear();
    }
}

const RESULT_COLUMNS: [Column<Value>; 10] = [
    ("TIME", |result| format_value(&result["at"])),
    ("TARGET", |result| format_value(if result["node"].is_null() { &result["to_peer"] } else { &result["node"] })),
    ("REGION", |result| format_value(&result["region"])),
    ("FROM", |result| format_value(&result["peer"])),
    ("VIA", |result| format_value(&result["way"])),
    (">LATENCY", |result| format_number(&result["latency_ms"], " ms")),
    (">DOWNLOAD", |result| format_number(&result["download_mbps"], " Mbit/s")),
    (">UPLOAD", |result| format_number(&result["upload_mbps"], " Mbit/s")),
    ("ENDPOINTS", |result| match result["reaches_endpoints"].as_bool() {
        Some(true) => "reached".to_owned(),
        Some(false) => "not reached".to_owned(),
        None => "-".to_owned(),
    }),
    ("ERROR", |result| format_value(&result["failure"])),
];

/// Formats results of speed tests as a table.
pub(crate) fn results_text(body: &Value, color: bool) -> String {
    const EMPTY: &str = "No speed tests found. Run one with `evenkeel speed-test run`.";
    format_list(&RESULT_COLUMNS, as_rows(&body["items"]), EMPTY, color) + &missing_peers_text(body)
}

const MATRIX_COLUMNS: [Column<Value>; 6] = [
    ("FROM", |link| format_value(&link["from"])),
    ("TO", |link| format_value(&link["to"])),
    (">ROUND TRIP", |link| format_number(&link["round_trip_ms"], " ms")),
    (">SPEED", |link| format_number(&link["mbps"], " Mbit/s")),
    (">LINKS", |link| format_value(&link["ways"])),
    ("OLDEST TEST", |link| format_value(&link["at"])),
];

fn matrix_text(body: &Value, color: bool) -> String {
    const EMPTY: &str = "No speed tests between peers yet. Run `evenkeel speed-test run --peers`.";
    format_list(&MATRIX_COLUMNS, as_rows(&body["items"]), EMPTY, color) + &missing_peers_text(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_results_shows_a_dash_for_missing_values() {
        let results = json!({ "items": [{
            "at": "2026-11-21T12:07:03.004Z", "node": "us-1", "region": "us", "peer": "ams-1", "way": "socks5",
            "latency_ms": 12.34, "download_mbps": 93.5, "upload_mbps": null, "reaches_endpoints": true, "failure": null,
        }], "missing_peers": ["fra-1"] });
        let text = results_text(&results, false);
        let row: Vec<&str> = text.lines().nth(1).unwrap().split_whitespace().collect();
        let expected = "2026-11-21T12:07:03.004Z us-1 us ams-1 socks5 12.3 ms 93.5 Mbit/s - reached -";
        assert_eq!(row, expected.split(' ').collect::<Vec<_>>());
        assert!(text.ends_with("Incomplete: no response from fra-1\n"), "{text}");
        let empty = results_text(&json!({ "items": [], "missing_peers": [] }), false);
        assert_eq!(empty, "No speed tests found. Run one with `evenkeel speed-test run`.\n");
    }

    #[test]
    fn an_empty_matrix_names_the_command_that_fills_it() {
        assert!(matrix_text(&json!({ "items": [] }), false).contains("speed-test run --peers"));
        let link = json!({ "from": "eu", "to": "us", "round_trip_ms": 81.2, "mbps": 20.5, "ways": 2, "at": "x" });
        let matrix = json!({ "items": [link] });
        assert!(matrix_text(&matrix, false).contains("81.2 ms"));
    }
}
