//! The running speed test of this peer. Starts it in a task of its own, and stores and publishes its result.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::guard::ConnectionGuard;
use evenkeel_cluster::link::{Channel, Link, MessageTarget, ReceivedMessage};
use evenkeel_cluster::part::catch_panic;
use evenkeel_cluster::state::State;
use evenkeel_cluster::wire::SpeedMessage;
use evenkeel_core::model::{NodeKey, NodeSpeed, PeerId, SpeedTestPath, SpeedTestResult, SpeedTestSize, Term};
use evenkeel_core::sys;
use tokio::runtime;
use tokio::sync::{mpsc, oneshot, watch};

use super::{SpeedEvent, SpeedStep, SpeedTests};
use crate::speed_test::assignment::plan_node_test;
use crate::speed_test::node_test::context::NodeTestContext;
use crate::speed_test::node_test::{NodeTestPlan, run_node_test};
use crate::speed_test::peer_link::{LinkTestPlan, PartReceipt, run_link_test};
use crate::speed_test::progress::{ProgressSender, SpeedTestProgress};
use crate::speed_test::queue::TestRequest;
use crate::speed_test::results::result_target;
use crate::speed_test::slots::TestTarget;

/// The error of a speed test that was canceled because no client waits for it anymore.
const NOBODY_WAITS: &str = "canceled, because no client is waiting for the result";

/// Capacity of the queue that carries receipts of another peer to the test that waits for them.
const RECEIPTS_MAX: usize = 1_024;

/// A speed test that is running on this peer.
pub(super) struct RunningTest {
    subject: TestTarget,
    /// Address and server of the tested node when the test began.
    placement: Option<NodeKey>,
    slot: (Term, u64),
    /// Time at which the test is over in any case.
    until: Instant,
    pub(super) progress: watch::Receiver<SpeedTestProgress>,
    /// Cancels the test when it is dropped.
    pub(super) canceler: Option<oneshot::Sender<()>>,
    /// Queue for the receipts of the other peer during the test of a link.
    receipts: mpsc::Sender<PartReceipt>,
}

/// Leaves out the nodes to which this peer may not connect. A test of such a node does not run, so it has no result
/// that could count against the node.
fn permitted_plan(mut plan: NodeTestPlan, guard: &ConnectionGuard) -> Result<NodeTestPlan, String> {
    guard
        .check(&plan.node.address.host, plan.node.at)
        .map_err(|error| error.to_string())?;
    plan.other_nodes
        .retain(|node| guard.check(&node.address.host, node.at).is_ok());
    Ok(plan)
}

impl SpeedTests {
    /// Starts a speed test for which the leader has granted a slot. The slot expires at `until`. The test runs in a
    /// task, which reports the result as an event, also if the test cannot begin.
    pub(super) fn start_test(
        &mut self,
        request: TestRequest,
        term: Term,
        slot_number: u64,
        until: Instant,
        step: &mut SpeedStep,
    ) {
        let TestRequest { id, subject, size } = request;
        let (progress_sender, progress) = ProgressSender::new();
        let (canceler, stop) = oneshot::channel();
        let (receipts, receipt_receiver) = mpsc::channel(RECEIPTS_MAX);

        let mut placement = None;
        match &subject {
            TestTarget::Node(node) => {
                let planned = plan_node_test(&self.context.view.load(), node, id, size, &self.context.own);
                placement = planned.as_ref().ok().map(|(_, placement)| *placement);
                let context = self.node_test_context();
                step.spawn(run_catching_panic(async move {
                    let (plan, _) = planned?;
                    let plan = permitted_plan(plan, &context.guard)?;
                    measure_node(plan, context, progress_sender, stop).await
                }));
            }
            TestTarget::Peer(to) => {
                let planned = self.plan_link_test(&step.state, to, id, size);
                step.spawn(run_catching_panic(async move {
                    let (plan, link) = planned?;
                    measure_link(&plan, &link, receipt_receiver, progress_sender, stop).await
                }));
            }
        }

        self.running = Some(RunningTest {
            subject,
            placement,
            slot: (term, slot_number),
            until,
            progress,
            canceler: Some(canceler),
            receipts,
        });
    }

    /// Returns the plan for a speed test of the link to peer `to`, with the link. Fails if that peer is not reachable.
    fn plan_link_test(
        &self,
        state: &State,
        to: &PeerId,
        id: String,
        size: Option<SpeedTestSize>,
    ) -> Result<(LinkTestPlan, Arc<dyn Link>), String> {
        let member = state.members.others().find(|member| member.id == *to);
        let (Some(link), Some(member)) = (&self.context.link, member) else {
            return Err(format!("peer {to} is not reachable"));
        };

        let plan = LinkTestPlan {
            id,
            own: self.context.own.clone(),
            to: to.clone(),
            region: member.region.clone(),
            size: size.unwrap_or_default(),
        };
        Ok((plan, Arc::clone(link)))
    }

    fn node_test_context(&self) -> NodeTestContext {
        let containers = self.setup.containers.clone();
        NodeTestContext {
            tls: self.setup.tls.load(),
            allowed: Arc::new(self.setup.settings.borrow().allowed.clone()),
            guard: self.context.state.load().connection_guard(),
            own: (self.setup.listens)(),
            inside: Arc::new(move |node, measure| Box::pin(containers.clone().measure_inside(node, measure))),
        }
    }

