//! Certificates that the cluster orders and renews by itself (ACME, RFC 8555), and those that users import.
//!
//! One peer orders at a time. Everything that it learns goes into the shared entries: the account, the answers to
//! challenges, certificates, and the time of the next attempt. So any peer answers the authority, and the next one that
//! orders begins a new order with the same account and the same waiting times.
//!
//! | file | job |
//! | --- | --- |
//! | `schedule.rs` | decides who orders, and what is due when; pure |
//! | `ordered.rs` | the sets of names to order: without imported names, and without those that the authority refuses |
//! | `part.rs`, `slots.rs` | start what is due; decide which orders may run at the same time |
//! | `imported.rs` | certificates that users give to the cluster |
//! | `compromise.rs`, `revocation.rs` | replace the account and the certificates after a theft; revoke a certificate |
//! | `order.rs`, `authority.rs`, `challenges.rs` | an order; connections to the authority; publishing of answers |
//! | `authorization.rs` | proves the names of an order, and finds those that fail |
//! | `store.rs` | names and formats in the shared entries |
//! | `unused.rs` | removes the certificates that the catalog no longer needs |
//! | `selection.rs` | decides which certificate serves a name; pure |
//! | `install.rs`, `ticket_keys.rs` | give the listeners certificates, answers and keys for session tickets |
//! | `failure.rs`, `check.rs` | the likely cause of a failed order, after it and before it |

mod authority;
mod authorization;
mod challenges;
mod check;
mod compromise;
mod failure;
mod handle;
mod imported;
mod install;
mod order;
mod ordered;
mod part;
#[cfg(test)]
mod released;
mod revocation;
mod schedule;
mod selection;
mod simulation;
mod slots;
mod store;
mod ticket_keys;
mod unused;

pub use check::{CheckFinding, check_name};
pub use compromise::{AccountReplacement, CompromiseError, RevocationProgress, replace_account, revoke_replaced};
pub use handle::{CertificateHandle, ListenerFacts};
pub use imported::{ImportError, ImportedCertificate, Imports, NewImport, remove_import};
pub use ordered::OrderedCertificate;
pub use schedule::{CertificateStatus, IssuedCertificate, NextStep, OrderFailure};
pub use simulation::SimulatedAuthority;
pub use store::{AccountBinding, CERTIFICATE_PREFIX, is_lasting_entry};

use evenkeel_cluster::part::Inbox;
use evenkeel_cluster::supervise::ChildSpec;

/// Returns the children that order certificates, give them to the listeners, and remove them.
pub fn certificate_children(handle: &CertificateHandle) -> [ChildSpec; 4] {
    [
        ChildSpec::task("certificate-use", handle.clone(), install::keep_installing),
        ChildSpec::task("certificate-removal", handle.clone(), unused::keep_removing),
        ChildSpec::task("ticket-keys", handle.shared_entries.clone(), ticket_keys::keep_rotating),
        ChildSpec::part::<part::Orders>(handle.shared_entries.context(), handle.clone(), Inbox::default()),
    ]
}
