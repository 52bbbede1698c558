//! Gossip between peers: chitchat (Scuttlebutt reconciliation, phi accrual failure detection) over the link. Each peer
//! publishes its state to all others.
//!
//! A peer writes only its own keys. Its reports about nodes are on pages (`observation_pages.rs`), its load is one
//! short value (`load.rs`). `reader.rs` turns the state of other peers into events, and `membership.rs` decides which
//! peers are alive. `guard/` filters messages before chitchat reads them. Only `guard` and `transport` use the
//! message types of chitchat, and only `part` has effects. `announcer.rs` selects what this peer publishes,
//! `partners.rs` with whom it exchanges that, and `quiet.rs` toward whom it uses slower timers.

mod announcer;
mod compression;
mod connection_counts;
mod description;
mod exact_values;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod guard;
mod keys;
mod load;
mod membership;
mod metrics;
mod observation_pages;
mod part;
mod partners;
mod peer_facts;
mod peer_info;
mod peer_levels;
mod peer_read_state;
mod public_addresses;
mod publisher;
mod quiet;
mod reader;
#[cfg(test)]
mod released;
mod reported_containers;
mod request_rates;
mod retirement;
mod seeds;
mod settings;
mod speed_test_pages;
mod transport;
mod value_budget;
mod value_pages;

pub use description::{HistoryMark, PeerSetup};
pub use metrics::{GossipCounters, GossipCounts};
pub use part::{GossipSetup, gossip_child};
pub use peer_info::{ABSENCE_MAX, ElectionReport, PeerRow, leader_known_elsewhere, lost_peers};
pub use peer_levels::PeerLevels;
pub use reported_containers::{ContainerReport, ReportedContainers};
pub use retirement::Retirement;
pub use settings::{GossipSettings, GossipTiming, Seed};
pub use speed_test_pages::PeerSpeeds;
