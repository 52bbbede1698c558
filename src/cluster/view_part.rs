//! The part that writes the view, from the catalog, the living peers, and the observations of all peers.

use std::sync::Arc;
use std::time::Instant;

use evenkeel_core::model::{Catalog, KnownTimelines, Members};
use evenkeel_core::sys;
use evenkeel_core::view::{Event, ViewWriter};
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};

use crate::context::PeerContext;
use crate::part::{Inbox, Part, Step, follow};
use crate::supervise::ChildSpec;

/// Returns the child that writes the view. `queue` is the other end of [`PeerContext::view_events`].
/// `saved_timelines` are those of PostgreSQL servers from the last run of this peer.
pub fn view_child(context: &PeerContext, queue: mpsc::Receiver<Event>, saved_timelines: KnownTimelines) -> ChildSpec {
    let first_view = context.view.load().with_saved_timelines(saved_timelines);
    context.view.store(Arc::new(first_view));

    let state = context.state.load();
    let memory = ViewMemory {
        writer: ViewWriter::new(context.view.clone(), context.events.clone(), sys::now()),
        catalog: Arc::clone(&state.applied.catalog),
        members: Arc::clone(&state.members),
    };
    let inbox = Inbox::default().with(queue, |event| event);
    ChildSpec::part::<ViewPart>(context, Arc::new(Mutex::new(memory)), inbox).critical()
}

/// The events that are not in a view yet, and the state that the writer has got. It outlives the part.
struct ViewMemory {
    writer: ViewWriter,
    catalog: Arc<Catalog>,
    members: Arc<Members>,
}

struct ViewPart {
    context: PeerContext,
    memory: OwnedMutexGuard<ViewMemory>,
}

impl Part for ViewPart {
    const NAME: &'static str = "view";
    type Setup = Arc<Mutex<ViewMemory>>;
    type Event = Event;

    async fn start(context: PeerContext, memory: Self::Setup) -> Result<Self, String> {
        Ok(Self {
            context,
            memory: memory.lock_owned().await,
        })
    }

    fn on_wake(&mut self, step: &mut Step<Event>) {
        let ViewMemory {
            writer,
            catalog,
            members,
        } = &mut *self.memory;
        if follow(catalog, &step.state.applied.catalog) {
            self.context.failed_requests.follow_catalog(catalog);
            writer.add(Event::Catalog(Arc::clone(catalog)), step.now);
        }
        if follow(members, &step.state.members) {
            writer.add(Event::Members(Arc::clone(members)), step.now);
        }
    }

    fn on_event(&mut self, event: Event, step: &mut Step<Event>) {
        self.memory.writer.add(event, step.now);
    }

    fn advance(&mut self, step: &mut Step<Event>) -> Option<Instant> {
        if self.memory.writer.advance(step.now) {
            self.context.state.wake_parts();
        }
        self.memory.writer.deadline()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use evenkeel_core::model::{Health, Member, Node, NodeId, NodeKey, Observation, Pool, RegionName, Verdict};
    use evenkeel_core::sys::Rng;
    use evenkeel_core::view::{View, ViewCell};

    use super::*;
    use crate::catalog::AppliedCatalog;
    use crate::supervise::{ChildStatusBoard, Supervisor};

    fn catalog() -> Catalog {
        let mut pool = Pool::new("p".parse().unwrap());
        for id in ["a", "b"] {
            pool.nodes
                .push(Node::new(id.parse().unwrap(), "192.0.2.1:80".parse().unwrap()));
        }
        Catalog::new(vec![pool]).unwrap()
    }

    fn observed(id: &str, vote: Health) -> Event {
        let observation = Observation {
            vote: Some(vote),
            ..Observation::default()
        };
        let node = NodeKey::of(&id.parse().unwrap(), &"192.0.2.1:80".parse().unwrap());
        Event::Observed { node, observation }
    }

    async fn wait_until(cell: &ViewCell, description: &str, holds: impl Fn(&View) -> bool) {
        let condition = async {
            while !holds(&cell.load()) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), condition)
            .await
            .unwrap_or_else(|_| panic!("timed out waiting until {description}"));
    }

    fn verdict_of(view: &View, id: &str) -> Verdict {
        view.node(&id.parse::<NodeId>().unwrap()).unwrap().1.state.verdict
    }

