//! Counts the attempts of one request or connection at the nodes of a pool, and decides whether another one follows.
//!
//! `retries` and the retry budget protect nodes from requests that are sent again and again. A node that could not be
//! connected to had no work, so such an attempt is free while another healthy node is left. The number of free attempts
//! is still limited: each node is tried for free only once, and only for [`FREE_FOR`].
//!
//! A node that dies loses all its requests at once, often more than the budget allows. Their retries add no work to the
//! pool, so they need no permit. They still count against `retries`, because a request may be what kills nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::balance::RetryPermit;
use evenkeel_core::model::{ListenerRole, NodeKey, PoolName, RetryCause};
use evenkeel_core::sys;
use evenkeel_core::view::{AttemptedNodes, LocalStatus, NodeView, PickRequest, PickedNode, PoolView, View};
use tokio::time::{sleep, timeout};

use super::http::message::Method;
use super::http::retry::AttemptError;
use super::listener_counters::increment;
use super::pick::pick_next_now;
use crate::pick_source::PickSource;

/// Time after the first failed connection from which on further attempts count as retries. Each node that does not
/// respond takes `connect_timeout`, and no client waits for all nodes of a large pool.
const FREE_FOR: Duration = Duration::from_secs(10);
/// Minimum time for an attempt that has a time limit, as a multiple of the node's usual response time.
const USUAL_TIMES: u32 = 4;
/// Time for which a request without a permit waits for evidence that the node that lost it has failed.
const EVIDENCE_WAIT: Duration = Duration::from_secs(1);
/// Interval at which it looks for that evidence.
const EVIDENCE_LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// The attempts of one request or connection at the nodes of one pool.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    nodes: AttemptedNodes,
    /// Number of attempts after the first.
    repeated: u8,
    /// Number of attempts that count against the setting `retries` of the pool.
    retries: u8,
    /// The permit of the last retry whose request may have reached a node, until that retry has its response.
    permit: Option<RetryPermit>,
    /// The time of the first of several consecutive connection failures.
    unreachable_since: Option<Instant>,
    /// The pool that takes over when no node of this pool is reached.
    fallback: Option<PoolName>,
    /// True if a node was tried again because its carrier got no connection to it.
    has_changed_carrier: bool,
    /// True if the request was repeated after a 500 or a timeout. It may be the cause itself, so that happens only once.
    has_had_second_chance: bool,
}

/// The decision whether a failed attempt at a node is followed by another one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RetryDecision {
    No,
    AtOnce,
    AfterPause,
}

impl Attempts {
    /// Creates the attempts of a connection of a TCP listener or a forward proxy.
    pub(crate) fn for_relay() -> Self {
        Self {
            nodes: AttemptedNodes::for_relay(),
            ..Self::default()
        }
    }

    /// Sets the pool that takes over when no node of this pool is reached.
    pub(crate) fn with_fallback(self, fallback: Option<PoolName>) -> Self {
        Self { fallback, ..self }
    }

    /// Returns the nodes at which the request or connection was tried.
    pub(crate) fn nodes(&self) -> &AttemptedNodes {
        &self.nodes
    }

    /// Returns the number of attempts after the first, for one request or connection.
    pub(crate) fn repeated_attempts(&self) -> u8 {
        self.repeated
    }

    /// Returns true if the setting `retries` of the pool allows another retry.
    pub(crate) fn has_retry_left(&self, pool: &PoolView) -> bool {
        self.retries < pool.settings().retries
    }

    /// Takes a permit for a retry from the retry budget of the pool, which replaces that of the last retry. Returns
    /// false if there is none.
    pub(crate) fn take_retry_permit(&mut self, pool: &PoolView) -> bool {
        drop(self.permit.take());
        self.permit = pool.live.try_retry();
        self.permit.is_some()
    }

    /// Returns the permit of the last retry to the retry budget, because that retry has its response. The body of the
    /// response may take hours, and retries of other requests need the budget meanwhile.
    pub(crate) fn release_retry_permit(&mut self) {
        self.permit = None;
    }

