//! Compatibility test of session cookies, which a client may present to a peer of any version.

use evenkeel_core::keys::KeyRing;
use evenkeel_core::model::{NodeId, PoolName};
use evenkeel_testing::{Sample, check};

use super::CookieKeys;
use super::cookie::{sign_cookie, verify_cookie};

#[test]
fn released_session_cookies_are_still_accepted() {
    let keys = || {
        let ring = KeyRing::parse("evenkeel-key-1:AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA").unwrap();
        CookieKeys::from_key_ring(&ring)
    };
    let (pool, node): (PoolName, NodeId) = ("web".parse().unwrap(), "web-1".parse().unwrap());
    let ends_s = 1_795_277_804;
    let signed = sign_cookie(&keys(), &pool, &node, ends_s);
    let cookie = Sample::text("cookie", (node, ends_s), signed, move |text| {
        let verified = verify_cookie(&keys(), &pool, text.as_bytes(), ends_s - 1).ok_or("the cookie was rejected")?;
        Ok((verified.node, verified.ends_s))
    });
    check(concat!(env!("CARGO_MANIFEST_DIR"), "/sticky/released"), &[cookie], &[]);
}