    /// Acknowledges each part of a test that another peer sends, and passes acknowledgements to the running test.
    pub(super) fn handle_link_message(&self, ReceivedMessage { from, bytes, .. }: ReceivedMessage) {
        match SpeedMessage::decode(&bytes) {
            Ok(SpeedMessage::Part { test, number, .. }) => {
                let receipt = SpeedMessage::Heard { test, number };
                if let Some(link) = &self.context.link
                    && let Ok(receipt) = receipt.encode()
                {
                    link.send(MessageTarget::Peer(from), Channel::Speed, receipt.into());
                }
            }
            Ok(SpeedMessage::Heard { test, number }) => {
                if let Some(running) = &self.running {
                    let _ = running.receipts.try_send(PartReceipt { from, test, number });
                }
            }
            Err(error) => tracing::debug!(peer = %from, %error, "Cannot decode a speed test message from another peer"),
        }
    }

    /// Handles the end of a speed test: returns the slot, and stores and publishes the result.
    pub(super) fn finish_test(&mut self, result: Result<SpeedTestResult, String>, step: &mut SpeedStep) {
        let Some(RunningTest {
            subject,
            placement,
            slot: (term, number),
            ..
        }) = self.running.take()
        else {
            return;
        };
        let handle = self.handle.clone();
        let now = step.now;
        step.perform(async move { handle.return_slot(term, number).await });

        match &result {
            Ok(result) => {
                tracing::info!(
                    of = ?result_target(result),
                    latency_ms = result.latency_ms,
                    download_mbps = result.download_mbps,
                    upload_mbps = result.upload_mbps,
                    failure = result.failure,
                    "Speed test finished"
                );
                self.handle.results.push(result.clone());
                self.setup.history.keep_speed_test(result.clone());
                if let Some(key) = placement {
                    let speed = NodeSpeed::from(result);
                    self.context.state.update(|state| {
                        Arc::make_mut(&mut state.report.speeds).insert(key, speed);
                    });
                }
            }
            Err(why) => tracing::info!(of = ?subject, why, "Speed test not run"),
        }

        self.schedule
            .reschedule_test(&subject, result.as_ref().ok(), now, &mut self.rng);
        self.queue.finish_current_test(result, now);
    }
}

/// Runs a test. Its panic ends only the test.
async fn run_catching_panic(test: impl Future<Output = Result<SpeedTestResult, String>>) -> SpeedEvent {
    let result = catch_panic(test)
        .await
        .unwrap_or_else(|panic| Err(format!("the test failed unexpectedly: {panic}")));
    SpeedEvent::Measured(Box::new(result))
}

/// Runs the speed test of a link. Dropping the sender of `stop` cancels the test.
async fn measure_link(
    plan: &LinkTestPlan,
    link: &Arc<dyn Link>,
    mut receipts: mpsc::Receiver<PartReceipt>,
    progress: ProgressSender,
    stop: oneshot::Receiver<()>,
) -> Result<SpeedTestResult, String> {
    tokio::select! {
        biased;
        _ = stop => Err(NOBODY_WAITS.to_owned()),
        result = run_link_test(plan, link, &mut receipts, &progress) => Ok(result),
    }
}

/// Runs the speed test of a node on a thread of its own. Dropping the sender of `stop` cancels the test.
async fn measure_node(
    plan: NodeTestPlan,
    context: NodeTestContext,
    progress: ProgressSender,
    stop: oneshot::Receiver<()>,
) -> Result<SpeedTestResult, String> {
    // A measurement inside a container cannot be canceled. So the test always runs to its end, and the node keeps its
    // slot until then. Such a test gets a stop signal that never fires, because its sender stays alive here.
    let (_idle_sender, never_canceled) = oneshot::channel();
    let stop = if plan.testing.way == SpeedTestPath::Container {
        never_canceled
    } else {
        stop
    };

    let measured = run_on_own_thread(
        move || async move { run_node_test(&plan, &context, &progress).await },
        stop,
    )
    .await;
    match measured {
        Ok(Some(result)) => Ok(result),
        Ok(None) => Err(NOBODY_WAITS.to_owned()),
        Err(error) => Err(format!("cannot start a thread: {error}")),
    }
}

/// Returns the target of the running speed test, with the maximum time that the test still takes.
pub(super) fn running_test_time_left(running: Option<&RunningTest>, now: Instant) -> Vec<(TestTarget, Duration)> {
    let measured = running.map(|running| (running.subject.clone(), running.until.saturating_duration_since(now)));
    measured.into_iter().collect()
}

/// Runs the future that the function `work` returns, on a thread and a runtime of its own. Returns `None` if `stop`
/// receives a message or its sender is dropped before the end.
async fn run_on_own_thread<W>(
    work: impl FnOnce() -> W + Send + 'static,
    stop: oneshot::Receiver<()>,
) -> io::Result<Option<W::Output>>
where
    W: Future,
    W::Output: Send + 'static,
{
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let (sender, done) = oneshot::channel();
    sys::spawn_thread("speed-test", move || {
        let done = runtime.block_on(async {
            tokio::select! {
                biased;
                _ = stop => None,
                done = work() => Some(done),
            }
        });
        // A running name lookup cannot be canceled, so the shutdown does not wait for it.
        runtime.shutdown_background();
        let _ = sender.send(done);
    })?;
    Ok(done.await.unwrap_or(None))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn work_runs_on_its_own_thread_and_stops_when_canceled() {
        let (_canceler, stop) = oneshot::channel();
        let name = run_on_own_thread(|| async { std::thread::current().name().map(str::to_owned) }, stop)
            .await
            .unwrap();
        assert_eq!(name.flatten().as_deref(), Some("speed-test"));
        let (canceler, stop) = oneshot::channel();
        drop(canceler);
        let work = || async { tokio::time::sleep(Duration::from_secs(3_600)).await };
        assert_eq!(run_on_own_thread(work, stop).await.unwrap(), None);
    }
}