    /// Records that the request or connection was tried at this node.
    pub(crate) fn add_node(&mut self, node: &PickedNode) {
        self.nodes.add(node);
    }

    /// Counts a retry of a request whose node does not respond. It is sent to another node with this permit.
    pub(crate) fn record_retry_after_silence(&mut self, node: &PickedNode, permit: RetryPermit) {
        self.add_node(node);
        increment(&node.pool().live.retries);
        self.permit = Some(permit);
        self.count_retry();
    }

    /// Counts another retry of the request or connection.
    pub(crate) fn count_retry(&mut self) {
        self.retries = self.retries.saturating_add(1);
        self.repeated = self.repeated.saturating_add(1);
    }

    /// Returns true if the pool repeats a request with this method after this status of `node`.
    pub(crate) fn repeats_status(&self, node: &PickedNode, status: u16, method: &Method) -> bool {
        let is_listed = status >= 400 && node.pool().settings().retry_on.contains(&RetryCause::Status(status));
        // A 500 comes from the application, which may have done half of the work, and often fails everywhere.
        is_listed && (status != 500 || method.is_read() && !self.has_had_second_chance && node.fails_more_than_others())
    }

    /// Counts a retry after a response with this status, and returns when it follows.
    pub(crate) fn count_retry_after_status(&mut self, status: u16) -> RetryDecision {
        self.count_retry();
        if status == 500 {
            // Only this node fails, so the others need no rest.
            self.has_had_second_chance = true;
            return RetryDecision::AtOnce;
        }
        RetryDecision::AfterPause
    }

    /// Returns true if the pool repeats a request after this failure, and counts a timeout.
    fn repeats_failure(&mut self, node: &PickedNode, failure: AttemptError) -> bool {
        let is_listed = |cause| node.pool().settings().retry_on.contains(&cause);
        match failure {
            AttemptError::Timeout => {
                // A node that has stopped responding to all requests says nothing about this one.
                node.node().live.is_avoided()
                    || is_listed(RetryCause::Timeout) && !std::mem::replace(&mut self.has_had_second_chance, true)
            }
            AttemptError::Broken | AttemptError::Malformed => is_listed(RetryCause::Broken),
            _ => true,
        }
    }

    /// Records that `node` failed. Returns true if another node may be picked.
    pub(crate) fn record_failure_and_check_retry(
        &mut self,
        node: &PickedNode,
        failure: AttemptError,
        pick_request: &PickRequest<'_>,
        now: Instant,
    ) -> bool {
        self.nodes.add(node);

        match failure {
            // An unreachable node had no work, so the next attempt may be exempt from `retries`. Connections that write
            // are never exempt, because a pool has only one primary.
            AttemptError::Connect if pick_request.role != Some(ListenerRole::Writer) => {
                self.unreachable_since = self.unreachable_since.or(Some(now));
                true
            }
            AttemptError::Connect | AttemptError::LocalConnect => self.has_retry_left(node.pool()),
            // The request may have reached the node, so a retry also needs a permit from the retry budget.
            _ => {
                self.unreachable_since = None;
                let may_retry = self.has_retry_left(node.pool()) || self.may_try_backup(node.pool());
                if !may_retry {
                    return false;
                }
                self.take_retry_permit(node.pool())
            }
        }
    }

