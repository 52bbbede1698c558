//! Decides whether a node works with its new version: by its health checks, its start page and its first visitors.

use std::collections::BTreeMap;
use std::time::Duration;

use evenkeel_core::model::{Health, NodeId, PeerId};
use evenkeel_core::sys;
use tokio::time::sleep;

use super::responses::{Outcomes, StartPage, TrafficVerdict, TrafficWatch, status_in};
use super::{DeployArgs, Deployment, is_healthy, is_usable};
use crate::api::client::{CliError, format_duration, report_progress};
use crate::api::nodes::NodeResponse;
use crate::api::nodes::checks::{CheckNodes, EVERY, NodeCheckResponse};
use crate::api::pools::PoolResponse;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of rounds of health checks in a row that a node has to pass. One would accept a program that ends soon.
const GOOD_ROUNDS: u32 = 3;
/// Number of rounds in a row with status 500 for the start page, after which a version counts as broken.
const BROKEN_ROUNDS: u32 = 5;

impl Deployment {
    /// Warns once if a check has passed with a redirect, and nothing makes up for that.
    fn warn_of_redirect(&mut self, results: &[NodeCheckResponse]) {
        if self.has_warned_of_redirect || self.needs_start_page {
            return;
        }

        for NodeCheckResponse { row, .. } in results {
            if let Some(status) = redirect_status(&row.result) {
                report_progress(format_args!(
                    "warning: the health check of node {} gets a redirect ({status}), so only visitors can show that a \
                     version responds with errors. Set path, host or forwarded_proto in health so that the check gets \
                     200, and add statuses = 200.",
                    row.node
                ));
                self.has_warned_of_redirect = true;
                return;
            }
        }
    }
}

impl DeployArgs {
    /// Decides whether nodes must serve the start page. Warns if neither that nor their checks can find a broken version.
    pub(super) async fn choose_tests(&self, pool: &PoolResponse, deployment: &mut Deployment) -> Result<(), CliError> {
        let nodes = self.list_nodes().await?;
        let mut of_pool = nodes.iter().filter(|node| node.pool == pool.name);
        let usable = of_pool.clone().find(|node| is_usable(node));

        let results = match usable {
            Some(node) => self.check_now(&node.id).await.unwrap_or_default(),
            None => Vec::new(),
        };
        let gets_redirect = results.iter().any(|check| redirect_status(&check.row.result).is_some());
        let mut checks = pool.checks.iter().chain([&pool.check]);
        let only_connects = checks.all(|check| matches!(check.as_str(), "none" | "tcp" | "tls"));
        if !only_connects && !gets_redirect {
            return Ok(());
        }

        // A start page that already fails with the version in service says nothing about the new one.
        if let Some(node) = usable.or(of_pool.next()) {
            let page = StartPage::request(&self.request.api, &node.id).await;
            deployment.needs_start_page =
                page == StartPage::Works || (usable.is_none() && page != StartPage::NotRequested);
        }

        if only_connects && !deployment.needs_start_page {
            report_progress(format_args!(
                "warning: pool {} has no check of its responses, and no start page that works, so only visitors can show \
                 that a version responds with errors. Add a check such as health = {{ type = \"http\", path = \"/health\" }}.",
                pool.name
            ));
        }
        deployment.warn_of_redirect(&results);
        Ok(())
    }

