//! A session stays valid at all peers, whatever happens to them.

use super::{Phase, Subject, World};

const COOKIE: &[u8] = b"a session";

#[derive(Default)]
pub(super) struct Sessions {
    /// The signature of one session from the start of each round.
    signatures: Vec<Vec<u8>>,
}

impl Subject for Sessions {
    fn name(&self) -> &'static str {
        "sessions"
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        // The only running peer may have lost its disk.
        if world.phase != Phase::Healed {
            return Ok(());
        }
        let new: Vec<Vec<u8>> = world
            .serving()
            .map(|(_, of)| of.parts.cookie_keys.load().sign(COOKIE).as_ref().to_vec())
            .collect();
        for (peer, process) in world.serving() {
            let keys = process.parts.cookie_keys.load();
            for (signatures, which) in [
                (&self.signatures, "an earlier session"),
                (&new, "new sessions of another peer"),
            ] {
                if !signatures.iter().all(|signature| keys.verify(COOKIE, signature)) {
                    return Err(format!("p{peer:02} refuses {which}"));
                }
            }
        }
        Ok(())
    }

    fn begin_round(&mut self, world: &mut World<'_>) {
        let process = world.pick_peer().and_then(|peer| world.peers.process(peer));
        self.signatures
            .extend(process.map(|of| of.parts.cookie_keys.load().sign(COOKIE).as_ref().to_vec()));
    }
}
