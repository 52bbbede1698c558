//! Formats what each peer reports about shared settings. Pure.

use super::{PeerReports, PeerSettingsAnswer};
use crate::peer::{SettingsReport, SharedItemReport, SharedItemState};

/// Formats the state of the shared items at all peers. Each line begins with the id of its peer.
pub(crate) fn format_answers(reports: &PeerReports) -> String {
    reports.peers.iter().map(format_answer).collect()
}

/// Formats the answers of the peers that now report something else than `before`.
pub(super) fn format_changed_answers(before: &PeerReports, now: &PeerReports) -> String {
    let earlier_texts: Vec<String> = before.peers.iter().map(format_answer).collect();
    let texts = now.peers.iter().map(format_answer);
    texts.filter(|text| !earlier_texts.contains(text)).collect()
}

fn format_answer(answer: &PeerSettingsAnswer) -> String {
    let lines = match &answer.report {
        Some(report) => describe_report(report),
        None => vec!["no response; `evenkeel peers` shows whether it is down".to_owned()],
    };

    let mut text = String::new();
    for line in lines {
        text += &format!("  {}: {line}", answer.peer).replace(char::is_control, " ");
        text.push('\n');
    }
    text
}

/// Returns one line for all items that work, and one for each obstacle and note.
fn describe_report(report: &SettingsReport) -> Vec<String> {
    if report.is_embedded {
        return vec!["runs inside another program, so it takes no shared settings".to_owned()];
    }
    if !report.accepts_shared {
        let hint = "if it serves clients, set `accept_shared = true` in [catalog] of its evenkeel.toml, and reload it";
        return vec![format!("does not accept shared settings; {hint}")];
    }
    if report.items.is_empty() {
        return vec!["no shared settings are meant for it".to_owned()];
    }

    let mut working = Vec::new();
    let mut lines = Vec::new();
    for item in &report.items {
        let label = format!("{} \"{}\"", item.kind, item.name);
        if item.state == SharedItemState::Used && item.obstacle.is_none() {
            working.push(label.clone());
        } else {
            lines.push(format!("{label} {}", describe_state(item)));
        }

        if let Some(note) = &item.note {
            lines.push(format!("{label}: {note}"));
        }
    }

    if !working.is_empty() {
        lines.insert(0, format!("ok: {}", working.join(", ")));
    }
    lines
}

fn describe_state(item: &SharedItemReport) -> String {
    let state = match item.state {
        SharedItemState::Used => "does not work yet",
        SharedItemState::LastGood => "keeps its last good form",
        SharedItemState::Partial => "runs without its error pages or access log",
        SharedItemState::Unused => "is not used",
        SharedItemState::Replaced => "is replaced by the machine's own",
    };
    match &item.obstacle {
        Some(obstacle) => format!("{state}: {}; {}", obstacle.message, obstacle.hint),
        None => state.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::{ObstacleCause, SharedItemObstacle};

    fn reports(state: SharedItemState, obstacle: Option<SharedItemObstacle>) -> PeerReports {
        let item = SharedItemReport {
            kind: "listener".into(),
            name: "db".into(),
            state,
            obstacle,
            note: None,
        };
        let report = SettingsReport {
            accepts_shared: true,
            items: vec![item],
            ..SettingsReport::default()
        };
        let peers = [("a", Some(report)), ("b", Some(SettingsReport::default())), ("c", None)];
        let peers = peers.map(|(peer, report)| PeerSettingsAnswer {
            peer: peer.into(),
            report,
        });
        PeerReports { peers: peers.into() }
    }

    #[test]
    fn each_peer_is_named_and_only_changed_answers_are_repeated() {
        let before = reports(SharedItemState::Used, None);
        let text = format_answers(&before);
        assert!(
            text.starts_with("  a: ok: listener \"db\"\n  b: does not accept "),
            "{text}"
        );
        assert!(text.contains("\n  c: no response"), "{text}");

        let busy = SharedItemObstacle {
            cause: ObstacleCause::PortBusy,
            message: "the port\nis busy".into(),
            hint: "free it".into(),
        };
        assert_eq!(
            format_changed_answers(&before, &reports(SharedItemState::Unused, Some(busy))),
            "  a: listener \"db\" is not used: the port is busy; free it\n"
        );
    }
}
