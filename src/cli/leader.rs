//! `evenkeel leader`: the leader and the electors, or why there is no leader.

use serde_json::Value;

use super::client::{block_on, get};
use super::electors::{electors_table, warnings_text};
use super::format::{as_rows, format_value};
use super::options::RequestArgs;
use super::outcome::{CliError, print_result};

/// Runs `evenkeel leader`.
pub(super) fn leader(request: &RequestArgs, color: bool) -> Result<(), CliError> {
    let body = block_on(get(&request.api, "/api/v1/leader"))?.into_body()?;
    print_result(request, &body, || leader_text(&body, color))
}

fn leader_text(body: &Value, color: bool) -> String {
    let term = format_value(&body["term"]);
    let mut text = match body["leader"]["id"].as_str() {
        Some(id) => format!("Leader: {id}, term {term}, known to this peer since {}\n", format_value(&body["since"])),
        None => format!("No leader known to this peer, term {term}\n"),
    };
    if !body["waits_for"].is_null() {
        text += &format!("  reason: {}\n", format_value(&body["waits_for"]));
    }
    format!("{text}{}\n{}", warnings_text(body), electors_table(as_rows(&body["electors"]), color))
}
