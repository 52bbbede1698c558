//! `evenkeel deploy`: drains one node after the other, runs a command for it, and brings it back when it is healthy.
//!
//! Deployments see each other only in the drains that they have started. Such a drain has a timeout while its
//! deployment runs, and none after a failure.

mod environment;
mod health;
mod interruption;
mod responses;

use std::ffi::OsString;
use std::io;
use std::time::Duration;

use axum::http::StatusCode;
use clap::Args;
use evenkeel_cluster::catalog::WriteReceipt;
use evenkeel_core::model::{NodeAddress, NodeId, RunState, Verdict};
use evenkeel_core::settings::parse_duration;
use evenkeel_core::sys;
use serde::Serialize;
use serde_json::json;
use tokio::process::{Child, Command};

use self::environment::variables;
use self::interruption::{Interruptions, stop_command};
use super::drain::{DEPLOYMENT_AUTHOR, DrainNode, DrainResponse, UndrainNode};
use super::drain_command::wait_until_drained;
use super::{GetNode, ListNodes, NodeResponse};
use crate::api::cache::PurgeCache;
use crate::api::client::child_process::command_without_credentials;
use crate::api::client::{ApiCallError, CliError, RequestArgs, format_count, report_progress};
use crate::api::operation::{is_same_address, join_values};
use crate::api::pools::GetPool;

/// Time for a silent peer to confirm a drain, or to be declared dead.
const SILENT_PEER_WAIT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
The command runs on this machine, once for each node, without a shell. Its environment has EVENKEEL_NODE, \
EVENKEEL_HOST, EVENKEEL_PORT, EVENKEEL_NODE_REGION and EVENKEEL_POOL. When it ends, the old version must have stopped.
A node fails if it does not become healthy, or if its first visitors get more errors than at other nodes. \
The first failure ends the deployment, and its node stays drained. The next deployment takes that node first, and \
skips other drained nodes.

Examples:
  evenkeel deploy web -- sh -c 'ssh \"$EVENKEEL_HOST\" sudo systemctl restart shop'
  sudo evenkeel deploy web -- runuser -u ada ./update.sh   # not as root
  evenkeel deploy web --node web-2 -- ./update.sh          # only one node")]
pub(crate) struct DeployArgs {
    /// A pool, any host of a site, or a path of a site such as shop.example.com/api
    pool: String,
    /// Only the node with this id or address, even if it is drained; may be repeated
    #[arg(long = "node", value_name = "NODE")]
    nodes: Vec<String>,
    /// Time for the active requests of a node; then their connections are closed
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_timeout)]
    drain_timeout: Duration,
    /// Time for a node to pass its health checks after the command
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = parse_timeout)]
    check_timeout: Duration,
    /// Also take the last usable node out of service
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    request: RequestArgs,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    parse_duration(text, Duration::from_secs(1), Duration::from_secs(24 * 3_600)).map_err(|why| why.to_string())
}

/// The progress of a deployment, and its result for `--json`.
#[derive(Debug, Default, Serialize)]
struct Deployment {
    deployed: Vec<NodeId>,
    skipped: Vec<NodeId>,
    /// The nodes that the deployment has drained, and has not brought back: its current one, and those of other pools
    /// that have the same address.
    drained: Vec<NodeId>,
    /// The latest run of the command.
    #[serde(skip)]
    command: Option<Child>,
    /// True if a node must also serve the start page, because its checks would pass a version that only fails.
    #[serde(skip)]
    needs_start_page: bool,
    /// True once enough visitors have shown that the new version works.
    #[serde(skip)]
    is_proven: bool,
    #[serde(skip)]
    has_warned_of_redirect: bool,
}

/// Runs `evenkeel deploy`.
pub(crate) async fn deploy(args: &DeployArgs) -> Result<(), CliError> {
    let mut args = args.clone();
    let mut deployment = Deployment::default();
    let mut interruptions = Interruptions::install()?;

    let result = tokio::select! {
        result = args.deploy_all(&mut deployment) => result,
        signal = interruptions.next() => {
            // The next deployment may start only when this command no longer changes the node.
            if let Some(command) = &deployment.command {
                stop_command(command, signal).await;
            }
            Err(CliError::new("The deployment was interrupted", ""))
        }
    };

    // Nodes are left drained only after a failure.
    let drained = &deployment.drained;
    for node in drained {
        args.mark_as_failed(node).await;
    }

    // Stored pages name the scripts of the old version, which the nodes no longer have.
    let purge = if deployment.deployed.is_empty() {
        Ok(())
    } else {
        args.purge_cache().await
    };
    let result = result.and(purge);

    args.print_result(&deployment, result.as_ref().err())?;
    result.map_err(|error| match drained.first() {
        None => error,
        Some(node) => CliError::new(
            error,
            format_args!(
                "Node {node} stays drained. Repair the version, and run the same command again. Or bring the node back \
                 as it is, with `evenkeel undrain` for {}.",
                join_values(drained)
            ),
        ),
    })
}