    /// Records that `node` failed, and returns true if another node may be picked.
    ///
    /// Differs from [`Self::record_failure_and_check_retry`] if the connection broke and the retry budget is used up:
    /// it then waits up to [`EVIDENCE_WAIT`] to learn whether the whole node is down. If so, the retry needs no permit.
    pub(crate) async fn record_failure_and_wait_for_retry(
        &mut self,
        source: &impl PickSource,
        node: PickedNode,
        failure: AttemptError,
        pick_request: &PickRequest<'_>,
    ) -> bool {
        if !self.repeats_failure(&node, failure) {
            return false;
        }

        let may_wait = failure == AttemptError::Broken
            && self.has_retry_left(node.pool())
            && self.has_healthy_alternative(&node, pick_request.role);
        if !may_wait {
            return self.record_failure_and_check_retry(&node, failure, pick_request, sys::now());
        }

        self.nodes.add(&node);
        self.unreachable_since = None;
        self.release_retry_permit();

        let pool = Arc::clone(&node.pool().live);
        let key = node.node().key;
        self.permit = pool.try_acquire_retry_uncounted();
        // Requests that wait here must not count as active, which would raise the budget.
        drop(node);

        if self.permit.is_some() {
            increment(&pool.retries);
            return true;
        }

        let node_failed = async {
            while !source.with_view(|view| has_failed(view, key)) {
                sleep(EVIDENCE_LOOK_INTERVAL).await;
            }
        };
        let may_retry = timeout(EVIDENCE_WAIT, node_failed).await.is_ok();
        if may_retry {
            increment(&pool.retries);
        } else {
            increment(&pool.retries_refused);
        }
        may_retry
    }

    /// Decides whether to try the node `next`, which was picked after this failure, and counts the attempt.
    pub(crate) fn decide_and_count_retry(
        &mut self,
        next: &PickedNode,
        failure: AttemptError,
        pick_request: &PickRequest<'_>,
        now: Instant,
    ) -> RetryDecision {
        let is_exempt_from_limit =
            failure == AttemptError::Connect && self.is_exempt_from_retry_limit(next, pick_request, now);
        let is_first_backup = next.node().settings().backup && self.may_try_backup(next.pool());
        let may_retry = is_exempt_from_limit || is_first_backup || self.has_retry_left(next.pool());
        if !may_retry {
            return RetryDecision::No;
        }

        let is_first_retry = self.retries == 0;
        if failure.is_unsent() {
            // The pool counts a retry when it grants a retry permit, but an unsent request needs no permit.
            increment(&next.pool().live.retries);
        }
        if is_exempt_from_limit {
            // Count the attempt without using up one of the retries.
            self.repeated = self.repeated.saturating_add(1);
            return RetryDecision::AtOnce;
        }

        self.count_retry();
        if failure.is_unsent() && is_first_retry {
            RetryDecision::AtOnce
        } else {
            RetryDecision::AfterPause
        }
    }

    /// Returns true if the request was tried at all healthy nodes except backup nodes, and at none of these. Then one
    /// attempt at a backup node follows, even if `retries` is used up: if all other nodes fail in the same way, health
    /// checks may not have noticed it.
    fn may_try_backup(&self, pool: &PoolView) -> bool {
        let healthy = || pool.instances.iter().filter(|node| is_healthy(node));
        pool.settings().retries > 0
            && healthy().any(|node| node.settings().backup)
            && healthy().all(|node| self.nodes.contains_node(node) != node.settings().backup)
    }

    /// Returns true if a healthy node of the pool is left for traffic of a listener with this role, apart from `node`
    /// and those that were tried.
    fn has_healthy_alternative(&self, node: &PickedNode, role: Option<ListenerRole>) -> bool {
        let is_left =
            |other: &NodeView| is_healthy(other) && other.key != node.node().key && !self.nodes.contains_node(other);
        // A connection that writes can only use the primary.
        role != Some(ListenerRole::Writer) && node.pool().instances.iter().any(|other| is_left(other))
    }

    /// Returns true if another healthy node can take the request or connection now, instead of `node`.
    pub(crate) fn can_switch_node(
        &self,
        source: &impl PickSource,
        node: &PickedNode,
        pick_request: &PickRequest<'_>,
    ) -> bool {
        let mut attempted = self.nodes.clone();
        attempted.add(node);
        self.has_healthy_alternative(node, pick_request.role)
            && pick_next_now(source, pick_request, &attempted).is_ok_and(|next| can_take_over(next.node()))
    }

    fn has_usable_fallback(&self, view: &View) -> bool {
        let pool = self.fallback.as_ref().and_then(|name| view.pool(name));
        pool.is_some_and(|pool| pool.instances.iter().any(|node| can_take_over(node)))
    }

