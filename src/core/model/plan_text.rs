//! Plans in plain words, for events, commands and pages.

use super::id::{NodeId, ServerId};
use super::plan::{PlanKind, PlanOutcome, PlanStep};

/// The node and the servers of a plan, from which its descriptions are made.
#[derive(Clone, Copy, Debug)]
pub struct PlanText<'a> {
    /// Type of the plan: move, start or stop.
    pub kind: PlanKind,
    /// Node that the plan moves, starts or stops.
    pub node: &'a NodeId,
    /// The previous server of the node.
    pub from: Option<&'a ServerId>,
    /// The new server of the node.
    pub to: Option<&'a ServerId>,
}

impl PlanText<'_> {
    /// Describes the running plan: `moving node app-1 from server a to b`.
    pub fn in_progress(self) -> String {
        let (gerund, _) = self.verb_forms();
        format!("{gerund} node {}{}", self.node, self.servers())
    }

    /// Describes the result of the plan: `node app-1 was moved from server a to b`.
    pub fn ended(self, outcome: PlanOutcome) -> String {
        let (_, participle) = self.verb_forms();
        let result = match outcome {
            PlanOutcome::Done => return format!("node {} was {participle}{}", self.node, self.servers()),
            PlanOutcome::RolledBack => "failed, and was rolled back",
            PlanOutcome::Failed => "failed",
            PlanOutcome::Cancelled => "was canceled",
            PlanOutcome::Resolved => "was given up",
            PlanOutcome::Unknown => "has ended",
        };
        format!("{} {result}", self.in_progress())
    }

    fn verb_forms(self) -> (&'static str, &'static str) {
        match self.kind {
            PlanKind::Move => ("moving", "moved"),
            PlanKind::Start => ("starting", "started"),
            PlanKind::Stop => ("stopping", "stopped"),
            PlanKind::Unknown => ("changing", "changed"),
        }
    }

    fn servers(self) -> String {
        match (self.from, self.to) {
            (Some(from), Some(to)) => format!(" from server {from} to {to}"),
            (None, Some(to)) if self.kind == PlanKind::Move => format!(" to server {to}"),
            (None, Some(server)) | (Some(server), None) => format!(" on server {server}"),
            (None, None) => String::new(),
        }
    }
}

impl PlanStep {
    /// Describes the work of a plan at this step.
    pub fn describe(self) -> &'static str {
        match self {
            Self::Drain => "waiting for active requests",
            Self::Act => "waiting for the driver",
            Self::Verify => "waiting until the node is up",
            Self::Finish => "cleaning up",
            Self::Undo => "rolling back",
            Self::Abandoned => "abandoned, because the peer with the driver does not respond",
            Self::Unknown => "at a step that this version does not know",
        }
    }
}

/// Describes the trigger of a plan, as a clause that can follow "because". Returns an unknown name as it is.
pub fn describe_trigger(name: &str) -> &str {
    match name {
        "verdict_down" => "the node was down",
        "endpoints_unreachable" => "the node reached no endpoint",
        "score_critical" => "the health score was critical",
        "cpu" => "the node used too much CPU",
        "memory" => "the node used too much memory",
        "server_region" => "the server was put in another region",
        "load_high" => "the pool needed more nodes",
        "load_low" => "the load was low",
        "surplus" => "the pool had too many nodes",
        "request_waits" => "a request was waiting",
        "forced" => "an operator requested it",
        "remedy" => "an alert requested it",
        "orphaned" => "the pool was no longer scaled there",
        "forgotten" => "an operator deleted the node",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_described_with_its_node_and_servers() {
        let node: NodeId = "app-1".parse().unwrap();
        let old: ServerId = "a".parse().unwrap();
        let new: ServerId = "b".parse().unwrap();
        for (kind, from, to, outcome, expected) in [
            (
                PlanKind::Move,
                Some(&old),
                Some(&new),
                PlanOutcome::Done,
                "node app-1 was moved from server a to b",
            ),
            (
                PlanKind::Move,
                None,
                Some(&new),
                PlanOutcome::RolledBack,
                "moving node app-1 to server b failed, and was rolled back",
            ),
            (
                PlanKind::Start,
                None,
                Some(&new),
                PlanOutcome::Done,
                "node app-1 was started on server b",
            ),
            (
                PlanKind::Stop,
                None,
                None,
                PlanOutcome::Cancelled,
                "stopping node app-1 was canceled",
            ),
        ] {
            let text = PlanText {
                kind,
                node: &node,
                from,
                to,
            };
            assert_eq!(text.ended(outcome), expected);
        }
    }
}
