//! The keys that sign session cookies. They are derived from the cluster keys, so that each peer accepts the cookies of
//! all others, also after a restart. Peers without a common key accept only their own cookies.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use aws_lc_rs::hmac;
use evenkeel_core::keys::KeyRing;

/// The keys that sign and verify session cookies. The first one signs, and all verify. They correspond to the cluster
/// keys, and are rotated with them in the same three steps.
pub struct CookieKeys {
    keys: Vec<hmac::Key>,
    /// The name in `Via` of all peers that share the first key.
    pub(crate) pseudonym: String,
}

impl CookieKeys {
    /// Derives the keys for session cookies from the cluster keys.
    pub fn from_key_ring(ring: &KeyRing) -> Self {
        Self {
            keys: ring
                .trusted()
                .map(|key| hmac::Key::new(hmac::HMAC_SHA256, key.cookie_key().as_slice()))
                .collect(),
            pseudonym: format!("evenkeel-{}", ring.issuing().fingerprint()),
        }
    }

    /// Signs a message with the first key.
    pub fn sign(&self, message: &[u8]) -> hmac::Tag {
        // A key ring has at least one key.
        hmac::sign(&self.keys[0], message)
    }

    /// Returns true if one of the keys has made this signature. Takes constant time for each key.
    pub fn verify(&self, message: &[u8], tag: &[u8]) -> bool {
        self.keys.iter().any(|key| hmac::verify(key, message, tag).is_ok())
    }
}

impl fmt::Debug for CookieKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CookieKeys({})", self.keys.len())
    }
}

/// The current keys for session cookies, shared by all workers.
#[derive(Clone, Debug)]
pub struct CookieKeysCell(Arc<ArcSwap<CookieKeys>>);

impl CookieKeysCell {
    /// Returns the current keys for session cookies, without locking or waiting.
    pub fn load(&self) -> arc_swap::Guard<Arc<CookieKeys>> {
        self.0.load()
    }

    /// Replaces the keys for session cookies.
    pub fn replace(&self, keys: CookieKeys) {
        self.0.store(Arc::new(keys));
    }
}

impl From<CookieKeys> for CookieKeysCell {
    fn from(keys: CookieKeys) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(keys)))
    }
}
