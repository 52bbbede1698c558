//! Runs speed tests on request. They are canceled if the client disconnects.

use axum::response::Response;
use bytes::Bytes;

use evenkeel_control::speed_test::{
    PeerSelection, SpeedTestEvent, SpeedTestJob, SpeedTestProgress, SpeedTestStage, TestTarget,
};
use evenkeel_core::model::{NodeId, PeerId, SpeedTestSize};
use evenkeel_core::view::View;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::SpeedTestSummary;
use crate::api::operation::{
    ApiError, ApiRoute, Call, Open, Operation, Operator, ServerErrorCode, find_name, find_node, stream_channel,
    streaming_response,
};
use crate::peer::Handles;

/// Maximum number of progress messages of speed tests that wait for a slow client.
const PROGRESS_MAX: usize = 64;
const LINES: &str = "application/x-ndjson";

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct RunSpeedTests {
    /// Send progress and results as lines of JSON while the tests run.
    #[serde(default)]
    pub(crate) follow: bool,
    pub(crate) body: SpeedTestTargets,
}

impl Operation for RunSpeedTests {
    const ROUTE: ApiRoute = ApiRoute::post("/api/v1/speed-tests", Operator, "Run speed tests now")
        .with_query(&["follow"])
        .with_media_types("application/json", Some(LINES));
    type Response = SpeedTestsResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(self.body.start(&call.handles, None)?.await)
    }

    async fn respond(self, call: Call) -> Result<Response, ApiError> {
        if !self.follow {
            return self.body.respond_at_end(&call.handles, |all| json!(all));
        }
        let (lines, out) = stream_channel();
        let running = self.body.start(&call.handles, Some(lines))?;
        Ok(streaming_response(LINES, out, async { drop(running.await) }))
    }
}

/// Targets of a measurement: exactly one of `nodes`, `all` and `peers`.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "SpeedTestsAsked")]
pub(crate) struct SpeedTestTargets {
    /// Nodes to measure.
    #[cfg_attr(feature = "cli", arg(value_name = "NODE"))]
    pub(crate) nodes: Vec<String>,
    /// Measure every node.
    #[cfg_attr(feature = "cli", arg(long))]
    pub(crate) all: bool,
    /// Measure the links between peers, for `evenkeel speed-test matrix`.
    #[cfg_attr(feature = "cli", arg(long, conflicts_with = "from"))]
    pub(crate) peers: bool,
    /// Maximum amount of data in each direction; default: `speed_test.size` of the pool.
    #[cfg_attr(feature = "cli", arg(long, value_parser = size_parser()))]
    pub(crate) size: Option<SpeedTestSize>,
    /// Peer that runs the tests, or `every` to test from each peer in turn; default: `speed_test.from` of the pool.
    #[cfg_attr(feature = "cli", arg(long, value_name = "PEER"))]
    pub(crate) from: Option<String>,
}

impl SpeedTestTargets {
    /// Responds with what the function `show` makes of the results. The response begins at once, because the tests may
    /// take longer than the time limit for that.
    pub(crate) fn respond_at_end(
        &self,
        handles: &Handles,
        show: fn(&SpeedTestsResponse) -> Value,
    ) -> Result<Response, ApiError> {
        let running = self.start(handles, None)?;
        let (body, out) = stream_channel();
        Ok(streaming_response("application/json", out, async move {
            drop(body.send(format!("{}\n", show(&running.await)).into()).await);
        }))
    }

    /// Checks the targets, and returns the future that runs the tests. It sends its progress to `lines`.
    pub(crate) fn start(
        &self,
        handles: &Handles,
        lines: Option<mpsc::Sender<Bytes>>,
    ) -> Result<impl Future<Output = SpeedTestsResponse> + use<>, ApiError> {
        let view = handles.view.load();
        let job = self.to_job(&view)?;

        // The job holds the permit until it ends, which limits the number of concurrent jobs.
        let Some(permit) = handles.speed_tests.place() else {
            return Err(ApiError::unavailable(
                ServerErrorCode::TooManyJobs,
                "This peer already runs too many speed tests",
                "Try again later, or use another peer.",
            ));
        };
        let handles = handles.clone();
        Ok(async move {
            let _permit = permit;
            run_job(&handles, job, lines).await
        })
    }

