//! Actions that were started in this peer's dashboard, with their results. Kept in memory.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use evenkeel_cluster::catalog::WriteReceipt;
use evenkeel_core::sys;

/// Number of actions that are kept.
const RUNS_MAX: usize = 200;

/// An action that a user started.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ActionRun {
    /// Random id, which the form creates. So a form that is sent twice starts one action.
    pub(crate) id: String,
    pub(crate) title: String,
    /// Name of the user who started the action.
    pub(crate) by: String,
    /// Time of the start in milliseconds since 1970.
    pub(crate) at_ms: u64,
    /// Path of the page about its subject.
    pub(crate) page: String,
    /// The result; `None` while the action runs.
    pub(crate) outcome: Option<ActionOutcome>,
}

/// The result of an action that a user started.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ActionOutcome {
    pub(crate) is_done: bool,
    /// Text for users with the result or the error.
    pub(crate) message: String,
    /// Details, such as warnings or the results of checks.
    pub(crate) details: Vec<String>,
}

/// The latest actions, the newest last.
#[derive(Clone, Debug, Default)]
pub(crate) struct ActionRuns(Arc<Mutex<VecDeque<ActionRun>>>);

impl ActionRuns {
    /// Adds an action that begins; returns false if there is one with the same id.
    pub(crate) fn add_if_new(&self, run: ActionRun) -> bool {
        let mut runs = sys::lock(&self.0);
        if runs.iter().any(|other| other.id == run.id) {
            return false;
        }

        if runs.len() >= RUNS_MAX {
            runs.pop_front();
        }
        runs.push_back(run);
        true
    }

    /// Sets the result of an action.
    pub(crate) fn set_outcome(&self, id: &str, outcome: ActionOutcome) {
        let mut runs = sys::lock(&self.0);
        if let Some(run) = runs.iter_mut().find(|run| run.id == id) {
            run.outcome = Some(outcome);
        }
    }

    /// Returns the action with this id.
    pub(crate) fn get(&self, id: &str) -> Option<ActionRun> {
        let runs = sys::lock(&self.0);
        runs.iter().find(|run| run.id == id).cloned()
    }
}

impl ActionOutcome {
    pub(crate) fn done(message: impl Into<String>, details: impl IntoIterator<Item = String>) -> Self {
        Self {
            is_done: true,
            message: message.into(),
            details: details.into_iter().collect(),
        }
    }
}

impl From<WriteReceipt> for ActionOutcome {
    fn from(
        WriteReceipt {
            changed,
            revision,
            warnings,
            ..
        }: WriteReceipt,
    ) -> Self {
        let saved = format!("this is revision {revision} of the catalog.");
        Self::done(if changed { &saved } else { "nothing had to be changed." }, warnings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_form_that_is_sent_twice_starts_one_action() {
        let runs = ActionRuns::default();
        let run = |id: usize| ActionRun {
            id: id.to_string(),
            title: "Drain: node web-1".to_owned(),
            by: "ada".to_owned(),
            at_ms: 0,
            page: "/ui/nodes/web-1".to_owned(),
            outcome: None,
        };
        assert!(runs.add_if_new(run(1)) && !runs.add_if_new(run(1)) && runs.add_if_new(run(2)));
        let outcome = ActionOutcome {
            is_done: true,
            message: "Done".to_owned(),
            details: Vec::new(),
        };
        runs.set_outcome("1", outcome.clone());
        assert_eq!(runs.get("1").unwrap().outcome, Some(outcome));
        assert!(runs.get("2").is_some_and(|run| run.outcome.is_none()));
        (3..=RUNS_MAX + 1).for_each(|id| assert!(runs.add_if_new(run(id))));
        assert!(
            runs.get("1").is_none() && runs.get("2").is_some(),
            "only the latest actions are kept"
        );
    }
}
