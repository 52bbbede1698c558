//! The state that this peer publishes about itself and about nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use chitchat::NodeState;
use evenkeel_core::model::{ClusterId, NodeHealthReport, NodeKey, NodeSpeed, PeerSummary, RequestRates, Revision};

use super::connection_counts::OwnConnections;
use super::description::{PeerDescription, PeerSetup};
use super::exact_values::OwnFigures;
use super::observation_pages::ObservationPages;
use super::reported_containers::{ContainerReport, OwnContainerReport};
use super::speed_test_pages::OwnSpeeds;
use super::value_budget::ValueBudget;
use super::{keys, load, request_rates};
use crate::state::OwnReport;

/// The published state of this peer, and the changes that are not written yet.
#[derive(Debug, Default)]
pub(super) struct Publisher {
    setup: PeerSetup,
    /// True if this peer is quiet. [`Publisher::set_status`] publishes it.
    pub(super) is_quiet: bool,
    /// The description that is in `texts`.
    description: Option<PeerDescription>,
    pages: ObservationPages,
    figures: OwnFigures,
    connections: OwnConnections,
    /// Limit for the figures and the connections.
    budget: ValueBudget,
    speeds: OwnSpeeds,
    sweeps: u64,
    skips_load: bool,
    containers: OwnContainerReport,
    /// The values that are one text each, by their keys; `None`: removed.
    texts: BTreeMap<&'static str, Option<String>>,
    /// The keys of those that are not written yet.
    changed: BTreeSet<&'static str>,
}

impl Publisher {
    /// Creates the state of a peer with these settings.
    pub(super) fn new(setup: PeerSetup) -> Self {
        Self {
            setup,
            ..Self::default()
        }
    }

    /// Sets the report about a node; `None`: this peer no longer observes it.
    pub(super) fn set_report(&mut self, node: NodeKey, report: Option<&NodeHealthReport>) {
        self.pages.set_report(node, report);
        self.figures.set_report(node, report);
    }

    /// Sets the speed test result of a node; `None`: the last result is no longer valid.
    pub(super) fn set_speed(&mut self, node: NodeKey, speed: Option<NodeSpeed>) {
        self.speeds.set(node, speed);
    }

    /// Records that the health checks run on schedule.
    pub(super) fn record_checks_on_schedule(&mut self) {
        self.sweeps += 1;
        self.set_text(keys::SWEEP, Some(self.sweeps.to_string()));
    }

    /// Sets the number of active requests and connections at each node that has any.
    pub(super) fn set_load(&mut self, loads: Vec<(NodeKey, u32)>) {
        self.connections.set(&loads);
        // Skip every second update of the rounded load: it changes more often than it matters.
        self.skips_load = !self.skips_load;
        if self.skips_load {
            self.set_text(keys::LOAD, load::encode(loads));
        }
    }

    /// Sets what this peer knows about the containers of nodes.
    pub(super) fn set_containers(&mut self, report: &ContainerReport) {
        self.containers.set(report);
    }

    /// Sets the rates of the requests that this peer receives. Returns true if they have changed.
    pub(super) fn set_demand(&mut self, demand: RequestRates) -> bool {
        self.set_text(keys::DEMAND, request_rates::encode(demand))
    }

    /// Sets the listeners and problems of this peer. Returns true if they have changed.
    pub(super) fn set_summary(&mut self, summary: Option<&PeerSummary>) -> bool {
        self.set_text(keys::SUMMARY, summary.map(PeerSummary::to_json))
    }

    /// Sets the id of the cluster to which this peer belongs.
    pub(super) fn set_cluster_id(&mut self, cluster: ClusterId) {
        self.set_text(keys::CLUSTER, Some(cluster.to_string()));
    }

    /// Sets the description of this peer, the catalog revision that it serves, its part in elections, and whether it
    /// restarts or shuts down. Returns true if any of them has changed.
    pub(super) fn set_status(&mut self, served: Option<Revision>, report: &OwnReport) -> bool {
        let mut description = PeerDescription::new(self.setup);
        description.guards_checks = report.carry_policy.guards_checks;
        description.is_quiet = self.is_quiet;
        description.seeds.clone_from(&report.seeds);
        description.history = report.history;

        let mut has_changed = false;
        if self.description.as_ref() != Some(&description) {
            has_changed = self.set_text(keys::ABOUT, Some(description.to_json()));
            self.description = Some(description);
        }

        has_changed |= self.set_text(keys::CATALOG, served.map(|revision| revision.to_string()));
        has_changed |= self.set_text(keys::ELECTION, report.election.as_ref().map(ToString::to_string));
        has_changed |= self.set_text(keys::RESTARTING, report.is_restarting.then(|| true.to_string()));
        has_changed |= self.set_text(keys::LEAVING, report.is_leaving.then(|| true.to_string()));
        has_changed
    }

    /// Returns the values that are one text, each with its key.
    pub(super) fn texts(&self) -> impl Iterator<Item = (String, String)> {
        self.texts
            .iter()
            .filter_map(|(key, text)| Some(((*key).to_owned(), text.clone()?)))
    }

    /// Sets or removes a value that is one text. Returns true if it has changed.
    fn set_text(&mut self, key: &'static str, text: Option<String>) -> bool {
        let is_changed = self.texts.get(key).and_then(Option::as_ref) != text.as_ref();
        if is_changed {
            self.texts.insert(key, text);
            self.changed.insert(key);
        }
        is_changed
    }

    /// Writes the changes to the state of chitchat. `readers`: the number of other peers.
    ///
    /// Exact values follow the rounded ones: then they have later versions, and readers know that they are current.
    pub(super) fn write_changes(&mut self, state: &mut NodeState, readers: usize, now: Instant) {
        let pages = self
            .pages
            .take_changes(now)
            .into_iter()
            .map(|(page, text)| (keys::observation_page_key(page), text));
        let speeds = self
            .speeds
            .take_changes()
            .into_iter()
            .map(|(page, text)| (keys::speed_key(page), text));
        for (key, text) in pages.chain(speeds) {
            match text {
                Some(text) => state.set(key, text),
                None => state.delete(&key),
            }
        }

        self.containers.write_changes(state);
        for key in std::mem::take(&mut self.changed) {
            match &self.texts[key] {
                Some(text) => state.set(key, text),
                None => state.delete(key),
            }
        }

        self.budget.refill(readers, now);
        if let Some((page, text)) = self.figures.take_page(&mut self.budget.measurements) {
            state.set(keys::figures_key(page), text);
        }
        if let Some((page, text)) = self.connections.take_page(&mut self.budget.connections) {
            state.set(keys::connections_key(page), text);
        }
    }
}
