//! The maintenance of hosts. Each period is a public entry of the shared table, so that it needs no leader, outlasts
//! `apply` and restarts, and ends by itself.

use evenkeel_cluster::shared_entries::{Delivery, EntryChange, EntryScope, SharedEntries};
use evenkeel_cluster::supervise::{ChildSpec, next_change};
use evenkeel_core::login::TokenHash;
use evenkeel_core::route::Maintenance;
use evenkeel_core::sys;

use crate::problems::{Problem, ProblemCode, join_names};

/// The beginning of the names of the entries. The value is a [`Maintenance`] in JSON, and empty after an early end.
const PREFIX: &str = "maintenance.";
/// Maximum number of entries. Each request is compared with all that are active.
const ENTRIES_MAX: usize = 256;

/// The error if there is no room for another period of maintenance.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("At most {ENTRIES_MAX} hosts can be in maintenance, including those whose maintenance was ended early")]
pub struct TooManyHostsError;

/// The periods of maintenance of a cluster. All clones share them.
#[derive(Clone, Debug)]
pub struct MaintenanceHandle(SharedEntries);

impl MaintenanceHandle {
    /// Gives the saved periods to the workers, and returns the handle with the child that keeps them current.
    pub fn new(shared_entries: SharedEntries) -> (Self, ChildSpec) {
        let handle = Self(shared_entries);
        handle.publish();
        let child = ChildSpec::task("maintenance", handle.clone(), |handle| async move {
            let mut tables = handle.0.subscribe();
            loop {
                handle.publish();
                next_change(&mut tables).await;
            }
        });
        (handle, child)
    }

    /// Returns the periods that have not ended.
    pub fn active(&self) -> Vec<Maintenance> {
        let table = self.0.table();
        let now_ms = sys::wall_now_ms();
        let periods = table
            .with_prefix(PREFIX)
            .filter_map(|(_, entry)| serde_json::from_str(&entry.value).ok());
        periods
            .filter(|period: &Maintenance| now_ms < period.until_ms)
            .collect()
    }

    /// Begins a period at all peers. It replaces that of the same host.
    pub async fn begin(&self, period: &Maintenance) -> Result<Delivery, TooManyHostsError> {
        let table = self.0.table();
        let is_full = table.with_prefix(PREFIX).count() >= ENTRIES_MAX || !table.has_room();
        if is_full && table.get(&entry_name(&period.host)).is_none() {
            return Err(TooManyHostsError);
        }

        let value = serde_json::to_string(period).unwrap_or_default();
        Ok(self.write(&period.host, value, period.until_ms).await)
    }

    /// Ends the maintenance of a host at all peers.
    pub async fn end(&self, host: &str) -> Delivery {
        self.write(host, String::new(), 0).await
    }

    /// Returns a notice for each active period.
    pub fn problems(&self) -> Vec<Problem> {
        let describe = |period: Maintenance| {
            let Maintenance { host, allow, by, .. } = period;
            let except = if allow.is_empty() {
                String::new()
            } else {
                format!(", except {}", join_names(&allow, allow.len()))
            };
            let message = format!("{host} is in maintenance, started by {by}: all clients get 503{except}.");
            let advice = format!("To end it now, run `evenkeel maintenance {host} --end`.");
            let problem = Problem::new(ProblemCode::Maintenance, message, advice);

            Problem {
                name: host,
                since_ms: Some(period.since_ms),
                until_ms: Some(period.until_ms),
                ..problem
            }
        };
        self.active().into_iter().map(describe).collect()
    }

    async fn write(&self, host: &str, value: String, until_ms: u64) -> Delivery {
        let name = entry_name(host);
        // A peer that has missed this change must not bring a longer period back.
        let known_expires_ms = self.0.table().get(&name).map_or(0, |known| known.expires_ms);
        let expires_ms = known_expires_ms.max(until_ms);

        let change = EntryChange::new(name, value, EntryScope::Public, expires_ms);
        let delivery = self.0.share(vec![change]).await;
        self.publish();
        delivery
    }

    fn publish(&self) {
        self.0.context().maintenance.set(self.active());
    }
}

/// Returns the name of a host's entry. It has a hash of the host, because it is also the name of a file.
fn entry_name(host: &str) -> String {
    format!("{PREFIX}{}", TokenHash::of(host))
}
