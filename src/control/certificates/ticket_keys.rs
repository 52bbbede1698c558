//! Creates the key with which this peer encrypts session tickets, and installs those of all peers. The keys stay in
//! memory: on a disk, they would open recorded connections.

use std::sync::Arc;

use aws_lc_rs::rand;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use evenkeel_cluster::shared_entries::{EntryChange, EntryScope, SharedEntries};
use evenkeel_cluster::supervise::next_change;
use evenkeel_core::sys;
use evenkeel_core::tls::{TICKET_KEY_LIFETIME, TicketKey};
use tokio::time::sleep;
use zeroize::Zeroizing;

const PREFIX: &str = "tickets-";

/// Replaces the key of this peer at regular intervals. Each peer has two entries, which it overwrites in turn.
pub(super) async fn keep_rotating(shared_entries: SharedEntries) {
    let mut tables = shared_entries.subscribe();
    for turn in [0, 1].into_iter().cycle() {
        let mut bytes = Zeroizing::new([0; 32]);
        if rand::fill(bytes.as_mut_slice()).is_err() {
            tracing::error!("The system returned no random data, so clients cannot resume TLS sessions");
            return;
        }

        let expires_ms = sys::wall_now_ms() + 2 * u64::try_from(TICKET_KEY_LIFETIME.as_millis()).unwrap_or_default();
        let name = format!("{PREFIX}{turn}-{}", shared_entries.context().own.id);
        let encoded = STANDARD.encode(bytes.as_slice());
        let change = EntryChange::new(name, encoded, EntryScope::Memory, expires_ms);
        let own_key = change.value.clone();

        let keep_installing = async {
            loop {
                let table = Arc::clone(&tables.borrow_and_update());
                // After a restart, the key of the earlier process may have lost a conflict, so all versions count.
                let shared_keys = table
                    .with_prefix(PREFIX)
                    .flat_map(|(_, secret)| secret.changes())
                    .map(|secret| &*secret.value);
                let texts = [&own_key].into_iter().chain(shared_keys);
                shared_entries
                    .context()
                    .tls
                    .tickets
                    .set(texts.filter_map(|text| ticket_key(text)).collect());
                next_change(&mut tables).await;
            }
        };
        let share_and_await_rotation = async {
            shared_entries.share(vec![change]).await;
            sleep(TICKET_KEY_LIFETIME).await;
        };
        tokio::select! {
            () = keep_installing => {}
            () = share_and_await_rotation => {}
        }
    }
}

fn ticket_key(text: &str) -> Option<TicketKey> {
    TicketKey::from_secret(&Zeroizing::new(STANDARD.decode(text).ok()?))
}