    /// Returns true if another trunk, another node or a fallback pool can take over from a silent trunk to `node`.
    pub(crate) fn has_other_way(
        &self,
        source: &impl PickSource,
        node: &PickedNode,
        pick_request: &PickRequest<'_>,
    ) -> bool {
        source.with_view(|view| self.has_usable_fallback(view))
            || node.node().live.best_trunk().is_some()
            || self.can_switch_node(source, node, pick_request)
    }

    /// Returns true, at most once, if a failed connection to `node` is tried again through another carrier. Other nodes
    /// come first, because this one may be dead.
    pub(crate) fn claim_other_carrier(
        &mut self,
        source: &impl PickSource,
        node: &PickedNode,
        pick_request: &PickRequest<'_>,
    ) -> bool {
        let is_granted = !self.has_changed_carrier
            && node.node().live.trunks.has_spare_carrier()
            && !source.with_view(|view| self.has_usable_fallback(view))
            && !self.can_switch_node(source, node, pick_request);
        self.has_changed_carrier |= is_granted;
        is_granted
    }

    /// Returns the time limit of an attempt at `node`, if `remaining` is left for all attempts. As long as another
    /// healthy node is left, this is half of that time, or more if the node usually needs more.
    pub(crate) fn attempt_timeout(&self, node: &PickedNode, remaining: Duration) -> Duration {
        match node.node().live.response_time() {
            Some(usual) if self.has_retry_left(node.pool()) && self.has_healthy_alternative(node, None) => {
                (remaining / 2).max(usual.saturating_mul(USUAL_TIMES)).min(remaining)
            }
            _ => remaining,
        }
    }

    /// Returns true if an attempt at `next` after a failed connection does not count as a retry, because the node is
    /// healthy as far as this peer can tell.
    fn is_exempt_from_retry_limit(&self, next: &PickedNode, pick_request: &PickRequest<'_>, now: Instant) -> bool {
        let node = next.node();
        let is_well = (node.is_usable() || pick_request.ask.stays_at(node)) && node.local() == LocalStatus::Admitted;
        let is_in_time = |since| now.saturating_duration_since(since) < FREE_FOR;
        is_well && !self.nodes.contains_node(node) && self.unreachable_since.is_some_and(is_in_time)
    }
}

/// Returns true if an instance is healthy as far as this peer can tell.
pub(crate) fn is_healthy(node: &NodeView) -> bool {
    node.is_usable() && node.local() == LocalStatus::Admitted
}

/// Returns true if a node is healthy, and this peer can reach it now.
pub(crate) fn can_take_over(node: &NodeView) -> bool {
    // A node is marked only a moment after its trunks have become silent.
    is_healthy(node) && !node.live.trunks.is_stalled()
}

