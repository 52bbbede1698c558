//! The services of embedded peers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::model::{Catalog, Health, Member, Members, Node, NodeKey, Observation, PanicMode, Pool};
use crate::sys::{self, Rng};
use crate::view::pick::{Affinity, AttemptedNodes, PickContext, PickRequest, PreferredNode};
use crate::view::{Event, View, ViewChanges, first_view};

/// Returns a node, and a view in which it is up and alone in a pool that uses nodes that are down too.
fn only_node(is_service: bool, now: Instant) -> (Node, View) {
    let node = Node {
        is_service,
        ..Node::new("mail-1".parse().unwrap(), "192.0.2.7:25".parse().unwrap())
    };
    let mut pool = Pool::new("mail".parse().unwrap());
    pool.panic = PanicMode::Open;
    pool.nodes.push(node.clone());

    let own = Member {
        id: "own".parse().unwrap(),
        region: "eu".parse().unwrap(),
    };
    let view = first_view(&Catalog::new(vec![pool]).unwrap(), Arc::new(Members::alone(own)), now);
    let view = with_vote(&view, &node, Some(Health::Up), now);
    (node, view)
}

fn with_vote(view: &View, node: &Node, vote: Option<Health>, now: Instant) -> View {
    let node = NodeKey::of(&node.id, &node.address);
    let observation = Observation {
        vote,
        ..Observation::default()
    };
    let mut changes = ViewChanges::default();
    changes.add(view, Event::Observed { node, observation });
    view.with_changes(changes, now)
}

#[test]
fn a_service_that_has_refused_is_no_last_resort() {
    let now = sys::now();
    let pool = "mail".parse().unwrap();
    for (is_service, vote) in [(true, Health::Up), (true, Health::Down), (false, Health::Down)] {
        let (node, view) = only_node(is_service, now);
        let view = with_vote(&view, &node, Some(vote), now);
        let live = &view.node(&node.id).unwrap().1.live;

        let any = PickRequest::one_of(&pool, PickContext::of([192, 0, 2, 1].into(), now));
        let mut strict = any;
        strict.node = Some(PreferredNode {
            id: &node.id,
            strict: true,
        });
        let mut session = any;
        session.ask.stick = Affinity::Node(NodeKey::of(&node.id, &node.address));
        let attempted = AttemptedNodes::default();
        let picks = || {
            [any, strict, session].map(|request| view.pick_node(&request, &attempted, &mut Rng::from_seed(3)).is_ok())
        };

        live.record_refusal();
        live.record_refusal();
        live.clear_suspicion();
        assert!(!live.clear_refusals(1), "the report is older than the second refusal");
        assert_eq!(picks(), [!is_service; 3], "{vote:?}");
        assert_eq!(live.is_address_stale(), is_service);

        live.clear_refusals(2);
        assert_eq!(picks(), [true; 3], "{vote:?}");
        assert!(!live.is_address_stale());
    }
}

#[test]
fn a_service_stays_usable_while_its_observers_are_silent() {
    let now = sys::now();
    for is_service in [true, false] {
        let (node, view) = only_node(is_service, now);
        let view = with_vote(&view, &node, None, now);
        let view = with_vote(&view, &node, None, now + Duration::from_secs(300));
        assert_eq!(view.node(&node.id).unwrap().1.is_usable(), is_service);
    }
}
