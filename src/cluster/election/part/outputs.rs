//! Turns the outputs of the state machine into effects.

use super::request::ElectionRequestError;
use super::tasks::ElectionTaskResult;
use super::{Elector, ElectorEvent, ElectorStep, now, send_reply};
use crate::election::event::{Event, Leadership, Output, ProposalError};
use std::sync::Arc;

impl Elector {
    pub(super) fn handle_event(&mut self, event: Event, step: &mut ElectorStep) {
        // Only requests are declined.
        let _ = self.try_handle_event(event, step);
    }

    /// Feeds an event to the machine, and executes its outputs. Returns the reason if the event is declined.
    pub(super) fn try_handle_event(&mut self, event: Event, step: &mut ElectorStep) -> Result<(), ProposalError> {
        self.machine.handle(event, now(), &mut self.rng);
        let mut result = Ok(());
        while let Some(output) = self.machine.poll_output() {
            match output {
                Output::Persist { number, ballot } => {
                    let store = Arc::clone(&self.store);
                    self.ballot_write_began = Some(step.now);
                    step.write(move || {
                        ElectorEvent::Task(ElectionTaskResult::Persisted(number, store.write_ballot(&ballot)))
                    });
                }
                Output::Send { to, message } => self.send(to, &message),
                Output::Fetch { value, from } => self.start_fetch(value, from, step),
                Output::Committed(entry) => self.start_read(entry, step),
                Output::LeaderChanged(leadership) => self.on_leader_change(&leadership),
                Output::Declined(why) => result = Err(why),
                Output::Stranger { peer, cluster } => {
                    tracing::error!(
                        %peer, %cluster, "A peer has the catalog of another cluster with the same name; the catalogs \
                            are not merged"
                    );
                }
            }
        }
        result
    }

    pub(super) fn on_leader_change(&mut self, leadership: &Leadership) {
        let before = self.published.leadership.clone();
        match (leadership, before) {
            (Leadership::Nobody, _) => tracing::info!("This peer knows of no leader"),
            (Leadership::Other { leader, term }, _) => tracing::info!(%leader, %term, "Another peer is the leader"),
            // The first commit of a new cluster changes only `first`.
            (Leadership::Own { term, .. }, Leadership::Own { term: last_term, .. }) if *term == last_term => {}
            (Leadership::Own { term, .. }, _) => tracing::info!(%term, "This peer is the leader"),
        }
        if let (Leadership::Own { first: true, .. }, false) = (leadership, self.damage.is_empty()) {
            let (folder, ballot) = (self.store.folder().display(), self.put_aside.as_ref());
            tracing::error!(
                %folder,
                damaged_ballot = ballot.map(|path| tracing::field::display(path.display())),
                "This peer has created a new cluster, because its files of the previous one were damaged. The previous \
                 catalogs stay in the folder until the next start of this peer."
            );
        }
        if !matches!(leadership, Leadership::Own { .. })
            && let Some((_, reply)) = self.changing.take()
        {
            send_reply(reply, Err(ElectionRequestError::Unknown));
        }
    }
}
