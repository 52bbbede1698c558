//! Tests of sessions by cookie and by hash during failures, drains and catalog changes.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use super::*;
use crate::model::{
    AdminState, Catalog, Check, CheckKind, HashKey, Health, Member, Members, Node, NodeKey, Observation, PanicMode,
    Pool, RegionName, Revision, SameSite, Sticky, StickyCookie, TcpCheck,
};
use crate::sys::{self, Rng};
use crate::view::{Event, PickContext, ViewChanges, first_view};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a pool of four nodes with sessions by client address.
fn pool() -> Pool {
    let mut pool = Pool::new("web".parse().unwrap());
    pool.checks = Check::default().into();
    pool.sticky = Some(Sticky::Key(HashKey::ClientIp).into());
    pool.nodes = ["a", "b", "c", "d"]
        .map(|id| Node::new(id.parse().unwrap(), "192.0.2.1:80".parse().unwrap()))
        .into();
    pool
}

fn checked_view(pool: &Pool, now: Instant) -> View {
    checked_view_in(RegionName::default(), pool, now)
}

/// Returns the view of a peer in this region that has just started.
fn unchecked_view(region: RegionName, pool: &Pool, now: Instant) -> View {
    let own = Member {
        id: "own".parse().unwrap(),
        region,
    };
    let catalog = Catalog::new(vec![pool.clone()]).unwrap();
    first_view(&catalog, Arc::new(Members::alone(own)), now)
}

fn checked_view_in(region: RegionName, pool: &Pool, now: Instant) -> View {
    let view = unchecked_view(region, pool, now);
    let up = pool.nodes.iter().map(|node| observed(node.id.as_str(), Health::Up));
    after(&view, up.chain([Event::OwnSwept { at: now }]), now)
}

fn node_key(id: &str) -> NodeKey {
    NodeKey::of(&id.parse().unwrap(), &"192.0.2.1:80".parse().unwrap())
}

fn observed(id: &str, vote: Health) -> Event {
    let observation = Observation {
        vote: Some(vote),
        reached_before: true,
        ..Observation::default()
    };
    Event::Observed {
        node: node_key(id),
        observation,
    }
}

fn after(view: &View, events: impl IntoIterator<Item = Event>, now: Instant) -> View {
    let mut changes = ViewChanges::default();
    events.into_iter().for_each(|event| changes.add(view, event));
    view.with_changes(changes, now)
}

fn draining(pool: &Pool, at: usize, timeout: Option<Duration>) -> Event {
    let mut pool = pool.clone();
    pool.nodes[at].admin = AdminState::Draining {
        begun: Revision::ZERO,
        timeout,
    };
    Event::Catalog(Arc::new(Catalog::new(vec![pool]).unwrap()))
}

/// Returns the node that serves a session.
fn served(view: &View, stick: Affinity) -> Result<String, UnavailableError> {
    let name = "web".parse().unwrap();
    let context = PickContext {
        stick,
        ..PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), sys::now())
    };
    let picked = view.pick_node(
        &PickRequest::one_of(&name, context),
        &AttemptedNodes::default(),
        &mut Rng::from_seed(7),
    )?;
    Ok(picked.node().settings().id.as_str().to_owned())
}

/// Returns the nodes of 200 sessions.
fn session_nodes(view: &View) -> Vec<String> {
    let hash = |number: u64| hash_bytes(&number.to_be_bytes());
    (0..200)
        .map(|number| served(view, Affinity::Key(hash(number))).unwrap())
        .collect()
}

fn at(id: &str) -> Affinity {
    Affinity::Node(node_key(id))
}

#[test]
fn a_request_waits_for_the_node_of_its_session_only_while_that_node_is_full() {
    let mut pool = pool();
    pool.nodes
        .iter_mut()
        .for_each(|node| node.max_connections = std::num::NonZeroU32::MIN);
    let now = sys::now();
    let view = checked_view(&pool, now);
    let ask = PickContext {
        stick: Affinity::Key(7),
        ..PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), now)
    };
    let (request, attempted) = (PickRequest::one_of(&pool.name, ask), AttemptedNodes::default());
    let full_node = || view.full_session_node(&request, &attempted).map(|node| node.key);
    assert_eq!(full_node(), None, "a slot is free");
    let picked = view.pick_node(&request, &attempted, &mut Rng::from_seed(1)).unwrap();
    assert_eq!(full_node(), Some(picked.node().key));
    picked.node().live.suspect();
    assert_eq!(full_node(), None, "sessions leave a node after a failed connection");
}

#[test]
fn hashed_sessions_leave_a_failed_node_and_return_to_it() {
    let now = sys::now();
    let view = checked_view(&pool(), now);
    let before = session_nodes(&view);
    assert!(
        ["a", "b", "c", "d"]
            .iter()
            .all(|id| before.iter().filter(|home| home == id).count() > 20),
        "{before:?}"
    );
    let failed = after(&view, [observed("b", Health::Down)], now);
    for (before, after) in before.iter().zip(session_nodes(&failed)) {
        assert!(if before == "b" { after != "b" } else { after == *before });
    }
    let back = after(&failed, [observed("b", Health::Up)], now + SECOND);
    assert_eq!(session_nodes(&back), before);
}

