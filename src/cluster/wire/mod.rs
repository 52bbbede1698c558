//! The binary format of messages between peers.
//!
//! A message consists of a *kind* and a body. The body is encoded by bincode, which only `codec.rs` calls, so that the
//! format can be replaced in one file. The type of a message never changes after its release: bincode stores no field
//! names, so an additional field requires a new kind. Later versions add kinds, and variants at the end of an enum.
//!
//! Decoding checks untrusted bytes. The decoded values satisfy all bounds of their types (names, lengths, addresses).
//! Invalid bytes result in a [`WireError`], never in a panic or in a large allocation.

mod codec;
mod election;
mod frame;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod hello;
mod hint;
mod lineage;
mod pace;
mod query;
#[cfg(test)]
mod released;
mod speed;
mod trunk;

pub use codec::WireError;
/// Encoding for records on disk, which follow the same rules as messages.
pub use codec::{decode as read_record, decode_borrowed, encode as write_record};
pub use election::{BallotMemory, ElectionMessage, ElectorStatus, Message, VotePhase, VoteResult};
pub use frame::Kind;
pub use hello::{AdvertisedAddress, Hello, HelloResponse, RejectReason, SoftwareVersion};
pub use hint::{FailureHint, SilenceHint};
pub use lineage::{Lineage, LineageMessage, RunMark};
pub use pace::PaceMessage;
pub use query::{ElectorsChange, Query, QueryResponse};
pub use speed::SpeedMessage;
pub use trunk::{Offer, TrunkEnd, TrunkMessage};
