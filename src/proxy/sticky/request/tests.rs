//! Tests of session affinity with and without cookies.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::keys::{ClusterKey, KeyRing};
use evenkeel_core::model::{AdminState, Catalog, Check, CheckKind, Member, Members, Node, PoolName, RegionName};
use evenkeel_core::sys;
use evenkeel_core::view::first_view;

use super::*;

const NOW_S: u64 = 1_700_000_000;
const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 7));

fn cookie(same_site: SameSite, domain: Option<&str>) -> StickyCookie {
    StickyCookie {
        name: "SERVERID".into(),
        ttl: Duration::from_secs(3_600),
        path: "/".into(),
        domain: domain.map(Into::into),
        same_site,
    }
}

/// Creates a view of two pools without health checks, so that all nodes count as up.
fn view(disabled: &[&str]) -> View {
    let pool = |name: &str, ids: [&str; 2]| {
        let mut pool = Pool::new(name.parse().unwrap());
        pool.checks = Check::of(CheckKind::None).into();
        pool.sticky = Some(Sticky::Cookie(cookie(SameSite::Lax, None)).into());
        pool.nodes = ids
            .map(|id| Node::new(id.parse().unwrap(), "192.0.2.1:80".parse().unwrap()))
            .into();
        for node in pool
            .nodes
            .iter_mut()
            .filter(|node| disabled.contains(&node.id.as_str()))
        {
            node.admin = AdminState::Disabled;
        }
        pool
    };
    let catalog = Catalog::new(vec![
        pool("web", ["web-1", "web-2"]),
        pool("shop", ["shop-1", "shop-2"]),
    ])
    .unwrap();
    let own = Member {
        id: "own".parse().unwrap(),
        region: RegionName::default(),
    };
    first_view(&catalog, Arc::new(Members::alone(own)), sys::now())
}

fn keys() -> CookieKeys {
    CookieKeys::from_key_ring(&KeyRing::of(ClusterKey::generate().unwrap()))
}

fn request(cookie: &str) -> RequestHead {
    let mut head = RequestHead {
        target: b"/cart".to_vec(),
        ..RequestHead::default()
    };
    head.fields.push(b"Cookie", cookie.as_bytes());
    head
}

fn web() -> PoolName {
    "web".parse().unwrap()
}

/// Returns the cookie value that binds a client to `node`.
fn cookie_value(view: &View, keys: &CookieKeys, node: &str, now_s: u64) -> String {
    let (pool, node) = view.node(&node.parse().unwrap()).unwrap();
    let header = new_session_cookie(pool, node, None, view, keys, now_s, false).unwrap();
    let header = String::from_utf8(header).unwrap();
    header
        .strip_prefix("SERVERID=")
        .unwrap()
        .split(';')
        .next()
        .unwrap()
        .to_owned()
}

#[test]
fn a_session_stays_at_its_node_and_renews_its_cookie_in_time() {
    let (view, keys) = (view(&[]), keys());
    let pool = view.pool(&web()).unwrap();
    let cookie_value = cookie_value(&view, &keys, "web-2", NOW_S);
    let head = request(&format!("theme=dark; SERVERID={cookie_value}"));
    let (affinity, session_cookie) = session_affinity(&head, CLIENT, pool, None, &view, &keys, NOW_S + 60);
    let (_, node) = view.node(&"web-2".parse().unwrap()).unwrap();
    assert_eq!(affinity, Affinity::Node(node.key));
    let renew = |now_s| new_session_cookie(pool, node, session_cookie.as_ref(), &view, &keys, now_s, false);
    assert_eq!(renew(NOW_S + 60), None, "the cookie is still fresh");
    assert!(renew(NOW_S + 451).is_some(), "an eighth of its lifetime has passed");
    let (_, other_node) = view.node(&"web-1".parse().unwrap()).unwrap();
    assert_eq!(
        new_session_cookie(pool, other_node, session_cookie.as_ref(), &view, &keys, NOW_S, false),
        None,
        "the node of the session is available"
    );
}