#[test]
fn after_a_start_sessions_wait_for_a_check_that_compares_node_ids() {
    let now = sys::now();
    let of_unchecked = |pool: &Pool| served(&unchecked_view(RegionName::default(), pool, now), at("b"));
    assert_eq!(of_unchecked(&pool()).as_deref(), Ok("b"));
    let check = TcpCheck {
        expect: b"{node}".as_slice().into(),
        ..TcpCheck::default()
    };
    let compared = Pool {
        checks: Check::of(CheckKind::Tcp(check)).into(),
        panic: PanicMode::Closed,
        ..pool()
    };
    assert_eq!(of_unchecked(&compared), Err(UnavailableError::NoNode));
    assert_eq!(served(&checked_view(&compared, now), at("b")).as_deref(), Ok("b"));
}

#[test]
fn fallback_sessions_use_the_same_nodes_as_hashed_sessions() {
    let now = sys::now();
    let cookie = StickyCookie {
        name: StickyCookie::default_name("web"),
        ttl: Duration::from_secs(3_600),
        path: "/".into(),
        domain: None,
        same_site: SameSite::default(),
    };
    let fallback = vec![HashKey::Query("user".into())];
    let with_cookies = Pool {
        sticky: Some(crate::model::StickySettings {
            by: Sticky::Cookie(cookie),
            fallback,
        }),
        ..pool()
    };
    assert_eq!(
        session_nodes(&checked_view(&with_cookies, now)),
        session_nodes(&checked_view(&pool(), now))
    );
}

#[test]
fn sessions_stay_on_a_draining_node_until_its_timeout() {
    let now = sys::now();
    let view = after(
        &checked_view(&pool(), now),
        [draining(&pool(), 1, Some(30 * SECOND))],
        now,
    );
    let before = session_nodes(&checked_view(&pool(), now));
    assert_eq!(session_nodes(&view), before);
    assert_eq!(served(&view, at("b")).as_deref(), Ok("b"));
    assert!(view.keeps_session_at(&"web".parse().unwrap(), node_key("b")));
    assert!(view.due().is_some_and(|due| due <= now + 30 * SECOND));
    let without = (0..50).map(|_| served(&view, Affinity::Free).unwrap());
    assert!(
        without.into_iter().all(|id| id != "b"),
        "a draining node gets no new clients"
    );
    let over = after(&view, [Event::OwnSwept { at: now + 30 * SECOND }], now + 30 * SECOND);
    assert!(session_nodes(&over).iter().all(|home| home != "b"));
    assert_ne!(served(&over, at("b")).as_deref(), Ok("b"));
    assert!(!over.keeps_session_at(&"web".parse().unwrap(), node_key("b")));
}

#[test]
fn a_drain_without_a_timeout_keeps_only_cookie_sessions() {
    let now = sys::now();
    let view = after(&checked_view(&pool(), now), [draining(&pool(), 1, None)], now);
    assert_eq!(served(&view, at("b")).as_deref(), Ok("b"));
    assert!(session_nodes(&view).iter().all(|home| home != "b"));
}

#[test]
fn a_session_waits_for_a_full_node_but_not_for_a_failed_one() {
    let now = sys::now();
    let mut small = pool();
    small.nodes[0].max_connections = std::num::NonZeroU32::MIN;
    let view = checked_view(&small, now);
    let name = small.name.clone();
    let context = PickContext {
        stick: at("a"),
        ..PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), sys::now())
    };
    let request = PickRequest::one_of(&name, context);
    let picked = view
        .pick_node(&request, &AttemptedNodes::default(), &mut Rng::from_seed(1))
        .unwrap();
    assert_eq!(picked.node().settings().id.as_str(), "a");
    assert_eq!(
        served(&view, at("a")),
        Err(UnavailableError::Full),
        "the session waits although other nodes have free slots"
    );
    let mut attempted = AttemptedNodes::default();
    attempted.add(&picked);
    let replacement = view.pick_node(&request, &attempted, &mut Rng::from_seed(1)).unwrap();
    assert_ne!(replacement.node().settings().id.as_str(), "a");
    drop((picked, replacement));

    let (_, b) = view.node(&"b".parse().unwrap()).unwrap();
    b.live.suspect();
    assert_ne!(served(&view, at("b")).as_deref(), Ok("b"));
    assert!(
        view.keeps_session_at(&name, node_key("b")),
        "the session only leaves a suspect node temporarily"
    );
    b.live.clear_suspicion();
    b.live.suspect_silent();
    assert_eq!(served(&view, at("b")).as_deref(), Ok("b"), "the node may only pause");
    b.live.confirm_silence(now);
    assert_ne!(served(&view, at("b")).as_deref(), Ok("b"));
    assert!(
        view.keeps_session_at(&name, node_key("b")),
        "the session returns when the node responds again"
    );
    b.live.clear_suspicion();
    let down = after(&view, [observed("b", Health::Down)], now);
    assert_ne!(served(&down, at("b")).as_deref(), Ok("b"));
    assert!(!down.keeps_session_at(&name, node_key("b")));
    assert!(served(&view, at("gone")).is_ok() && !view.keeps_session_at(&name, node_key("gone")));
}

