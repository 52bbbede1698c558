//! Starts the peer of a program in a simulation.

use std::future::ready;

use crate::config::Settings;
use crate::start::{BoundSockets, Peer, StartError, start_on};

impl Peer {
    /// Starts a peer without an API on the current runtime, which has fakes. It does not wait for its seeds, because
    /// the other simulated peers run only after it has returned.
    #[doc(hidden)]
    pub async fn start_simulated(settings: Settings) -> Result<Self, StartError> {
        let sockets = BoundSockets::bind_without_api(&settings)?;
        start_on(settings, sockets, ready(())).await
    }
}
