//! Speed tests on request of an operator. Each peer runs its tests one after the other, and this peer follows their
//! progress.
//!
//! Dropping the future cancels the job: a peer cancels a test whose progress is no longer requested.

use std::collections::BTreeMap;
use std::time::Duration;

use evenkeel_core::model::{NodeId, PeerId, SpeedTestPeers, SpeedTestResult, SpeedTestSize};
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::view::View;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::assignment::{select_link_peers, select_measuring_peer};
use super::handle::SpeedHandle;
use super::messages::{SpeedTestRequest, SpeedTestResponse};
use super::progress::SpeedTestProgress;
use super::queue::FOLLOWED_WITHIN;
use super::slots::TestTarget;

/// Interval between requests for the progress of a speed test.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of times that a speed test is requested again if the queue of the peer is full.
const FULL_MAX: u32 = 60;
/// Pause before a speed test is requested again from a peer whose queue is full.
const FULL_PAUSE: Duration = Duration::from_secs(1);

/// The peers that run the speed tests of a node.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub enum PeerSelection {
    /// The peers that the settings of each pool select.
    #[default]
    AsPool,
    /// All reachable peers, one after the other.
    Every,
    /// One specific peer.
    Peer(PeerId),
}

/// A list of speed tests, each with the peer that runs it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SpeedTestJob {
    parts: Vec<(PeerId, TestTarget)>,
    size: Option<SpeedTestSize>,
}

/// An event of a speed test job.
#[derive(Clone, Debug, PartialEq)]
pub enum SpeedTestEvent {
    /// A test is waiting or running.
    Goes {
        /// The peer that runs the test.
        peer: PeerId,
        /// The node or link that is measured.
        subject: TestTarget,
        /// Progress of the waiting or running test.
        progress: SpeedTestProgress,
        /// The peer that measures the same target, if the test waits for its end.
        behind: Option<PeerId>,
    },
    /// A test is over, with this result.
    Over(Box<SpeedTestResult>),
    /// A test failed to run.
    NotDone {
        /// The peer that should have run the test.
        peer: PeerId,
        /// The node or link that should have been measured.
        subject: TestTarget,
        /// The reason why the test failed to run, as a text for users.
        why: String,
    },
}

impl SpeedTestJob {
    /// Creates a job with speed tests of these nodes. Nodes that are not in the view are ignored.
    pub fn of_nodes(view: &View, nodes: &[NodeId], by: &PeerSelection, size: Option<SpeedTestSize>) -> Self {
        let mut parts = Vec::new();
        for id in nodes {
            let Some((pool, node)) = view.node(id) else { continue };
            let from = pool
                .settings()
                .speed_test
                .as_ref()
                .map(|testing| testing.from)
                .unwrap_or_default();
            let peers: Vec<&PeerId> = match (by, from) {
                (PeerSelection::Peer(peer), _) => vec![peer],
                (PeerSelection::AsPool, SpeedTestPeers::One) => {
                    vec![select_measuring_peer(view, pool.settings(), node)]
                }
                (PeerSelection::Every, _) | (PeerSelection::AsPool, SpeedTestPeers::Every) => {
                    view.members().iter().map(|peer| &peer.id).collect()
                }
            };

            for peer in peers {
                parts.push((peer.clone(), TestTarget::Node(id.clone())));
            }
        }
        Self { parts, size }
    }

    /// Creates a job with speed tests of the links between peers: from each peer to one other peer in each region.
    pub fn of_peers(view: &View, size: Option<SpeedTestSize>) -> Self {
        let members = view.members().iter().map(|member| &member.id);
        let ways = members.flat_map(|from| select_link_peers(view, from).into_iter().map(move |to| (from, to)));
        Self {
            parts: ways
                .map(|(from, to)| (from.clone(), TestTarget::Peer(to.clone())))
                .collect(),
            size,
        }
    }

    /// Returns the number of speed tests in the job.
    pub fn len(&self) -> usize {
        self.parts.len()
    }

    /// Returns true if the job has no tests.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }
}