#[test]
fn strict_routes_take_precedence_over_sessions() {
    let now = sys::now();
    let mut two_regions = pool();
    let (eu, us): (RegionName, RegionName) = ("eu".parse().unwrap(), "us".parse().unwrap());
    two_regions.nodes.iter_mut().enumerate().for_each(|(at, node)| {
        node.region = Some(if at < 2 { eu.clone() } else { us.clone() });
    });
    let view = checked_view(&two_regions, now);
    let name = two_regions.name.clone();
    let choice = |strict| RegionChoice {
        prefer: vec![us.clone()],
        strict,
    };
    let (strict, lenient) = (choice(true), choice(false));
    let served = |regions, stick| {
        let context = PickContext {
            stick,
            ..PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), sys::now())
        };
        let request = PickRequest {
            regions: Some(regions),
            client_region: Some(&eu),
            ..PickRequest::one_of(&name, context)
        };
        let picked = view
            .pick_node(&request, &AttemptedNodes::default(), &mut Rng::from_seed(3))
            .unwrap();
        picked.node().settings().id.as_str().to_owned()
    };
    assert_eq!(served(&lenient, at("a")), "a");
    assert!(["c", "d"].contains(&&*served(&strict, at("a"))));
    for hash in 0..50 {
        assert!(["c", "d"].contains(&&*served(&strict, Affinity::Key(hash))));
    }
    let nodes = session_nodes(&view);
    let client = |region: &RegionName| {
        let context = PickContext {
            stick: Affinity::Key(4),
            ..PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), sys::now())
        };
        let request = PickRequest {
            client_region: Some(region),
            ..PickRequest::one_of(&name, context)
        };
        view.home_of_session(&request).unwrap().as_str().to_owned()
    };
    assert!(
        ["a", "b"].contains(&&*client(&eu)) && ["c", "d"].contains(&&*client(&us)),
        "{nodes:?}"
    );
}

#[test]
fn sessions_keep_their_nodes_before_the_first_checks() {
    let now = sys::now();
    let without_checks = unchecked_view(RegionName::default(), &pool(), now);
    let nodes_before = session_nodes(&checked_view(&pool(), now));
    assert_eq!(session_nodes(&without_checks), nodes_before);
    for id in ["a", "b", "c", "d"] {
        assert_eq!(served(&without_checks, at(id)).as_deref(), Ok(id));
    }
    // One node is checked before the others.
    let checked = after(&without_checks, [observed("a", Health::Up)], now);
    assert_eq!(session_nodes(&checked), nodes_before);
    assert_eq!(served(&checked, at("c")).as_deref(), Ok("c"));
    let down = after(&checked, [observed("b", Health::Down)], now);
    assert_ne!(served(&down, at("b")).as_deref(), Ok("b"));
    assert!(session_nodes(&down).iter().all(|home| home != "b"));

    // A new node gets no sessions by hash before it is up.
    let mut more = pool();
    more.nodes
        .push(Node::new("e".parse().unwrap(), "192.0.2.1:80".parse().unwrap()));
    let added = Event::Catalog(Arc::new(Catalog::new(vec![more]).unwrap()));
    let added = after(&checked_view(&pool(), now), [added], now);
    assert!(session_nodes(&added).iter().all(|home| home != "e"));
    let up = after(&added, [observed("e", Health::Up)], now);
    assert!(session_nodes(&up).iter().any(|home| home == "e"));
}

#[test]
fn peers_in_all_regions_find_the_same_node_for_a_session() {
    let now = sys::now();
    let mut three_regions = pool();
    let regions: [RegionName; 3] = ["eu", "us", "ap"].map(|name| name.parse().unwrap());
    three_regions
        .nodes
        .iter_mut()
        .enumerate()
        .for_each(|(at, node)| node.region = Some(regions[at % 3].clone()));
    let views = regions
        .clone()
        .map(|region| checked_view_in(region, &three_regions, now));
    let nodes = views.each_ref().map(session_nodes);
    assert!(nodes[0] == nodes[1] && nodes[1] == nodes[2], "{nodes:?}");
    assert!(
        ["a", "b", "c", "d"]
            .iter()
            .all(|id| nodes[0].iter().any(|home| home == id)),
        "{nodes:?}"
    );
    let name = three_regions.name.clone();
    // The region of the client has no nodes. The region of the peer makes no difference.
    let nowhere: RegionName = "sa".parse().unwrap();
    for hash in 0..50 {
        let at_all = |client: &RegionName| {
            views.each_ref().map(|view| {
                let context = PickContext {
                    stick: Affinity::Key(hash),
                    ..PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), now)
                };
                let request = PickRequest {
                    client_region: Some(client),
                    ..PickRequest::one_of(&name, context)
                };
                view.home_of_session(&request).unwrap().as_str().to_owned()
            })
        };
        assert_eq!(at_all(&regions[1]), ["b"; 3]);
        let [eu, us, ap] = at_all(&nowhere);
        assert!(eu == us && us == ap);
    }
}