/// Returns true if a node is gone or down, or has failed a connection or its latest health check.
fn has_failed(view: &View, key: NodeKey) -> bool {
    view.node_by_key(key)
        .is_none_or(|(_, node)| !node.may_work() || node.observation.streak < 0 || node.live.must_move_sessions())
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::sync::atomic::Ordering::Relaxed;

    use evenkeel_core::model::{
        Catalog, Health, Instance, Member, Members, Node, Observation, Pool, PoolName, RegionName,
    };
    use evenkeel_core::sys::Rng;
    use evenkeel_core::view::{Event, PickContext, ViewChanges, first_view};

    use super::*;

    const ADDRESS: &str = "192.0.2.1:80";

    /// Creates a view of pool `web` with one node for each letter: `U` up, `B` up and a backup, `S` up and suspect, `D`
    /// down.
    fn view(retries: u8, nodes: &str) -> View {
        let ids: Vec<String> = (1..=nodes.len()).map(|number| format!("web-{number}")).collect();
        let mut pool = Pool::new("web".parse().unwrap());
        pool.retries = retries;
        pool.nodes = ids
            .iter()
            .map(|id| Node::new(id.parse().unwrap(), ADDRESS.parse().unwrap()))
            .collect();
        pool.nodes
            .iter_mut()
            .zip(nodes.chars())
            .for_each(|(node, letter)| node.backup = letter == 'B');
        let own = Member {
            id: "own".parse().unwrap(),
            region: RegionName::default(),
        };
        let view = first_view(
            &Catalog::new(vec![pool]).unwrap(),
            Arc::new(Members::alone(own)),
            sys::now(),
        );
        let mut changes = ViewChanges::default();
        for (id, letter) in ids.iter().zip(nodes.chars()) {
            let vote = Some(if letter == 'D' { Health::Down } else { Health::Up });
            let observation = Observation {
                vote,
                reached_before: true,
                ..Observation::default()
            };
            let node = NodeKey::of(&id.parse().unwrap(), &ADDRESS.parse().unwrap());
            changes.add(&view, Event::Observed { node, observation });
            if letter == 'S' {
                view.node(&id.parse().unwrap()).unwrap().1.live.suspect();
            }
        }
        view.with_changes(changes, sys::now())
    }

    fn pick_request(pool: &PoolName) -> PickRequest<'_> {
        PickRequest::one_of(pool, PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), sys::now()))
    }

    /// Returns the number of attempts of a request if each attempt fails with `failure` after the time `after`.
    fn count_attempts(view: &View, failure: AttemptError, after: Duration) -> usize {
        let name = "web".parse().unwrap();
        let request = pick_request(&name);
        let (mut attempts, mut rng, mut now) = (Attempts::default(), Rng::from_seed(1), sys::now());
        let mut picked = view.pick_node(&request, attempts.nodes(), &mut rng).unwrap();
        let mut count = 1;
        loop {
            now += after;
            if failure == AttemptError::Connect {
                picked.node().live.suspect();
            }
            if !attempts.record_failure_and_check_retry(&picked, failure, &request, now) {
                return count;
            }
            let Ok(next) = view.pick_node(&request, attempts.nodes(), &mut rng) else {
                return count;
            };
            if attempts.decide_and_count_retry(&next, failure, &request, now) == RetryDecision::No {
                return count;
            }
            picked = next;
            count += 1;
        }
    }

    #[test]
    fn failed_connections_count_as_retries_once_no_healthy_node_is_left() {
        let many = "U".repeat(60);
        for (retries, nodes, expected) in [
            (2, "UUUUU", 5),
            (0, "UUUUU", 5),
            (0, many.as_str(), 60),
            (2, "U", 1),
            // Suspect and down nodes are tried last, and at most `retries` times.
            (2, "UUDDDD", 4),
            (0, "UUDDDD", 2),
            (1, "UUSSS", 3),
            (2, "DDDD", 3),
            (9, "UUDDSS", 6),
        ] {
            let view = view(retries, nodes);
            assert_eq!(
                count_attempts(&view, AttemptError::Connect, Duration::ZERO),
                expected,
                "{nodes} with {retries} retries"
            );
            let counted = view.pools().next().unwrap().live.retries.load(Relaxed);
            assert_eq!(
                counted,
                expected as u64 - 1,
                "{nodes}: the metric must count every attempt after the first"
            );
        }
    }

    #[test]
    fn a_sent_request_is_retried_only_within_the_retry_budget() {
        let view = view(2, "UUU");
        let pool = &view.pools().next().unwrap().live;
        let mut permits: Vec<_> = (0..3).map(|_| pool.try_retry().unwrap()).collect();
        assert_eq!(count_attempts(&view, AttemptError::Broken, Duration::ZERO), 1);
        permits.pop();
        assert_eq!(count_attempts(&view, AttemptError::Broken, Duration::ZERO), 3);
    }

    #[test]
    fn a_retry_after_silence_uses_up_a_retry() {
        let view = view(1, "UUU");
        let name = "web".parse().unwrap();
        let mut attempts = Attempts::default();
        let picked = view.pick_node(&pick_request(&name), attempts.nodes(), &mut Rng::from_seed(1));
        let silent = picked.unwrap();
        assert!(attempts.has_retry_left(silent.pool()));

        attempts.record_retry_after_silence(&silent, silent.pool().live.try_retry().unwrap());
        assert!(!attempts.has_retry_left(silent.pool()));
    }

    #[test]
    fn free_attempts_end_after_a_time_limit() {
        let nodes = "U".repeat(60);
        for (timeout_s, retries, expected) in [(3, 2, 7), (3, 0, 5), (11, 2, 4), (1, 1, 12)] {
            let view = view(retries, &nodes);
            let count = count_attempts(&view, AttemptError::Connect, Duration::from_secs(timeout_s));
            assert_eq!(count, expected, "{timeout_s} s each with {retries} retries");
        }
    }

    #[test]
    fn every_other_failure_counts_as_a_retry() {
        for failure in [
            AttemptError::LocalConnect,
            AttemptError::Broken,
            AttemptError::Timeout,
            AttemptError::Unavailable,
        ] {
            for retries in [0, 1, 2] {
                let count = count_attempts(&view(retries, "UUUUUU"), failure, Duration::ZERO);
                assert_eq!(count, usize::from(retries) + 1, "{failure:?} with {retries} retries");
            }
        }
    }

    #[test]
    fn a_backup_is_tried_once_after_all_other_nodes() {
        for (retries, nodes, expected) in [
            (2, "UUUB", 4),
            (2, "UUUBB", 4),
            (2, "UB", 2),
            (0, "UB", 1),
            (1, "UUUB", 2),
            (2, "UUUDB", 4),
        ] {
            let count = count_attempts(&view(retries, nodes), AttemptError::Broken, Duration::ZERO);
            assert_eq!(count, expected, "{nodes} with {retries} retries");
        }
    }

    #[test]
    fn an_attempt_leaves_time_for_another_healthy_node() {
        let name = "web".parse().unwrap();
        let request = pick_request(&name);
        for (retries, nodes, usual_ms, expected_ms) in [
            (1, "UU", Some(7), 450),
            (2, "UUU", Some(150), 600),
            (1, "UU", Some(400), 900),
            // Nothing is known of the node yet.
            (1, "UU", None, 900),
            // No other attempt can follow.
            (0, "UU", Some(7), 900),
            (3, "U", Some(7), 900),
            (3, "USD", Some(7), 900),
        ] {
            let (view, mut attempts, mut rng) = (view(retries, nodes), Attempts::default(), Rng::from_seed(1));
            let picked = view.pick_node(&request, attempts.nodes(), &mut rng).unwrap();
            usual_ms
                .into_iter()
                .for_each(|ms| picked.node().live.note_response_time(Duration::from_millis(ms)));
            let remaining = Duration::from_millis(900);
            let limit = attempts.attempt_timeout(&picked, remaining);
            assert_eq!(
                limit,
                Duration::from_millis(expected_ms),
                "{nodes}, {usual_ms:?}, {retries} retries"
            );
            if nodes == "UU" {
                attempts.add_node(&picked);
                let last = view.pick_node(&request, attempts.nodes(), &mut rng).unwrap();
                last.node().live.note_response_time(Duration::from_millis(7));
                assert_eq!(
                    attempts.attempt_timeout(&last, remaining),
                    remaining,
                    "the last node gets all of the time"
                );
            }
        }
    }

    #[test]
    fn a_host_name_is_no_alternative_to_its_own_last_address() {
        let (id, name) = ("web".parse().unwrap(), "web.internal:80".parse().unwrap());
        let instances = [1_u8, 2].map(|last| Instance {
            addresses: vec![([192, 0, 2, last], 80).into()],
            rank: None,
        });
        let [first, second] = instances.each_ref().map(|instance| instance.key(&id, &name));
        let mut pool = Pool::new("web".parse().unwrap());
        pool.nodes = vec![Node::new(id.clone(), name.clone())];
        let own = Member {
            id: "own".parse().unwrap(),
            region: RegionName::default(),
        };
        let view = first_view(
            &Catalog::new(vec![pool]).unwrap(),
            Arc::new(Members::alone(own)),
            sys::now(),
        );
        let after = |view: &View, events: Vec<Event>| {
            let mut changes = ViewChanges::default();
            events.into_iter().for_each(|event| changes.add(view, event));
            view.with_changes(changes, sys::now())
        };
        let observed = |node, vote| {
            let observation = Observation {
                vote: Some(vote),
                reached_before: true,
                ..Observation::default()
            };
            Event::Observed { node, observation }
        };
        let view = after(
            &view,
            vec![Event::Instances {
                node: NodeKey::of(&id, &name),
                instances: instances.into(),
            }],
        );
        let pool_name = "web".parse().unwrap();
        for (vote, expected) in [(Health::Up, true), (Health::Down, false)] {
            let view = after(&view, vec![observed(first, Health::Up), observed(second, vote)]);
            let picked = view.pick_node(
                &pick_request(&pool_name),
                &AttemptedNodes::default(),
                &mut Rng::from_seed(1),
            );
            assert_eq!(
                Attempts::default().has_healthy_alternative(&picked.unwrap(), None),
                expected,
                "{vote:?}"
            );
        }
    }

    #[test]
    fn writer_connections_get_no_free_attempts() {
        let (view, name) = (view(0, "UU"), "web".parse().unwrap());
        let request = pick_request(&name);
        let writer_request = PickRequest {
            role: Some(ListenerRole::Writer),
            ..request
        };
        let picked = view
            .pick_node(&request, &AttemptedNodes::default(), &mut Rng::from_seed(1))
            .unwrap();
        assert!(!Attempts::default().record_failure_and_check_retry(
            &picked,
            AttemptError::Connect,
            &writer_request,
            sys::now()
        ));
        assert!(Attempts::default().record_failure_and_check_retry(
            &picked,
            AttemptError::Connect,
            &request,
            sys::now()
        ));
    }

    #[test]
    fn no_other_node_replaces_the_primary_for_a_writer_connection() {
        let (view, name) = (view(2, "UU"), "web".parse().unwrap());
        let picked = view
            .pick_node(&pick_request(&name), &AttemptedNodes::default(), &mut Rng::from_seed(1))
            .unwrap();
        for (role, expected) in [
            (None, true),
            (Some(ListenerRole::Reader), true),
            (Some(ListenerRole::Writer), false),
        ] {
            assert_eq!(
                Attempts::default().has_healthy_alternative(&picked, role),
                expected,
                "{role:?}"
            );
        }
    }

    #[test]
    fn only_free_attempts_and_the_first_retry_start_without_delay() {
        let name = "web".parse().unwrap();
        let request = pick_request(&name);
        let (view, now) = (view(3, "UUSSS"), sys::now());
        let (mut attempts, mut rng) = (Attempts::default(), Rng::from_seed(1));
        let mut picked = view.pick_node(&request, attempts.nodes(), &mut rng).unwrap();
        let mut decisions = Vec::new();
        while attempts.record_failure_and_check_retry(&picked, AttemptError::Connect, &request, now) {
            let Ok(next) = view.pick_node(&request, attempts.nodes(), &mut rng) else {
                break;
            };
            decisions.push(attempts.decide_and_count_retry(&next, AttemptError::Connect, &request, now));
            picked = next;
        }
        assert_eq!(
            decisions,
            [
                RetryDecision::AtOnce,
                RetryDecision::AtOnce,
                RetryDecision::AfterPause,
                RetryDecision::AfterPause
            ]
        );
        assert_eq!((attempts.repeated_attempts(), attempts.retries), (4, 3));
    }

    #[test]
    fn a_fallback_counts_only_with_a_healthy_node() {
        for (pool, nodes, is_usable) in [("web", "DU", true), ("web", "DS", false), ("gone", "U", false)] {
            let attempts = Attempts::default().with_fallback(Some(pool.parse().unwrap()));
            assert_eq!(attempts.has_usable_fallback(&view(1, nodes)), is_usable, "{nodes}");
        }
    }
}