#[test]
fn forged_foreign_and_expired_cookies_are_ignored() {
    let (view, keys, other_keys) = (view(&[]), keys(), keys());
    let pool = view.pool(&web()).unwrap();
    let valid_cookie = cookie_value(&view, &keys, "web-1", NOW_S);
    let is_ignored = |cookie: &str, now_s| {
        session_affinity(&request(cookie), CLIENT, pool, None, &view, &keys, now_s).0 == Affinity::Free
    };
    let cookie_field = |cookie_value: &str| format!("SERVERID={cookie_value}");
    assert!(!is_ignored(&cookie_field(&valid_cookie), NOW_S + 3_600 + 449));
    assert!(is_ignored(&cookie_field(&valid_cookie), NOW_S + 3_600 + 450), "expired");
    assert!(
        is_ignored(&cookie_field(&cookie_value(&view, &other_keys, "web-1", NOW_S)), NOW_S),
        "of another cluster"
    );
    assert!(
        is_ignored(&cookie_field(&cookie_value(&view, &keys, "shop-1", NOW_S)), NOW_S),
        "of another pool"
    );
    assert!(
        is_ignored("SERVERID=web-1", NOW_S) && is_ignored("SERVERID=", NOW_S) && is_ignored("OTHER=1", NOW_S),
        "forged or missing"
    );
    assert!(
        !is_ignored(&format!("SERVERID=stale; SERVERID={valid_cookie}"), NOW_S),
        "the second of two cookies is valid"
    );
}

#[test]
fn a_session_of_a_disabled_node_gets_a_new_cookie() {
    let (before, keys) = (view(&[]), keys());
    let cookie_value = cookie_value(&before, &keys, "web-1", NOW_S);
    let after = view(&["web-1"]);
    let pool = after.pool(&web()).unwrap();
    let (_, session_cookie) = session_affinity(
        &request(&format!("SERVERID={cookie_value}")),
        CLIENT,
        pool,
        None,
        &after,
        &keys,
        NOW_S,
    );
    let (_, other_node) = after.node(&"web-2".parse().unwrap()).unwrap();
    let header = new_session_cookie(pool, other_node, session_cookie.as_ref(), &after, &keys, NOW_S, false);
    assert!(header.is_some_and(|header| header.starts_with(b"SERVERID=")));
    let (_, disabled) = after.node(&"web-1".parse().unwrap()).unwrap();
    assert_eq!(
        new_session_cookie(pool, disabled, None, &after, &keys, NOW_S, false),
        None,
        "a disabled node gets no new sessions"
    );
}

#[test]
fn a_session_outside_a_strict_region_gets_a_new_cookie() {
    let (keys, us): (_, RegionName) = (keys(), "us".parse().unwrap());
    let mut pool = Pool::new(web());
    pool.checks = Check::of(CheckKind::None).into();
    pool.sticky = Some(Sticky::Cookie(cookie(SameSite::Lax, None)).into());
    pool.nodes = ["web-1", "web-2"]
        .map(|id| Node::new(id.parse().unwrap(), "192.0.2.1:80".parse().unwrap()))
        .into();
    pool.nodes[1].region = Some(us.clone());
    let own = Member {
        id: "own".parse().unwrap(),
        region: RegionName::default(),
    };
    let view = first_view(
        &Catalog::new(vec![pool]).unwrap(),
        Arc::new(Members::alone(own)),
        sys::now(),
    );
    let pool = view.pool(&web()).unwrap();
    let head = request(&format!("SERVERID={}", cookie_value(&view, &keys, "web-1", NOW_S)));
    let choice = |strict| RegionChoice {
        prefer: vec![us.clone()],
        strict,
    };
    let affinity = |choice: &RegionChoice| session_affinity(&head, CLIENT, pool, Some(choice), &view, &keys, NOW_S);
    assert!(
        matches!(affinity(&choice(false)).0, Affinity::Node(_)),
        "the region is only preferred"
    );
    let (affinity, session_cookie) = affinity(&choice(true));
    assert_eq!(affinity, Affinity::Free);
    let (_, other_node) = view.node(&"web-2".parse().unwrap()).unwrap();
    assert!(
        new_session_cookie(pool, other_node, session_cookie.as_ref(), &view, &keys, NOW_S, false).is_some(),
        "the session gets a new cookie"
    );
}

#[test]
fn only_the_first_eight_cookies_of_one_name_are_checked() {
    let (view, keys) = (view(&[]), keys());
    let pool = view.pool(&web()).unwrap();
    let valid_cookie = cookie_value(&view, &keys, "web-1", NOW_S);
    let behind = |count: usize| {
        let head = request(&format!("{}SERVERID={valid_cookie}", "SERVERID=stale; ".repeat(count)));
        session_affinity(&head, CLIENT, pool, None, &view, &keys, NOW_S).0
    };
    assert!(matches!(behind(7), Affinity::Node(_)));
    assert_eq!(behind(8), Affinity::Free);
}

#[test]
fn set_cookie_has_the_configured_attributes() {
    let header =
        |cookie: &StickyCookie, is_secure| String::from_utf8(format_set_cookie(cookie, "v", is_secure)).unwrap();
    assert_eq!(
        header(&cookie(SameSite::Lax, None), false),
        "SERVERID=v; Path=/; Max-Age=4050; HttpOnly; SameSite=Lax"
    );
    assert!(
        header(&cookie(SameSite::Strict, Some("example.com")), true)
            .contains("; SameSite=Strict; Domain=example.com; Secure")
    );
    assert!(header(&cookie(SameSite::None, None), false).contains("; SameSite=None; Secure"));
}