impl DeployArgs {
    /// Removes the timeout from the drain of a node, which tells the next deployment that this one has failed there.
    async fn mark_as_failed(&self, node: &NodeId) {
        let drain = DrainNode {
            node: node.to_string(),
            timeout: None,
            deployment: true,
        };
        // If this fails too, the next deployment refuses to start, and says how to go on.
        let _ = self.request.api.call(&drain).await;
    }

    /// Purges the sites of the pool, if they have a cache.
    async fn purge_cache(&self) -> Result<(), CliError> {
        let api = &self.request.api;
        let purge = PurgeCache::from_pool(self.pool.clone());
        let hint = "If its sites have a cache, run `evenkeel cache purge --site HOST` for each.";

        let reply = match api.try_call(&purge).await {
            Ok(reply) => reply,
            // The peer has a version that cannot purge a pool.
            Err(ApiCallError::Rejected(StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY, _)) => {
                report_progress(format_args!(
                    "warning: the peer cannot purge pool {}. {hint}",
                    self.pool
                ));
                return Ok(());
            }
            // A purge can be repeated without harm.
            Err(_) => api.call(&purge).await.map_err(|error| {
                CliError::new(
                    format_args!("Pool {} is deployed, but not purged: {error}", self.pool),
                    hint,
                )
            })?,
        };

        let result = reply.read()?;
        if !result.purged.is_empty() {
            report_progress("purged the cache of its sites");
        }
        if !result.unreached.is_empty() {
            let peers = join_values(&result.unreached);
            report_progress(format_args!(
                "warning: no response from {peers}; a peer applies the purge when it is back"
            ));
        }
        Ok(())
    }

    fn print_result(&self, deployment: &Deployment, error: Option<&CliError>) -> Result<(), CliError> {
        let mut json = json!(deployment);
        json["error"] = json!(error.map(ToString::to_string));
        if error.is_some() && deployment.deployed.is_empty() {
            return self.request.print(&json, "");
        }

        let deployed = format_count(deployment.deployed.len() as u64, "node", "nodes");
        let skipped = if deployment.skipped.is_empty() {
            String::new()
        } else {
            format!("; skipped {}", join_values(&deployment.skipped))
        };
        let text = format!("Deployed {deployed} of pool {}{skipped}\n", self.pool);
        self.request.print(&json, &text)
    }

    /// Deploys the selected nodes one by one, and records the progress in `deployment`. Stops at the first failure.
    async fn deploy_all(&mut self, deployment: &mut Deployment) -> Result<(), CliError> {
        let get_pool = GetPool {
            pool: self.pool.clone(),
        };
        let pool = self.request.api.call(&get_pool).await?.read()?.shown;
        // The user may have named the pool by the host of a site.
        self.pool = pool.name.to_string();

        let mut nodes = self.resolve_selected_nodes().await?;

        // Check the variables of all nodes now: an error in the middle would leave the pool with two versions.
        for node in &nodes {
            variables(node)?;
        }

        // Begin where a broken version does no harm: with the nodes at which an earlier deployment has failed, then
        // the unusable nodes. (`false` sorts first.)
        let failed = self.find_failed_nodes(&nodes, deployment).await?;
        nodes.sort_by_key(|node| (!failed.contains(&node.id), is_usable(node)));

        let has_checks = pool.checks.iter().chain([&pool.check]).any(|check| check != "none");
        self.choose_tests(&pool, deployment).await?;

        for (number, NodeResponse { id, .. }) in (1..).zip(&nodes) {
            let report = |step: &str| report_progress(format_args!("[{number}/{}] {id}: {step}", nodes.len()));
            let Some(node) = self.drain(id, deployment, &report).await? else {
                report("skipped, because it is drained, disabled or not running");
                deployment.skipped.push(id.clone());
                continue;
            };

            report("running the command");
            self.run_command(&node, deployment).await?;
            report("waiting for health checks");
            self.wait_until_healthy(deployment, has_checks).await?;
            self.return_to_service(id, deployment, &report).await?;
            deployment.deployed.push(id.clone());
        }

        if deployment.deployed.is_empty() {
            return Err(CliError::new(
                format_args!("Pool {} has no node to deploy", self.pool),
                "Name a drained one with --node.",
            ));
        }
        Ok(())
    }

