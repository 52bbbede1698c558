//! Session tickets that every peer of a cluster can read, so that a client resumes its TLS session at any of them.
//!
//! Each peer encrypts with a key of its own, and knows the recent keys of all others. A ticket consists of the id of
//! its key, a random nonce, and the session in AES-256-GCM.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::rand;
use rustls::server::ProducesTickets;

use super::certificate::digest_parts;

/// Time for which a peer encrypts tickets with the same key. They can be read for as long again.
pub const TICKET_KEY_LIFETIME: Duration = Duration::from_secs(6 * 3_600);
const KEY_ID_BYTES: usize = 16;

/// A key for session tickets.
pub struct TicketKey {
    id: [u8; KEY_ID_BYTES],
    key: LessSafeKey,
}

impl TicketKey {
    /// Creates the key from 32 random bytes.
    pub fn from_secret(secret: &[u8]) -> Option<Self> {
        let id = *digest_parts([b"ticket key id", secret]).first_chunk()?;
        Some(Self {
            id,
            key: LessSafeKey::new(UnboundKey::new(&AES_256_GCM, secret).ok()?),
        })
    }
}

/// The keys for session tickets: the first one encrypts. All clones share them.
#[derive(Clone, Default)]
pub struct TicketKeys(Arc<ArcSwap<Vec<TicketKey>>>);

impl TicketKeys {
    /// Replaces the keys.
    pub fn set(&self, keys: Vec<TicketKey>) {
        self.0.store(Arc::new(keys));
    }
}

impl fmt::Debug for TicketKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ticket keys", self.0.load().len())
    }
}

/// Encrypts and decrypts the tickets of one certificate of a listener.
#[derive(Debug)]
pub(super) struct SharedTicketer {
    pub(super) keys: TicketKeys,
    /// Digest of the certificate and the TLS settings. Tickets with another one cannot be read.
    pub(super) scope: [u8; 32],
}

impl ProducesTickets for SharedTicketer {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        u32::try_from(TICKET_KEY_LIFETIME.as_secs()).unwrap_or(u32::MAX)
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        let keys = self.keys.0.load();
        let TicketKey { id, key } = keys.first()?;
        let mut nonce = [0; NONCE_LEN];
        rand::fill(&mut nonce).ok()?;

        let mut session = plain.to_vec();
        key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(self.scope), &mut session)
            .ok()?;
        Some([&id[..], &nonce, &session].concat())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let (id, rest) = ticket.split_first_chunk::<KEY_ID_BYTES>()?;
        let (nonce, session) = rest.split_first_chunk::<NONCE_LEN>()?;
        let keys = self.keys.0.load();
        let key = &keys.iter().find(|key| key.id == *id)?.key;

        let mut session = session.to_vec();
        let plain = key
            .open_in_place(
                Nonce::assume_unique_for_key(*nonce),
                Aad::from(self.scope),
                &mut session,
            )
            .ok()?;
        Some(plain.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_needs_its_key_and_its_scope() {
        let ticketer = |secrets: &[u8], scope: u8| {
            let keys = TicketKeys::default();
            keys.set(
                secrets
                    .iter()
                    .map(|&byte| TicketKey::from_secret(&[byte; 32]).unwrap())
                    .collect(),
            );
            SharedTicketer {
                keys,
                scope: [scope; 32],
            }
        };
        let mut ticket = ticketer(&[1, 2], 0).encrypt(b"session").unwrap();
        for (secrets, scope, is_read) in [
            (&[2, 1][..], 0, true),
            (&[2], 0, false),
            (&[1], 1, false),
            (&[], 0, false),
        ] {
            assert_eq!(
                ticketer(secrets, scope).decrypt(&ticket),
                is_read.then(|| b"session".to_vec())
            );
        }
        ticket[30] ^= 1;
        assert!((0..=ticket.len()).all(|length| ticketer(&[1], 0).decrypt(&ticket[..length]).is_none()));
    }
}
