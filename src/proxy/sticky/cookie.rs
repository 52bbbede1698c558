//! The value of the session cookie: the node, the expiry time, and a signature over both and the pool. Pure logic,
//! without I/O.
//!
//! The value is base64url without padding (RFC 4648 section 5) of: the version, 1 byte; the expiry time in seconds
//! since 1970, 8 bytes, big-endian; the id of the node; HMAC-SHA256 over all of that and the name of the pool.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evenkeel_core::model::bounds::ID_BYTES_MAX;
use evenkeel_core::model::{NodeId, PoolName};

use super::keys::CookieKeys;

const VERSION: u8 = 1;
const TAG_BYTES: usize = 32;
const HEAD_BYTES: usize = 9;
/// Maximum length in bytes of a session cookie's value before it is encoded.
const VALUE_BYTES_MAX: usize = HEAD_BYTES + ID_BYTES_MAX + TAG_BYTES;

/// The content of a valid session cookie.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct VerifiedCookie {
    pub(super) node: NodeId,
    /// Expiry time of the cookie, in seconds since 1970.
    pub(super) ends_s: u64,
}

/// Returns the value of a session cookie for this pool that selects this node until `ends_s`.
pub(super) fn sign_cookie(keys: &CookieKeys, pool: &PoolName, node: &NodeId, ends_s: u64) -> String {
    let mut value = Vec::with_capacity(VALUE_BYTES_MAX);
    value.push(VERSION);
    value.extend_from_slice(&ends_s.to_be_bytes());
    value.extend_from_slice(node.as_str().as_bytes());
    let tag = keys.sign(&signature_input(&value, pool));
    value.extend_from_slice(tag.as_ref());
    URL_SAFE_NO_PAD.encode(value)
}

/// Verifies a session cookie. `None`: it was forged or changed, has expired, or belongs to another cluster or pool.
pub(super) fn verify_cookie(keys: &CookieKeys, pool: &PoolName, value: &[u8], now_s: u64) -> Option<VerifiedCookie> {
    // Room for the longest output of the decoder. A longer cookie is rejected before it is decoded.
    let mut decoded = [0; VALUE_BYTES_MAX + 3];
    if value.len() > VALUE_BYTES_MAX * 4 / 3 + 4 {
        return None;
    }

    let count = URL_SAFE_NO_PAD.decode_slice(value, &mut decoded).ok()?;
    let (signed, tag) = decoded[..count].split_at_checked(count.checked_sub(TAG_BYTES)?)?;
    let (head, node) = signed.split_at_checked(HEAD_BYTES)?;
    if head[0] != VERSION || !keys.verify(&signature_input(signed, pool), tag) {
        return None;
    }

    let ends_s = u64::from_be_bytes(head[1..].try_into().ok()?);
    let node = std::str::from_utf8(node).ok()?.parse().ok()?;
    (now_s < ends_s).then_some(VerifiedCookie { node, ends_s })
}

/// Returns the bytes of a session cookie that are signed. The name of a pool cannot contain the zero byte that
/// separates it.
fn signature_input(payload: &[u8], pool: &PoolName) -> Vec<u8> {
    [payload, b"\0", pool.as_str().as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use evenkeel_core::keys::{ClusterKey, KeyRing};
    use proptest::prelude::*;

    use super::*;

    fn new_key() -> ClusterKey {
        ClusterKey::generate().unwrap()
    }

    fn keys(key: &ClusterKey) -> CookieKeys {
        CookieKeys::from_key_ring(&KeyRing::of(key.clone()))
    }

    #[test]
    fn a_cookie_is_valid_for_its_cluster_and_pool_until_it_expires() {
        let (key, web, node) = (new_key(), "web".parse().unwrap(), "web-1".parse().unwrap());
        let value = sign_cookie(&keys(&key), &web, &node, 1_000);
        let verified = VerifiedCookie { node, ends_s: 1_000 };
        assert_eq!(
            verify_cookie(&keys(&key), &web, value.as_bytes(), 999),
            Some(verified.clone())
        );
        assert_eq!(
            verify_cookie(&keys(&key), &web, value.as_bytes(), 1_000),
            None,
            "expired"
        );
        assert_eq!(
            verify_cookie(&keys(&key), &"shop".parse().unwrap(), value.as_bytes(), 1),
            None,
            "of another pool"
        );
        assert_eq!(
            verify_cookie(&keys(&new_key()), &web, value.as_bytes(), 1),
            None,
            "of another cluster"
        );
        let text = format!("{}\n{}\n", *new_key().to_text(), *key.to_text());
        let rotated = CookieKeys::from_key_ring(&KeyRing::parse(&text).unwrap());
        assert_eq!(
            verify_cookie(&rotated, &web, value.as_bytes(), 1),
            Some(verified),
            "the previous key is still accepted"
        );
    }

    proptest! {
        #[test]
        fn a_modified_cookie_is_rejected(at in 0_usize..200, bit in 0_u8..8, id in "[a-z][a-z0-9.-]{0,61}[a-z0-9]") {
            let (keys, pool) = (keys(&new_key()), "web".parse().unwrap());
            let mut value = sign_cookie(&keys, &pool, &id.parse().unwrap(), u64::MAX).into_bytes();
            prop_assert!(verify_cookie(&keys, &pool, &value, 0).is_some());
            let at = at % value.len();
            value[at] ^= 1 << bit;
            prop_assert!(verify_cookie(&keys, &pool, &value, 0).is_none());
        }

        #[test]
        fn arbitrary_bytes_are_rejected(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            prop_assert!(verify_cookie(&keys(&new_key()), &"web".parse().unwrap(), &bytes, 0).is_none());
            let encoded = URL_SAFE_NO_PAD.encode(&bytes);
            prop_assert!(verify_cookie(&keys(&new_key()), &"web".parse().unwrap(), encoded.as_bytes(), 0).is_none());
        }
    }
}