    /// Replaces the values of `--node` with node ids, and returns these nodes. Without `--node`, returns all nodes of
    /// the pool.
    async fn resolve_selected_nodes(&mut self) -> Result<Vec<NodeResponse>, CliError> {
        let list_nodes = ListNodes {
            pool: Some(self.pool.clone().into()),
        };
        let mut nodes = self.request.api.call(&list_nodes).await?.read()?.items;
        self.nodes = self
            .nodes
            .iter()
            .map(|text| self.find_node_id(text, &nodes))
            .collect::<Result<_, _>>()?;
        nodes.retain(|node| self.nodes.is_empty() || self.is_named_by_user(node));

        Ok(nodes)
    }

    /// Returns the id of the node that a value of `--node` names, among the nodes of the pool.
    fn find_node_id(&self, text: &str, nodes: &[NodeResponse]) -> Result<String, CliError> {
        let is_meant = |node: &&NodeResponse| {
            let address = (NodeAddress::SETTING.parse)(node.address.as_str());
            node.id.as_str() == text || address.is_ok_and(|address| is_same_address(text, &address))
        };
        let found: Vec<&NodeId> = nodes.iter().filter(is_meant).map(|node| &node.id).collect();

        match found[..] {
            [id] => Ok(id.to_string()),
            [] => Err(CliError::new(
                format_args!("Pool {} has no node {text:?}", self.pool),
                format_args!("`evenkeel nodes --pool {}` lists its nodes.", self.pool),
            )),
            _ => Err(CliError::new(
                format_args!("Several nodes of pool {} have the address {text}", self.pool),
                format_args!("Name one of them: {}.", join_values(found)),
            )),
        }
    }

    fn is_named_by_user(&self, node: &NodeResponse) -> bool {
        self.nodes.iter().any(|id| id == node.id.as_str())
    }

    /// Returns the nodes of all pools.
    async fn list_nodes(&self) -> Result<Vec<NodeResponse>, CliError> {
        Ok(self.request.api.call(&ListNodes { pool: None }).await?.read()?.items)
    }

    /// Drains a node at all peers, together with the nodes of other pools that have its address. Returns the node;
    /// `None`: it is skipped.
    async fn drain(
        &self,
        id: &NodeId,
        deployment: &mut Deployment,
        report: &impl Fn(&str),
    ) -> Result<Option<NodeResponse>, CliError> {
        let nodes = self.list_nodes().await?;
        let has_failed_earlier = self.find_failed_nodes(&nodes, deployment).await?.contains(id);
        let node = nodes
            .iter()
            .find(|node| node.id == *id && node.state.run == RunState::Running);
        let Some(node) = node else { return Ok(None) };

        // A node that is out of service is deployed only to repair a failed deployment, or if `--node` names it.
        let should_deploy = is_enabled(node) || has_failed_earlier || self.is_named_by_user(node);
        if !should_deploy {
            return Ok(None);
        }

        let to_drain = nodes_to_drain(node, &nodes);
        self.check_pools_stay_usable(&to_drain, &nodes)?;

        let are_applied = self.start_drains(node, &to_drain, deployment, report).await?;

        // Check again with a fresh list: somebody else may have drained the remaining nodes in the meantime.
        if let Err(error) = self.check_pools_stay_usable(&to_drain, &self.list_nodes().await?) {
            self.undrain(deployment).await?;
            return Err(error);
        }

        self.wait_for_drains(deployment, are_applied, report).await?;
        Ok(Some(node.clone()))
    }

    /// Starts the drains of all nodes in `to_drain`, of which `node` is the one in this pool. Returns true if the
    /// contacted peer has applied them all.
    async fn start_drains(
        &self,
        node: &NodeResponse,
        to_drain: &[&NodeResponse],
        deployment: &mut Deployment,
        report: &impl Fn(&str),
    ) -> Result<bool, CliError> {
        let mut are_applied = true;
        for NodeResponse { id, pool, .. } in to_drain {
            let is_in_this_pool = *id == node.id;
            if is_in_this_pool {
                report("draining");
            } else {
                report(&format!("draining it in pool {pool} too"));
            }

            let receipt = self.start_drain(id, deployment).await?;
            are_applied &= receipt.applied;

            // An unchanged catalog means that another deployment has just started the same drain. With `--node`, the
            // user has asked to take the node anyway.
            let has_lost_race = is_in_this_pool && !receipt.changed && !self.is_named_by_user(node);
            if has_lost_race {
                // The drain belongs to the other deployment, so this one must not mark it as failed.
                deployment.drained.clear();
                return Err(self.other_deployment_error(id));
            }
        }
        Ok(are_applied)
    }