impl SpeedHandle {
    /// Runs a speed test job and sends its events to the channel `events`, until the job is over or the channel is
    /// closed.
    pub async fn run(&self, job: SpeedTestJob, events: mpsc::Sender<SpeedTestEvent>) {
        let mut subjects_by_peer: BTreeMap<PeerId, Vec<TestTarget>> = BTreeMap::new();
        for (peer, subject) in job.parts {
            subjects_by_peer.entry(peer).or_default().push(subject);
        }

        // Peers work concurrently, each on one test at a time. Dropping this future also cancels these tasks.
        let mut running = JoinSet::new();
        for (peer, subjects) in subjects_by_peer {
            running.spawn(
                self.clone()
                    .run_tests_in_order(peer, subjects, job.size, events.clone()),
            );
        }
        while running.join_next().await.is_some() {}
    }

    /// Runs speed tests on `peer` one after the other, and sends their events. Stops if the channel is closed.
    async fn run_tests_in_order(
        self,
        peer: PeerId,
        subjects: Vec<TestTarget>,
        size: Option<SpeedTestSize>,
        events: mpsc::Sender<SpeedTestEvent>,
    ) {
        for subject in subjects {
            let outcome = self.run_test_on_peer(&peer, &subject, size, &events).await;
            let final_event = match outcome {
                Ok(result) => SpeedTestEvent::Over(result),
                Err(why) => SpeedTestEvent::NotDone {
                    peer: peer.clone(),
                    subject,
                    why,
                },
            };
            if events.send(final_event).await.is_err() {
                return;
            }
        }
    }

    /// Runs a speed test on a peer, and follows it to its end.
    async fn run_test_on_peer(
        &self,
        peer: &PeerId,
        subject: &TestTarget,
        size: Option<SpeedTestSize>,
        events: &mpsc::Sender<SpeedTestEvent>,
    ) -> Result<Box<SpeedTestResult>, String> {
        let id = format!("{}-{}-{:08x}", self.own(), sys::wall_now_ms(), Rng::new().bits() >> 32);
        self.enqueue_test_on_peer(peer, &id, subject, size).await?;
        self.follow_test_on_peer(peer, &id, subject, events).await
    }

    /// Asks a peer to run a speed test, and asks again for a while if its queue is full.
    async fn enqueue_test_on_peer(
        &self,
        peer: &PeerId,
        id: &str,
        subject: &TestTarget,
        size: Option<SpeedTestSize>,
    ) -> Result<(), String> {
        let mut attempts = 0;
        loop {
            let run = SpeedTestRequest::Run {
                id: id.to_owned(),
                subject: subject.clone(),
                size,
            };
            match self.send_request(peer, run).await {
                Some(SpeedTestResponse::Noted) => return Ok(()),
                Some(SpeedTestResponse::Full) if attempts < FULL_MAX => {
                    attempts += 1;
                    sleep(FULL_PAUSE).await;
                }
                Some(SpeedTestResponse::Full) => {
                    return Err(format!(
                        "too many speed tests are waiting on peer {peer}; try again later"
                    ));
                }
                _ => return Err(no_response_from(peer)),
            }
        }
    }

    /// Polls the progress of a speed test until it ends, and sends it to `events`.
    async fn follow_test_on_peer(
        &self,
        peer: &PeerId,
        id: &str,
        subject: &TestTarget,
        events: &mpsc::Sender<SpeedTestEvent>,
    ) -> Result<Box<SpeedTestResult>, String> {
        let mut last_response = sys::now();
        loop {
            let follow = SpeedTestRequest::Follow { id: id.to_owned() };
            match self.send_request(peer, follow).await {
                Some(SpeedTestResponse::Goes { progress, behind }) => {
                    last_response = sys::now();
                    let goes = SpeedTestEvent::Goes {
                        peer: peer.clone(),
                        subject: subject.clone(),
                        progress,
                        behind,
                    };
                    // A slow receiver misses some progress events.
                    if let Err(mpsc::error::TrySendError::Closed(_)) = events.try_send(goes) {
                        return Err("canceled, because no client is waiting for the result".to_owned());
                    }
                }
                Some(SpeedTestResponse::Over(result)) => return Ok(Box::new(result.truncated())),
                Some(SpeedTestResponse::NotDone { why }) => return Err(why),
                Some(SpeedTestResponse::Unknown) => {
                    return Err(format!("peer {peer} was restarted during the test; try again"));
                }
                // By now, the peer has canceled the test, because it received no request for the progress.
                _ if sys::now().saturating_duration_since(last_response) > FOLLOWED_WITHIN => {
                    return Err(no_response_from(peer));
                }
                _ => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn no_response_from(peer: &PeerId) -> String {
    format!("peer {peer} does not respond")
}
