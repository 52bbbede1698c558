//! Caches peers, messages and steps by number, so that the checker works with numbers.

use std::collections::HashMap;
use std::sync::Arc;

use evenkeel_core::model::{EntryHeader, PeerId};

use crate::election::ballot::Ballot;
use crate::election::machine::Election;
use crate::wire::ElectionMessage;

/// The state of one peer: its process and its disk.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct Local {
    pub(super) machine: Election,
    pub(super) disk: Ballot,
    pub(super) writing: Option<(u64, Ballot)>,
    pub(super) restarts: u8,
    /// The time of the last response to a heartbeat.
    pub(super) answered_at: u8,
}

/// An event for one peer.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) enum PeerStep {
    Receive(u16),
    Timeout,
    Pause,
    Written,
    Crash,
    Wipe,
    Propose(u8),
    Change(u8),
}

/// The result of an event.
#[derive(Clone, Debug)]
pub(super) struct StepResult {
    pub(super) after: u32,
    pub(super) sent: Vec<u16>,
    pub(super) led: Vec<u64>,
    pub(super) committed: Vec<u16>,
    pub(super) fault: Option<Fault>,
    /// The entry that the peer had accepted when it was elected.
    pub(super) elected_with: Option<Option<u16>>,
}

/// A violation of a safety property.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum Fault {
    TwoLeaders,
    WentBack,
    CommittedLost,
}

#[derive(Default)]
pub(super) struct Memo {
    pub(super) locals: Vec<Arc<Local>>,
    local_ids: HashMap<Arc<Local>, u32>,
    pub(super) messages: Vec<(usize, PeerId, ElectionMessage)>,
    message_ids: HashMap<(usize, PeerId, ElectionMessage), u16>,
    pub(super) entries: Vec<EntryHeader>,
    pub(super) steps: HashMap<(u32, PeerStep, u8), Arc<StepResult>>,
}

impl Memo {
    pub(super) fn intern_local(&mut self, local: Local) -> u32 {
        let local = Arc::new(local);
        if let Some(&id) = self.local_ids.get(&local) {
            return id;
        }
        let id = u32::try_from(self.locals.len()).unwrap();
        self.locals.push(Arc::clone(&local));
        self.local_ids.insert(local, id);
        id
    }

    pub(super) fn intern_message(&mut self, message: (usize, PeerId, ElectionMessage)) -> u16 {
        if let Some(&id) = self.message_ids.get(&message) {
            return id;
        }
        let id = u16::try_from(self.messages.len()).unwrap();
        self.messages.push(message.clone());
        self.message_ids.insert(message, id);
        id
    }

    /// Returns the number of an entry, from 1. Equal entries have the same number.
    pub(super) fn intern_entry(&mut self, entry: &EntryHeader) -> u16 {
        let interned = self.entries.iter().position(|interned| interned.says_the_same(entry));
        let at = interned.unwrap_or_else(|| {
            self.entries.push(entry.clone());
            self.entries.len() - 1
        });
        u16::try_from(at + 1).unwrap()
    }
}