    /// Starts the drain of one node, and adds the node to `deployment.drained` unless it is certainly not drained.
    async fn start_drain(&self, id: &NodeId, deployment: &mut Deployment) -> Result<WriteReceipt, CliError> {
        let drain = DrainNode {
            node: id.to_string(),
            timeout: Some(format!("{}ms", self.drain_timeout.as_millis())),
            deployment: true,
        };

        // Add the node first: a signal may cancel this future after the peer has received the request.
        deployment.drained.push(id.clone());
        match self.request.api.try_write(&drain).await {
            Ok(reply) => reply.read(),
            Err(failure) => {
                if !failure.may_be_written {
                    deployment.drained.pop();
                }
                Err(failure.error)
            }
        }
    }

    /// Waits for the end of all drains. Returns an error if a peer that may be running has not confirmed one.
    /// `are_applied` is true if the contacted peer is known to have applied the drains.
    async fn wait_for_drains(
        &self,
        deployment: &Deployment,
        are_applied: bool,
        report: &impl Fn(&str),
    ) -> Result<(), CliError> {
        for id in &deployment.drained {
            let (mut progress, _) = wait_until_drained(&self.request, id.as_str(), are_applied).await?;
            let deadline = sys::now() + SILENT_PEER_WAIT;
            while has_silent_peer(&progress) && sys::now() < deadline {
                (progress, _) = wait_until_drained(&self.request, id.as_str(), true).await?;
            }

            if progress.cut > 0 {
                report(&format!(
                    "closed {} at the timeout",
                    format_count(progress.cut, "connection", "connections")
                ));
            }

            let unconfirmed_peers = join_values(
                progress
                    .missing_peers
                    .iter()
                    .filter(|peer| !progress.dead_peers.contains(peer)),
            );
            if !unconfirmed_peers.is_empty() {
                return Err(CliError::new(
                    format_args!("Node {id} may still get requests from {unconfirmed_peers}"),
                    "",
                ));
            }
        }
        Ok(())
    }

    /// Returns the nodes of the pool at which earlier deployments have failed, or an error if another one is running.
    async fn find_failed_nodes(
        &self,
        nodes: &[NodeResponse],
        deployment: &Deployment,
    ) -> Result<Vec<NodeId>, CliError> {
        let mut failed = Vec::new();
        let drained = nodes
            .iter()
            .filter(|node| node.pool.as_str() == self.pool && !is_enabled(node));

        for node in drained {
            // `--node` takes a node whoever has drained it. A node that this deployment has finished may still appear
            // drained, if the peer has not applied the undrain yet.
            if self.is_named_by_user(node) || deployment.deployed.contains(&node.id) {
                continue;
            }

            let get_node = GetNode {
                node: node.id.to_string(),
            };
            let drain = self.request.api.call(&get_node).await?.read()?.shown.drain;
            let Some(drain) = drain.filter(|drain| drain.by.starts_with(DEPLOYMENT_AUTHOR)) else {
                continue;
            };

            // A failed deployment removes the timeout of its drain, so a timeout means that it is still running.
            if drain.timeout_ms.is_some() {
                return Err(self.other_deployment_error(&node.id));
            }
            failed.push(node.id.clone());
        }
        Ok(failed)
    }

    fn other_deployment_error(&self, node: &NodeId) -> CliError {
        CliError::new(
            format_args!("Another deployment of pool {} is at node {node}", self.pool),
            format_args!("Wait for its end. If it was killed, deploy that node first, with --node {node}."),
        )
    }

    /// Returns an error if a pool has no usable node without those in `to_drain`.
    fn check_pools_stay_usable(&self, to_drain: &[&NodeResponse], all: &[NodeResponse]) -> Result<(), CliError> {
        if self.force {
            return Ok(());
        }

        let is_left = |other: &NodeResponse| is_usable(other) && to_drain.iter().all(|node| node.id != other.id);
        for node in to_drain {
            let has_other_node = all.iter().any(|other| other.pool == node.pool && is_left(other));
            if is_usable(node) && !has_other_node {
                return Err(CliError::new(
                    format_args!("Node {} is the last usable node of pool {}", node.id, node.pool),
                    "Repair or undrain another node, or add --force: then requests fail until this one is back.",
                ));
            }
        }
        Ok(())
    }