    /// Waits until checks that begin from now on pass, and the cluster counts all drained nodes as healthy. The
    /// first one is the node of this pool.
    pub(super) async fn wait_until_healthy(
        &self,
        deployment: &mut Deployment,
        has_checks: bool,
    ) -> Result<(), CliError> {
        let Some(id) = deployment.drained.first().cloned() else {
            return Ok(());
        };
        let deadline = sys::now() + self.check_timeout;
        let mut good_rounds = 0;
        let mut broken_rounds = 0;

        loop {
            let mut round = self.check_health(&id, deployment, has_checks).await;
            if round.is_ok() && deployment.needs_start_page {
                let page = StartPage::request(&self.request.api, &id).await;
                broken_rounds = if page == StartPage::Broken {
                    broken_rounds + 1
                } else {
                    0
                };
                round = page.into_result();
            }
            if broken_rounds == BROKEN_ROUNDS {
                return Err(CliError::new(
                    format_args!("Node {id} responds to GET / with status 500"),
                    "",
                ));
            }

            match round {
                Ok(()) => good_rounds += 1,
                Err(_) if sys::now() < deadline => good_rounds = 0,
                Err(why) => {
                    let waited = format_duration(self.check_timeout);
                    return Err(CliError::new(
                        format_args!("Node {id} is not healthy after {waited}: {why}"),
                        "",
                    ));
                }
            }

            if good_rounds == GOOD_ROUNDS {
                return Ok(());
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Checks the node `id` once, and looks up the state of all drained nodes. The error says why this round is not
    /// good. That includes errors of the API: a discovered node is unknown while its container restarts, and the peer
    /// may restart too.
    async fn check_health(&self, id: &NodeId, deployment: &mut Deployment, has_checks: bool) -> Result<(), String> {
        let results = self.check_now(id).await.map_err(|error| error.to_string())?;
        deployment.warn_of_redirect(&results);
        let nodes = self.list_nodes().await.map_err(|error| error.to_string())?;

        if has_checks && let Some(failure) = find_failure(&results) {
            return Err(failure);
        }
        for drained in &deployment.drained {
            let is_up = nodes.iter().any(|node| node.id == *drained && is_healthy(node));
            if !is_up {
                return Err(format!("the regular checks have not found {drained} up yet"));
            }
        }
        Ok(())
    }

    /// Runs the health checks of a node at all peers that monitor it.
    async fn check_now(&self, id: &NodeId) -> Result<Vec<NodeCheckResponse>, CliError> {
        let checks = CheckNodes {
            node: Some(id.to_string()),
            from: Some(EVERY.to_owned()),
            ..CheckNodes::default()
        };
        Ok(self.request.api.call(&checks).await?.read()?.items)
    }

    /// Ends the drains. Until the new version is proven, also watches the responses of the node, and fails if they do.
    pub(super) async fn return_to_service(
        &self,
        id: &NodeId,
        deployment: &mut Deployment,
        report: &impl Fn(&str),
    ) -> Result<(), CliError> {
        if deployment.is_proven {
            self.undrain(deployment).await?;
            report("back in service");
            return Ok(());
        }

        let api = &self.request.api;
        let has_old_version = |node: &NodeResponse| {
            node.pool.as_str() == self.pool && node.id != *id && !deployment.deployed.contains(&node.id)
        };
        let nodes = self.list_nodes().await?.into_iter();
        let old_nodes: Vec<NodeId> = nodes.filter(has_old_version).map(|node| node.id).collect();
        let drained = deployment.drained.clone();

        let watch = TrafficWatch::begin(api).await;
        self.undrain(deployment).await?;
        report("back in service, watching its responses");

        match watch.judge(api, id, &old_nodes).await {
            TrafficVerdict::Works => deployment.is_proven = true,
            TrafficVerdict::TooFewRequests => {}
            TrafficVerdict::Fails(Outcomes { requests, errors }) => {
                // `deploy` drains the nodes in this list after every failure.
                deployment.drained = drained;
                return Err(CliError::new(
                    format_args!(
                        "Node {id} has failed {errors} of its first {} requests",
                        requests.max(errors)
                    ),
                    "",
                ));
            }
        }
        Ok(())
    }
}

/// Returns the status of a redirect with which a check has passed.
fn redirect_status(result: &str) -> Option<u16> {
    status_in(result).filter(|status| result.starts_with("ok ") && (300..400).contains(status))
}

/// Returns the reason why a round of checks has failed; `None`: most of the peers that could check have no failure.
fn find_failure(results: &[NodeCheckResponse]) -> Option<String> {
    let mut failures: BTreeMap<&PeerId, Option<&str>> = BTreeMap::new();
    for NodeCheckResponse { peer, row } in results.iter().filter(|check| check.row.found.is_some()) {
        let failure = failures.entry(peer).or_default();
        if failure.is_none() && row.critical && row.found == Some(Health::Down) {
            *failure = Some(&row.result);
        }
    }

    let failed: Vec<&str> = failures.values().copied().flatten().collect();
    if 2 * failed.len() < failures.len() {
        return None;
    }
    Some(failed.first().copied().unwrap_or("no peer has checked it").to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;

    #[test]
    fn a_round_passes_if_most_peers_have_no_failed_check() {
        for (found, expected) in [
            (&[("a", "up")][..], None),
            (&[], Some("no peer has checked it")),
            (&[("a", "up"), ("a", "down"), ("a", "up")], Some("down")),
            (&[("a", "up"), ("b", "down")], Some("down")),
            (&[("a", "up"), ("b", "down"), ("c", "degraded")], None),
        ] {
            let result = |(peer, found): &(&str, &str)| {
                complete(&json!({ "peer": peer, "check": "http", "critical": true, "found": found, "result": found }))
            };
            assert_eq!(
                find_failure(&Vec::from_iter(found.iter().map(result))).as_deref(),
                expected,
                "{found:?}"
            );
        }
    }
}
