//! Queue of the changes that the view and other peers must get, in the order in which nodes changed. A node that
//! changed twice in the meantime gives one output with its latest state, so the queue cannot grow without limit,
//! however slowly it is emptied.

use evenkeel_core::model::Observation;
use evenkeel_core::view::Event;

use super::{FirstRoundStatus, HealthMonitor};
use crate::health::aggregate::{CheckObservation, combine_observations};

impl HealthMonitor {
    /// Returns whether [`HealthMonitor::take_output`] has an output.
    pub(in crate::health) fn has_output(&self) -> bool {
        !self.unsent.is_empty() || !self.unsent_disabled.is_empty() || self.swept.is_some()
    }

    /// Takes the next output.
    pub(in crate::health) fn take_output(&mut self) -> Option<Event> {
        if let Some(node) = self.unsent_disabled.pop_first() {
            return Some(Event::Observed {
                node,
                observation: disabled_observation(),
            });
        }
        let Some(&index) = self.unsent.front() else {
            // A sweep follows all results that it vouches for.
            return self.swept.take().map(|at| Event::OwnSwept { at });
        };

        let node = &mut self.nodes[index];
        let key = node.key;
        // The addresses come before the observation, so that no requests are sent to an address that is not known to
        // be good.
        if std::mem::take(&mut node.addresses_changed) {
            let addresses = node.addresses_for_requests().to_vec();
            let machines = &self.nodes[index].machines;
            return Some(if machines.is_empty() {
                Event::Resolved { node: key, addresses }
            } else {
                let instances = machines
                    .iter()
                    .map(|machine| self.nodes[*machine].to_instance())
                    .collect();
                Event::Instances { node: key, instances }
            });
        }

        self.unsent.pop_front();
        node.observation_changed = false;
        for &number in &node.checks {
            let checked = &mut self.checks[number];
            if checked.round == FirstRoundStatus::Unsent {
                checked.round = FirstRoundStatus::Done;
                self.round_left -= 1;
            }
        }
        Some(Event::Observed {
            node: key,
            observation: self.combined_observation(index),
        })
    }

    /// Combines the results of all checks of a node, or of the machines behind its host name.
    pub(super) fn combined_observation(&self, index: usize) -> Observation {
        if self.nodes[index].is_group() {
            return self.combine_machine_observations(&self.nodes[index].machines);
        }
        let part = |number: &usize| {
            let checked = &self.checks[*number];
            CheckObservation {
                check: &checked.check,
                observation: checked.machine.observation(),
            }
        };
        combine_observations(self.nodes[index].checks.iter().map(part).collect())
    }

    pub(super) fn queue_observation(&mut self, index: usize) {
        if self.nodes[index]
            .expansion
            .machine
            .as_ref()
            .is_some_and(|machine| machine.is_candidate)
        {
            return;
        }
        if !std::mem::replace(&mut self.nodes[index].observation_changed, true) {
            self.unsent.push_back(index);
        }
        if let Some(machine) = &self.nodes[index].expansion.machine {
            self.queue_observation(machine.of);
        }
    }
}

/// Returns the observation of a disabled node.
pub(super) fn disabled_observation() -> Observation {
    Observation {
        last_result: "not checked: the node is disabled".to_owned(),
        ..Observation::default()
    }
}
