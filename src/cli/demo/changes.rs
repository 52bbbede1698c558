//! State changes of nodes and peers in the demo. Peers that report the same change share a line.

use std::collections::BTreeMap;

use evenkeel_core::model::PeerId;

/// Last known state of each node and peer, as seen by each peer.
#[derive(Debug, Default)]
pub(super) struct ChangeReporter {
    seen: BTreeMap<(PeerId, String), &'static str>,
    lines: BTreeMap<(String, String), Vec<PeerId>>,
}

impl ChangeReporter {
    /// Records that `peer` sees a node or peer, `subject`, in this state, for the reason `why`. The first state
    /// is no change.
    pub(super) fn record(&mut self, peer: &PeerId, subject: &str, state: &'static str, why: &str) {
        let before = self.seen.insert((peer.clone(), subject.to_owned()), state);
        if let Some(before) = before
            && before != state
        {
            let line = (format!("{subject}  {before} -> {state}"), why.to_owned());
            self.lines.entry(line).or_default().push(peer.clone());
        }
    }

    /// Forgets what a stopped peer has seen, so that everything is new when it starts again.
    pub(super) fn forget(&mut self, peer: &PeerId) {
        self.seen.retain(|(observer, _), _| observer != peer);
    }

    /// Returns the lines to print for the changes since the last call.
    pub(super) fn take_lines(&mut self) -> Vec<String> {
        let line = |((subject, why), peers): ((String, String), Vec<PeerId>)| {
            let peers: Vec<&str> = peers.iter().map(PeerId::as_str).collect();
            format!("{subject}  seen by {}  {why}", peers.join(", "))
                .trim_end()
                .to_owned()
        };
        std::mem::take(&mut self.lines).into_iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_reported_once_with_all_peers_that_see_it() {
        let (a, b): (PeerId, PeerId) = ("a".parse().unwrap(), "b".parse().unwrap());
        let mut changes = ChangeReporter::default();
        for peer in [&a, &b] {
            changes.record(peer, "web-1", "down", "");
            changes.record(peer, "web-1", "up", "ok 200");
            changes.record(peer, "web-1", "up", "ok 200");
        }
        assert_eq!(changes.take_lines(), ["web-1  down -> up  seen by a, b  ok 200"]);
        changes.record(&b, "web-1", "down", "connect: refused");
        assert_eq!(changes.take_lines(), ["web-1  up -> down  seen by b  connect: refused"]);
        assert!(changes.take_lines().is_empty());
        changes.forget(&b);
        changes.record(&b, "web-1", "up", "");
        assert!(changes.take_lines().is_empty());
    }
}
