//! Nodes that a driver does not find at the address in the catalog. Another node may respond there.
//!
//! Such a node has no address for requests, and its checks fail without a connection. So it goes down like a node
//! that refuses connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use evenkeel_core::model::NodeKey;
use evenkeel_driver::{AddressProblem, ContainerDriver};

use super::{HealthMonitor, MonitoredNode};
use crate::health::check_addresses::CheckResult;
use crate::health::vote::{CheckFailure, Finding};

/// Returns the result of a check of a node that its driver does not find at the address in the catalog.
fn problem_finding(problem: &AddressProblem) -> Finding {
    let (failure, text) = match problem {
        AddressProblem::ContainerGone => (
            CheckFailure::Hard,
            "its container or process is not running at this address".to_owned(),
        ),
        AddressProblem::Awaited(ContainerDriver { executor, driver }) => (
            CheckFailure::Ours,
            format!("not checked yet: waiting for driver {driver} of peer {executor} to find the node"),
        ),
        AddressProblem::Unconfirmed(ContainerDriver { executor, driver }) => (
            CheckFailure::Hard,
            format!(
                "the node may have another address now: driver {driver} of peer {executor} does not find it here; \
                    check that the node, the driver and the peer are running"
            ),
        ),
    };
    Finding::new(Err(failure), text)
}

impl HealthMonitor {
    /// Sets the nodes to whose addresses no requests may go.
    pub(in crate::health) fn set_address_problems(
        &mut self,
        problems: Arc<BTreeMap<NodeKey, AddressProblem>>,
        now: Instant,
    ) {
        self.address_problems = problems;
        for index in 0..self.nodes.len() {
            self.update_address_problem(index, now);
        }
    }

    /// Copies the problem that a driver reports with the address of a node, if any, to the node, and runs its checks
    /// again if that is a change. While a node has a problem, its address gets no requests.
    pub(super) fn update_address_problem(&mut self, index: usize, now: Instant) {
        let node = &mut self.nodes[index];
        // Nodes with a host name are exempt: the name is resolved regularly, and leads to running containers.
        let problem = if node.name.is_some() {
            None
        } else {
            self.address_problems.get(&node.key)
        };
        if node.is_gone || problem == node.address_problem.as_ref() {
            return;
        }

        node.addresses_changed |= problem.is_some() != node.address_problem.is_some();
        node.address_problem = problem.cloned();
        for number in node.checks.clone() {
            if self.checks[number].machine.needs_checks(now) {
                self.schedule_check(number, now);
            }
        }
        self.queue_observation(index);
    }

    /// Applies the result of a check that is due but must not connect.
    pub(super) fn finish_without_connecting(&mut self, number: usize, problem: &AddressProblem, now: Instant) {
        self.on_check_result(
            number,
            CheckResult {
                began: now,
                finding: problem_finding(problem),
                responding: None,
            },
            now,
        );
    }
}

impl MonitoredNode {
    /// Replaces a successful result if the node has such a problem, because another server may have responded.
    pub(super) fn correct_finding(&self, result: &mut Finding) {
        if result.result.is_ok()
            && let Some(problem) = &self.address_problem
        {
            *result = problem_finding(problem);
        }
    }

    /// Returns the addresses to which requests for the node are sent.
    pub(super) fn addresses_for_requests(&self) -> &[SocketAddr] {
        if self.address_problem.is_some() {
            &[]
        } else {
            &self.addresses
        }
    }
}