    async fn undrain(&self, deployment: &mut Deployment) -> Result<(), CliError> {
        while let Some(node) = deployment.drained.last() {
            self.request.api.call(&UndrainNode { node: node.to_string() }).await?;
            deployment.drained.pop();
        }
        Ok(())
    }

    /// Runs the user's command for a drained node, and waits for its end. Fails unless the command succeeds.
    async fn run_command(&self, node: &NodeResponse, deployment: &mut Deployment) -> Result<(), CliError> {
        let mut command = Command::from(command_without_credentials(&self.command[0]));
        command.args(&self.command[1..]).envs(variables(node)?);
        if self.request.json {
            command.stdout(io::stderr());
        }

        let status = match command.spawn() {
            Ok(child) => {
                // Store the child, so that `deploy` can stop it after a signal.
                let child = deployment.command.insert(child);
                child.wait().await
            }
            Err(error) => Err(error),
        };
        match status {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(CliError::new(
                format_args!("The command has failed for node {}: {status}", node.id),
                "",
            )),
            Err(error) => {
                // The command has not changed the node, so it can serve again if it did before the drain.
                if is_enabled(node) {
                    self.undrain(deployment).await?;
                }
                let hint = "Write a program and its arguments after --, or sh -c 'COMMANDS'.";
                Err(CliError::new(
                    format_args!("Cannot run {}: {error}", self.command[0].display()),
                    hint,
                ))
            }
        }
    }
}

/// Returns true if a peer does not respond, and is not known to be dead. It may have died a moment ago.
fn has_silent_peer(progress: &DrainResponse) -> bool {
    progress
        .unreachable_peers
        .iter()
        .any(|peer| !progress.dead_peers.contains(peer))
}

/// Returns `node`, followed by the nodes of other pools that the same command restarts.
fn nodes_to_drain<'n>(node: &'n NodeResponse, all: &'n [NodeResponse]) -> Vec<&'n NodeResponse> {
    // A failed deployment leaves the node drained in all pools, so then drained nodes are included too.
    let includes_drained = !is_enabled(node);
    let in_other_pools = all
        .iter()
        .filter(|other| other.pool != node.pool && is_same_program(node, other));

    let mut to_drain = vec![node];
    to_drain.extend(in_other_pools.filter(|other| is_enabled(other) || includes_drained));
    to_drain
}

/// Returns true if two nodes have the same address in the same network, so that one command restarts both.
fn is_same_program(one: &NodeResponse, other: &NodeResponse) -> bool {
    if one.address.as_str() != other.address.as_str() {
        return false;
    }
    if !one.private && !other.private {
        return true;
    }

    // The containers of each machine have a network of their own.
    let are_on_two_machines = one.source.local && other.source.local && one.source.peer != other.source.peer;
    one.region == other.region && !are_on_two_machines
}

fn is_healthy(node: &NodeResponse) -> bool {
    node.state.verdict == Verdict::Up || node.state.verdict == Verdict::Degraded
}

fn is_enabled(node: &NodeResponse) -> bool {
    node.state.admin.as_str() == "enabled"
}

fn is_usable(node: &NodeResponse) -> bool {
    is_healthy(node) && is_enabled(node) && node.state.run == RunState::Running
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::client::address::ApiAddress;

    #[tokio::test]
    async fn a_drain_is_remembered_if_its_outcome_is_unknown() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("api.sock");
        let args = DeployArgs {
            pool: "web".to_owned(),
            nodes: Vec::new(),
            drain_timeout: Duration::from_secs(1),
            check_timeout: Duration::from_secs(1),
            force: false,
            request: RequestArgs {
                api: ApiAddress::Unix(socket.clone()).into(),
                json: false,
            },
            command: Vec::new(),
        };
        let node: NodeId = "web-1".parse().unwrap();
        let mut deployment = Deployment::default();

        assert!(args.start_drain(&node, &mut deployment).await.is_err());
        assert!(deployment.drained.is_empty(), "no peer has received the request");

        let listener = tokio::net::UnixListener::bind(socket).unwrap();
        let crash = async move { drop(listener.accept().await) };
        let (result, ()) = tokio::join!(args.start_drain(&node, &mut deployment), crash);
        assert!(result.is_err());
        assert_eq!(deployment.drained, [node]);
    }
}
