//! Creates the key with which this peer encrypts session tickets, and installs those of all peers. The keys stay in
//! memory: on a disk, they would open recorded connections.

use std::sync::Arc;

use aws_lc_rs::rand;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use evenkeel_cluster::shared_entries::{EntryChange, EntryScope, EntryTable, SharedEntries};
use evenkeel_cluster::supervise::next_change;
use evenkeel_core::sys;
use evenkeel_core::tls::{TICKET_KEY_LIFETIME, TicketKey};
use tokio::sync::watch;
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

        let share_and_await_rotation = async {
            shared_entries.share(vec![change]).await;
            sleep(TICKET_KEY_LIFETIME).await;
        };
        tokio::select! {
            () = keep_installing(&shared_entries, &mut tables, &own_key) => {}
            () = share_and_await_rotation => {}
        }
    }
}

/// Installs the key of this peer and the keys that peers have shared, again after each change. Never returns.
async fn keep_installing(shared_entries: &SharedEntries, tables: &mut watch::Receiver<Arc<EntryTable>>, own_key: &str) {
    loop {
        let table = Arc::clone(&tables.borrow_and_update());
        // A restarted peer writes to the same entry as its earlier process. Tickets may use either of the conflicting
        // keys, so all versions of an entry count.
        let shared_keys = table
            .with_prefix(PREFIX)
            .flat_map(|(_, secret)| secret.changes())
            .map(|secret| secret.value.as_str());
        let keys = std::iter::once(own_key).chain(shared_keys).filter_map(ticket_key);
        shared_entries.context().tls.tickets.set(keys.collect());
        next_change(tables).await;
    }
}

fn ticket_key(text: &str) -> Option<TicketKey> {
    TicketKey::from_secret(&Zeroizing::new(STANDARD.decode(text).ok()?))
}
