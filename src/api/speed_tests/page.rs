//! The speed tests of a node.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::{NodeId, SpeedTestResult};
use maud::{Markup, html};

use crate::api::dashboard::{
    Column, Dashboard, TimeStyle, format_measurement, replace_underscores, table_head, time_element,
};

/// Number of speed tests in the table.
const ROWS_SHOWN: usize = 20;
/// Time after which the speed tests are read again.
const SPEED_TESTS_AGE: Duration = Duration::from_secs(5);

const COLUMNS: [Column; 5] = [
    ("Time", None),
    ("Peer", None),
    ("Latency", Some("number")),
    ("Download", Some("number")),
    ("Upload", Some("number")),
];

impl Dashboard {
    /// Returns the results of the node's speed tests, the oldest first.
    pub(crate) async fn speed_tests_if_loaded(&self, node: &NodeId) -> Option<Arc<Vec<SpeedTestResult>>> {
        let handles = self.handles.clone();
        let id = node.clone();
        let load = |_| async move { handles.speed_tests.all_results(Some(id)).await.0 };
        self.speed_tests
            .get(node.as_str(), SPEED_TESTS_AGE, Self::PATIENCE, load)
            .await
    }
}

/// Shows the latest speed tests, the newest first.
pub(crate) fn speed_test_table(tests: &[SpeedTestResult]) -> Markup {
    html! {
        @if !tests.is_empty() {
            section aria-labelledby="speed" {
                h2 #speed { "Speed tests" }
                div.table {
                    table aria-labelledby="speed" tabindex="0" {
                        (table_head(&COLUMNS))
                        tbody {
                            @for test in tests.iter().rev().take(ROWS_SHOWN) {
                                tr {
                                    td { (time_element(test.at_ms, TimeStyle::Full)) }
                                    td { (test.peer) }
                                    (result_cells(test))
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Shows latency, download and upload of a test in three cells, or why it failed.
pub(super) fn result_cells(test: &SpeedTestResult) -> Markup {
    html! {
        @if let Some(failure) = &test.failure {
            td colspan="3" { "failed: " (replace_underscores(failure)) }
        } @else {
            td.number { (format_measurement(test.latency_ms, "ms")) }
            td.number { (format_measurement(test.download_mbps, "Mbit/s")) }
            td.number { (format_measurement(test.upload_mbps, "Mbit/s")) }
        }
    }
}