#[test]
fn a_session_id_is_read_from_cookie_query_or_path() {
    let id = |target: &str, cookie: &str| {
        let head = RequestHead {
            target: target.into(),
            ..request(cookie)
        };
        hash_request_value(&head, &HashKey::Session("sid".into()))
    };
    let seven = Some(hash::hash_bytes(b"7"));
    assert_eq!(id("/cart?sid=8", "sid=7"), seven);
    assert_eq!(id("/cart;sid=8?sid=7", "other=1"), seven);
    assert_eq!(id("/cart;sid=7?x=1", "other=1"), seven);
    assert_eq!(id("/cart", "other=1"), None);
}

#[test]
fn an_empty_value_counts_as_missing() {
    let hash_of = |target: &str, key: &HashKey| {
        let mut head = RequestHead {
            target: target.into(),
            ..request("sid=")
        };
        head.fields.push(b"X-User", b"");
        hash_request_value(&head, key)
    };
    let session = HashKey::Session("sid".into());
    for key in [
        &HashKey::Header("x-user".into()),
        &HashKey::Cookie("sid".into()),
        &HashKey::Query("sid".into()),
        &session,
    ] {
        assert_eq!(hash_of("/cart;sid=?sid=", key), None, "{key:?}");
    }
    let seven = Some(hash::hash_bytes(b"7"));
    assert_eq!(hash_of("/cart?sid=7", &session), seven);
    assert_eq!(hash_of("/cart;sid=7?sid=", &session), seven);
}

#[test]
fn a_request_without_the_hash_key_is_hashed_by_client_address() {
    let mut pool = Pool::new(web());
    pool.sticky = Some(Sticky::Key(HashKey::Header("x-session".into())).into());
    let own = Member {
        id: "own".parse().unwrap(),
        region: RegionName::default(),
    };
    let view = first_view(
        &Catalog::new(vec![pool]).unwrap(),
        Arc::new(Members::alone(own)),
        sys::now(),
    );
    let (affinity, _) = session_affinity(
        &request("a=1"),
        CLIENT,
        view.pool(&web()).unwrap(),
        None,
        &view,
        &keys(),
        NOW_S,
    );
    assert_eq!(affinity, Affinity::Key(hash::hash_address(CLIENT)));
}

#[test]
fn without_a_cookie_the_first_fallback_key_in_the_request_is_used() {
    let mut pool = Pool::new(web());
    pool.checks = Check::of(CheckKind::None).into();
    pool.sticky = Some(Sticky::Cookie(cookie(SameSite::Lax, None)).into());
    pool.sticky.as_mut().unwrap().fallback = vec![HashKey::Cookie("app".into()), HashKey::Query("user".into())];
    pool.nodes = vec![Node::new("web-1".parse().unwrap(), "192.0.2.1:80".parse().unwrap())];
    let own = Member {
        id: "own".parse().unwrap(),
        region: RegionName::default(),
    };
    let view = first_view(
        &Catalog::new(vec![pool]).unwrap(),
        Arc::new(Members::alone(own)),
        sys::now(),
    );
    let keys = keys();
    let affinity = |target: &str, cookie: &str| {
        let head = RequestHead {
            target: target.into(),
            ..request(cookie)
        };
        session_affinity(&head, CLIENT, view.pool(&web()).unwrap(), None, &view, &keys, NOW_S).0
    };
    assert_eq!(
        affinity("/ws?user=ann", "theme=dark"),
        Affinity::Key(hash::hash_bytes(b"ann"))
    );
    assert_eq!(
        affinity("/ws?user=ann", "app=bob"),
        Affinity::Key(hash::hash_bytes(b"bob"))
    );
    assert_eq!(
        affinity("/ws", "theme=dark"),
        Affinity::Free,
        "a request without any key gets a cookie"
    );
    let valid_cookie = format!("SERVERID={}", cookie_value(&view, &keys, "web-1", NOW_S));
    assert!(
        matches!(affinity("/ws?user=ann", &valid_cookie), Affinity::Node(_)),
        "a valid cookie has priority over fallback keys"
    );
}

#[test]
fn only_consistent_hash_hashes_requests() {
    let mut pool = Pool::new(web());
    pool.hash = HashKey::Uri;
    let head = RequestHead {
        target: b"/a".to_vec(),
        ..RequestHead::default()
    };
    assert_eq!(strategy_hash(&head, &pool), None);
    pool.strategy = Strategy::ConsistentHash;
    assert_eq!(strategy_hash(&head, &pool), Some(hash::hash_bytes(b"/a")));
}
