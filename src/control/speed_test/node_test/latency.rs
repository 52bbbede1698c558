//! Measures the latency of a node, and of endpoints through it. If no endpoint is reachable, finds out whether the node
//! is the reason.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_core::model::{EndpointResult, LatencyResult, SpeedTarget};
use evenkeel_core::sys;
use tokio::task::JoinSet;

use super::context::NodeTestContext;
use super::targets::ResolvedTargets;
use super::{NodeTestPlan, NodeTestResults, connection_path};
use crate::speed_test::connect::{ConnectionPath, TestConnectError, time_port_test};
use crate::speed_test::statistics::to_ms;
use crate::speed_test::transfer::{TransferRequest, measure_request};

/// Number of connections that a speed test opens to each endpoint. The shortest time counts, because longer ones are
/// caused by queues or by this machine.
const TRIES: usize = 3;
/// Maximum time that a speed test has for all connections to one endpoint.
pub(super) const ENDPOINT_LIMIT: Duration = Duration::from_secs(6);
/// Maximum time to find out if the endpoints of a speed test are reachable without the node.
const CONTROL_LIMIT: Duration = Duration::from_secs(4);

impl NodeTestResults {
    /// Measures the latency of the node itself. Returns an error if it is not reachable.
    pub(super) async fn measure_node_latency(
        &mut self,
        plan: &NodeTestPlan,
        path: &ConnectionPath,
        deadline: Instant,
    ) -> Result<(), String> {
        let found = measure_latency(path, plan.node.at, None, deadline.min(sys::now() + ENDPOINT_LIMIT)).await;
        let endpoint = plan.node.address.to_string();
        self.endpoints.push(EndpointResult {
            endpoint,
            found: endpoint_result(&found),
        });
        found.map(drop).map_err(|broken| broken.to_string())
    }

    /// Measures the latency of all endpoints through the node, concurrently. Fails if endpoints were tried and none was
    /// reached. Endpoints without an allowed address are recorded as failed, but not tried.
    pub(super) async fn measure_endpoint_latencies(
        &mut self,
        plan: &NodeTestPlan,
        context: &NodeTestContext,
        path: &ConnectionPath,
        targets: &ResolvedTargets<'_>,
        deadline: Instant,
    ) -> Result<(), String> {
        let until = deadline.min(sys::now() + ENDPOINT_LIMIT);
        let mut timing = JoinSet::new();
        let mut tried_addresses = Vec::new();
        for endpoint in &plan.testing.endpoints {
            let Some(address) = &endpoint.address else { continue };
            let target = match targets.allowed_address(address) {
                Ok(target) => target,
                Err(why) => {
                    self.record_failed_endpoint(endpoint, why);
                    continue;
                }
            };

            tried_addresses.push(target);
            let path = path.clone();
            let index = self.reserve_endpoint_result(endpoint);
            let transfer = TransferRequest::new(endpoint.path(0), address, target, &path, None);
            timing.spawn(async move { (index, measure_latency(&path, target, Some(&transfer), until).await) });
        }

        let outcomes = self.record_latencies(timing).await;
        if outcomes.iter().any(Result::is_ok) {
            self.reaches = Some(true);
            return Ok(());
        }
        let mut errors = outcomes.into_iter().filter_map(Result::err);
        if let Some(node_error) = errors.rfind(|error| matches!(error, TestConnectError::Node(_))) {
            return Err(node_error.to_string());
        }
        if tried_addresses.is_empty() {
            return Ok(());
        }

        let other_paths = plan
            .other_nodes
            .iter()
            .filter_map(|node| connection_path(plan, node, context).ok())
            .chain([ConnectionPath::Straight])
            .collect();
        self.explain_unreachable_endpoints(other_paths, &tried_addresses, deadline)
            .await
    }

    pub(super) fn record_failed_endpoint(&mut self, endpoint: &SpeedTarget, why: String) {
        self.endpoints.push(EndpointResult {
            endpoint: endpoint.to_string(),
            found: LatencyResult::Failed(why),
        });
    }

