//! Earlier names of types in `peer`, for programs that embed a peer.

pub use super::PeerSettings as Settings;
pub use super::{NotReadyError as NotReady, PeerStartError as StartError};