    /// Returns the job that tests these targets. Fails if a name is unknown, or unless exactly one kind of target is
    /// set.
    fn to_job(&self, view: &View) -> Result<SpeedTestJob, ApiError> {
        let testers = match self.from.as_deref() {
            None => PeerSelection::AsPool,
            Some("every") => PeerSelection::Every,
            Some(id) => PeerSelection::Peer(find_name("peer", id, view.members().iter().map(|member| &member.id))?),
        };

        let named_nodes: Vec<NodeId> = self
            .nodes
            .iter()
            .map(|id| find_node(view, id).map(|(_, node)| node.settings().id.clone()))
            .collect::<Result<_, _>>()?;

        let target_kinds = [self.all, self.peers, !named_nodes.is_empty()];
        if target_kinds.into_iter().filter(|is_set| *is_set).count() != 1 {
            return Err(ApiError::bad_body(
                "Set exactly one of \"nodes\", \"all\" and \"peers\".",
            ));
        }
        if self.peers {
            return Ok(SpeedTestJob::of_peers(view, self.size));
        }

        let nodes: Vec<NodeId> = if self.all {
            view.pools()
                .flat_map(|pool| &pool.nodes)
                .map(|node| node.settings().id.clone())
                .collect()
        } else {
            named_nodes
        };
        Ok(SpeedTestJob::of_nodes(view, &nodes, &testers, self.size))
    }
}

async fn run_job(handles: &Handles, job: SpeedTestJob, lines: Option<mpsc::Sender<Bytes>>) -> SpeedTestsResponse {
    let tests = job.len();
    let mut all = SpeedTestsResponse::default();
    let (sender, mut events) = mpsc::channel(PROGRESS_MAX);

    let reading = async {
        while let Some(event) = events.recv().await {
            let line = SpeedTestLine::from(event);
            all.add(&line);
            send_line(lines.as_ref(), &line).await;
        }
    };
    tokio::join!(handles.speed_tests.run(job, sender), reading);

    let end = SpeedTestLine::End {
        tests,
        not_done: all.not_done.len(),
    };
    send_line(lines.as_ref(), &end).await;
    all
}

/// Sends a line to the client, if it follows the tests.
async fn send_line(lines: Option<&mpsc::Sender<Bytes>>, line: &SpeedTestLine) {
    if let Some(lines) = lines {
        let text = format!("{}\n", json!(line));
        // If the client is gone, the response is dropped, and this future with it.
        let _ = lines.send(text.into()).await;
    }
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "SpeedTestResults")]
pub(crate) struct SpeedTestsResponse {
    pub(crate) results: Vec<SpeedTestSummary>,
    pub(crate) not_done: Vec<SkippedTest>,
}

impl SpeedTestsResponse {
    pub(super) fn add(&mut self, line: &SpeedTestLine) {
        match line {
            SpeedTestLine::Result(result) => self.results.push(SpeedTestSummary::clone(result)),
            SpeedTestLine::NotDone(skipped) => self.not_done.push(skipped.clone()),
            _ => {}
        }
    }
}

/// The peer that measures, and the node or the other peer that it measures.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct TestSides {
    pub(crate) peer: PeerId,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) node: Option<NodeId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) to_peer: Option<PeerId>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct SkippedTest {
    #[serde(flatten)]
    pub(crate) test: TestSides,
    pub(crate) failure: String,
}

/// A line of the response with `follow`.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case", tag = "event")]
pub(super) enum SpeedTestLine {
    Progress {
        #[serde(flatten)]
        test: TestSides,
        behind: Option<PeerId>,
        stage: Open<SpeedTestStage>,
        bytes: u64,
        of_bytes: u64,
    },
    Result(Box<SpeedTestSummary>),
    NotDone(SkippedTest),
    End {
        tests: usize,
        not_done: usize,
    },
    #[serde(other)]
    Unknown,
}

impl From<SpeedTestEvent> for SpeedTestLine {
    fn from(event: SpeedTestEvent) -> Self {
        let sides = |peer, subject| match subject {
            TestTarget::Node(node) => TestSides {
                peer,
                node: Some(node),
                to_peer: None,
            },
            TestTarget::Peer(other) => TestSides {
                peer,
                node: None,
                to_peer: Some(other),
            },
        };

        match event {
            SpeedTestEvent::Goes {
                peer,
                subject,
                progress: SpeedTestProgress { stage, bytes, of_bytes },
                behind,
            } => Self::Progress {
                test: sides(peer, subject),
                behind,
                stage: stage.into(),
                bytes,
                of_bytes,
            },
            SpeedTestEvent::Over(result) => Self::Result(Box::new((*result).into())),
            SpeedTestEvent::NotDone { peer, subject, why } => Self::NotDone(SkippedTest {
                test: sides(peer, subject),
                failure: why,
            }),
        }
    }
}

#[cfg(feature = "cli")]
fn size_parser() -> impl clap::builder::TypedValueParser<Value = SpeedTestSize> {
    use clap::builder::{PossibleValuesParser, TypedValueParser as _};
    PossibleValuesParser::new(["1MB", "10MB", "100MB"])
        .try_map(|size| serde_json::from_value::<SpeedTestSize>(size.into()))
}