    /// Adds an entry for an endpoint whose measurement begins, so that the results keep the order of the settings.
    /// Returns the index of the entry. The endpoint counts as failed until its result overwrites the entry.
    pub(super) fn reserve_endpoint_result(&mut self, endpoint: &SpeedTarget) -> usize {
        let index = self.endpoints.len();
        self.record_failed_endpoint(endpoint, String::new());
        index
    }

    /// Waits for all measurements, and records each at its reserved index. Returns them in the order of completion.
    async fn record_latencies(
        &mut self,
        mut timing: JoinSet<(usize, Result<Duration, TestConnectError>)>,
    ) -> Vec<Result<Duration, TestConnectError>> {
        let mut outcomes = Vec::new();
        while let Some(joined) = timing.join_next().await {
            let Ok((index, latency)) = joined else { continue };
            self.endpoints[index].found = endpoint_result(&latency);
            outcomes.push(latency);
        }
        outcomes
    }

    /// Connects to the endpoints of a speed test directly and through other nodes, after none was reachable through
    /// this node. Always returns an error: if an endpoint is reachable that way, the node is at fault, and otherwise
    /// the endpoints may be.
    pub(super) async fn explain_unreachable_endpoints(
        &mut self,
        paths: Vec<ConnectionPath>,
        targets: &[SocketAddr],
        deadline: Instant,
    ) -> Result<(), String> {
        let until = deadline.min(sys::now() + CONTROL_LIMIT);
        let mut connecting = JoinSet::new();
        for path in paths {
            for &target in targets {
                let path = path.clone();
                connecting.spawn(async move {
                    path.open_connection(target, until)
                        .await
                        .is_ok_and(|opened| !opened.proxy_refused_tunnel())
                });
            }
        }

        while let Some(is_reachable) = connecting.join_next().await {
            if is_reachable.unwrap_or(false) {
                self.reaches = Some(false);
                return Err(
                    "no test endpoint is reachable through the node, but at least one is reachable without it"
                        .to_owned(),
                );
            }
        }
        Err("no test endpoint is reachable, neither through the node nor without it; check the endpoints".to_owned())
    }
}

fn endpoint_result(found: &Result<Duration, TestConnectError>) -> LatencyResult {
    match found {
        Ok(latency) => LatencyResult::LatencyMs(to_ms(*latency)),
        Err(broken) => LatencyResult::Failed(broken.to_string()),
    }
}

/// Returns the shortest time that it takes to connect to the target in up to `TRIES` attempts, or the last error if all
/// attempts fail. If a proxy refuses the tunnel, the time of `fallback_request` through that proxy counts instead.
async fn measure_latency(
    path: &ConnectionPath,
    target: SocketAddr,
    fallback_request: Option<&TransferRequest>,
    deadline: Instant,
) -> Result<Duration, TestConnectError> {
    let mut latencies = Vec::new();
    let mut last_error = TestConnectError::Target("not tested before the timeout".to_owned());
    for _ in 0..TRIES {
        match measure_once(path, target, fallback_request, deadline).await {
            Ok(latency) => latencies.push(latency),
            Err(error) => last_error = error,
        }
        if sys::now() >= deadline {
            break;
        }
    }
    latencies.into_iter().min().ok_or(last_error)
}

async fn measure_once(
    path: &ConnectionPath,
    target: SocketAddr,
    fallback_request: Option<&TransferRequest>,
    deadline: Instant,
) -> Result<Duration, TestConnectError> {
    if matches!(path, ConnectionPath::Straight) {
        return time_port_test(target, deadline).await;
    }

    let opened = path.open_connection(target, deadline).await?;
    match fallback_request {
        Some(request) if opened.proxy_refused_tunnel() => measure_request(opened, request, deadline).await,
        _ => Ok(opened.latency),
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_program_of_a_node_gets_no_connection_for_its_latency() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let (target, deadline) = (listener.local_addr().unwrap(), sys::now() + ENDPOINT_LIMIT);

        let latency = measure_latency(&ConnectionPath::Straight, target, None, deadline).await;
        assert!(latency.is_ok(), "{latency:?}");
        assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }
}