    async fn start() -> (PeerContext, Supervisor) {
        let own = Member {
            id: "own".parse().unwrap(),
            region: RegionName::default(),
        };
        let (context, queue) = PeerContext::new(own, AppliedCatalog::from_file(Arc::default(), Arc::new(catalog())));
        let supervisor = Supervisor::start(ChildStatusBoard::default(), Rng::from_seed(1))
            .await
            .unwrap();
        supervisor
            .add(view_child(&context, queue, KnownTimelines::new()))
            .await
            .unwrap();
        (context, supervisor)
    }

    #[tokio::test]
    async fn observations_survive_a_restart() {
        let (context, supervisor) = start().await;
        let (events, cell) = (&context.view_events, &context.view);
        events.send(observed("a", Health::Up)).await.unwrap();
        wait_until(cell, "a is up", |view| verdict_of(view, "a") == Verdict::Up).await;
        assert!(supervisor.kill("view").await);

        // The event waits in the queue while the part is down.
        events.send(observed("b", Health::Degraded)).await.unwrap();
        wait_until(cell, "b is degraded", |view| verdict_of(view, "b") == Verdict::Degraded).await;
        assert_eq!(verdict_of(&cell.load(), "a"), Verdict::Up);
        let events_kept: Vec<String> = context
            .events
            .all()
            .iter()
            .map(|event| event.happened.to_string())
            .collect();
        assert_eq!(events_kept, ["node b is degraded, it was unknown: own says degraded"]);

        supervisor.stop().await;
    }

    #[tokio::test]
    async fn queued_requests_retry_when_a_node_comes_up() {
        let (context, supervisor) = start().await;
        let (events, cell) = (&context.view_events, &context.view);
        let pool = Arc::clone(cell.load().pools().next().unwrap());
        let mut waiting = pool.live.queue.wait(1).unwrap();
        (&mut waiting).await;
        waiting.keep_waiting();
        events.send(observed("a", Health::Up)).await.unwrap();
        tokio::time::timeout(Duration::from_secs(10), &mut waiting)
            .await
            .unwrap();
        supervisor.stop().await;
    }

    #[tokio::test]
    async fn many_events_are_batched_into_few_views() {
        let (context, supervisor) = start().await;
        let (events, cell) = (&context.view_events, &context.view);
        let started = sys::now();
        let mut views = 0;
        let mut last = cell.load();
        for round in 0..10_000_u64 {
            let health = if round % 2 == 0 { Health::Up } else { Health::Down };
            events.send(observed("a", health)).await.unwrap();
            let view = cell.load();
            views += u128::from(!Arc::ptr_eq(&view, &last));
            last = view;
        }
        events.send(observed("b", Health::Up)).await.unwrap();
        wait_until(cell, "b is up", |view| verdict_of(view, "b") == Verdict::Up).await;
        assert_eq!(
            verdict_of(&cell.load(), "a"),
            Verdict::Down,
            "the last event determines the verdict"
        );
        assert!(views <= started.elapsed().as_millis() / 10 + 2, "{views} views");
        supervisor.stop().await;
    }

    #[tokio::test]
    async fn in_flight_requests_of_other_peers_count_while_those_peers_live() {
        let (context, supervisor) = start().await;
        let (events, cell) = (&context.view_events, &context.view);
        let member = |id: &str| Member {
            id: id.parse().unwrap(),
            region: RegionName::default(),
        };
        let both = Members::new(member("own"), [member("b")]);
        let key = cell.load().node(&"a".parse::<NodeId>().unwrap()).unwrap().1.key;
        let load = Event::Load {
            observer: member("b").id,
            at: sys::now(),
            in_flight: vec![(key, 1_000)],
        };
        context.state.update(|state| state.members = Arc::new(both));
        events.send(load).await.unwrap();
        let elsewhere = |view: &View| {
            view.pools()
                .map(|pool| pool.nodes[0].live.in_flight_elsewhere())
                .sum::<u32>()
        };
        wait_until(cell, "the load of b is counted", |view| elsewhere(view) > 0).await;
        // The load of a dead peer is removed at once.
        context
            .state
            .update(|state| state.members = Arc::new(Members::alone(member("own"))));
        wait_until(cell, "no load of other peers is counted", |view| elsewhere(view) == 0).await;
        supervisor.stop().await;
    }
}
