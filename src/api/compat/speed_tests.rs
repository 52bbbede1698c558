//! Speed tests under the paths of a system that Evenkeel replaces.

use std::collections::BTreeSet;

use axum::response::Response;
use evenkeel_control::speed_test::select_latest_results;
use evenkeel_core::model::NodeId;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use super::CompatObject;
use crate::api::operation::{ApiError, ApiRoute, Call, Operation, Operator, now_rfc3339};
use crate::api::speed_tests::run::{SpeedTestTargets, SpeedTestsResponse};
use crate::api::speed_tests::{ListNodeSpeedTests, SpeedTestSummary};

#[derive(Deserialize, JsonSchema)]
pub(super) struct GetSpeedSummary {}

impl Operation for GetSpeedSummary {
    const ROUTE: ApiRoute = ApiRoute::get("/api/speed-test/summary", "Get the latest speed test of each node");
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let (results, missing) = call.handles.speed_tests.all_results(None).await;
        let view = call.handles.view.load();
        let mut latest = select_latest_results(results, &view);
        latest.retain(|result| result.of.node().is_some());

        let measured: BTreeSet<&NodeId> = latest.iter().filter_map(|result| result.of.node()).collect();
        let nodes = view
            .pools()
            .flat_map(|pool| &pool.nodes)
            .map(|node| &node.settings().id);
        let summary = json!({
            "nodes": latest.iter().cloned().map(SpeedTestSummary::from).collect::<Vec<_>>(),
            "failed": latest.iter().filter(|result| result.failure.is_some()).count(),
            "never_measured": nodes.filter(|node| !measured.contains(node)).collect::<Vec<_>>(),
            "as_of": now_rfc3339(),
            "missing_peers": missing,
        });
        Ok(CompatObject(summary))
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct ListNodeSpeeds {
    node: String,
    /// Number of hours to look back. Default: 24.
    #[schemars(range(min = 1, max = 8784))]
    hours: Option<u32>,
}

impl Operation for ListNodeSpeeds {
    const ROUTE: ApiRoute = ApiRoute::get("/api/speed-test/history/{node}", "List recent speed tests of a node");
    type Response = Vec<SpeedTestSummary>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let (found, _) = ListNodeSpeedTests {
            node: self.node,
            hours: self.hours,
        }
        .find(&call.handles)
        .await?;
        Ok(found.into_iter().map(SpeedTestSummary::from).collect())
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct TestAllNodes {
    #[serde(default)]
    body: SpeedTestTargets,
}

impl Operation for TestAllNodes {
    const ROUTE: ApiRoute = ApiRoute::post("/api/speed-test/run-all", Operator, "Run speed tests of all nodes now");
    type Response = SpeedTestsResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(SpeedTestTargets { all: true, ..self.body }
            .start(&call.handles, None)?
            .await)
    }

    async fn respond(self, call: Call) -> Result<Response, ApiError> {
        SpeedTestTargets { all: true, ..self.body }.respond_at_end(&call.handles, |all| json!(all))
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct TestOneNode {
    node: String,
    #[serde(default)]
    body: SpeedTestTargets,
}

impl Operation for TestOneNode {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/speed-test/node/{node}",
        Operator,
        "Run a speed test of a node now",
    );
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(CompatObject(without_envelope(
            &self.into_targets().start(&call.handles, None)?.await,
        )))
    }

    async fn respond(self, call: Call) -> Result<Response, ApiError> {
        self.into_targets().respond_at_end(&call.handles, without_envelope)
    }
}

impl TestOneNode {
    fn into_targets(self) -> SpeedTestTargets {
        SpeedTestTargets {
            nodes: vec![self.node],
            all: false,
            peers: false,
            ..self.body
        }
    }
}

/// Returns only the result if there was a single test.
fn without_envelope(all: &SpeedTestsResponse) -> Value {
    match (&all.results[..], &all.not_done[..]) {
        ([result], []) => json!(result),
        ([], [skipped]) => json!(skipped),
        _ => json!(all),
    }
}
