//! Tracks the addresses of an engine's containers with its list and its events.
//!
//! An engine may give the address of a stopped container to the next one that starts. So the end of a container must be
//! noticed at once.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::{Pin, pin};
use std::time::{Duration, Instant};

use evenkeel_core::model::NodeId;
use evenkeel_core::sys;
use futures_util::{Stream, StreamExt};
use tokio::time::{sleep, sleep_until};

use super::Docker;
use super::client::{CONTAINERS_MAX, ContainerEvent, DockerError};
use super::container::{Container, ContainerPhase};
use crate::location::{ContainerAddresses, ContainerLocation};

/// Interval between complete lists, which show changes without events.
const LIST_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before the second list, because events shortly before the first one may have been missed.
const SECOND_LIST_DELAY: Duration = Duration::from_millis(250);
/// Delay before another connection to an engine that does not respond.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Time for which a former address of a container is remembered. Another container usually gets it next.
const FORMER_ADDRESS_LIFETIME: Duration = Duration::from_secs(60);
/// Maximum number of former locations of one container.
const LOCATIONS_MAX: usize = 8;

/// The current and recent containers of nodes on an engine.
#[derive(Debug, Default)]
struct TrackedContainers(BTreeMap<String, TrackedContainer>);

#[derive(Debug)]
struct TrackedContainer {
    placed: ContainerLocation,
    runs: bool,
    is_removed: bool,
    /// Time at which the container left each location in [`ContainerLocation::before`].
    left: Vec<Instant>,
}

impl TrackedContainer {
    fn new(node: NodeId, shares_network: bool) -> Self {
        let placed = ContainerLocation {
            node,
            location: ContainerAddresses::default(),
            before: Vec::new(),
            shares_network,
            is_current: true,
            located_at: None,
        };
        Self {
            placed,
            runs: false,
            is_removed: false,
            left: Vec::new(),
        }
    }

    /// Sets the current location. It is empty if the container has stopped.
    fn set_location(&mut self, location: ContainerAddresses, now: Instant) {
        if self.placed.location != location {
            let before = std::mem::replace(&mut self.placed.location, location);
            if before != ContainerAddresses::default() {
                self.placed.before.push(before);
                self.left.push(now);
            }
        }
    }

    /// Removes former locations that are too old or too many. `still_exists` is true if the engine still has the
    /// container.
    fn expire_locations(&mut self, now: Instant, still_exists: bool) {
        let is_old = |left: &Instant| now.saturating_duration_since(*left) >= FORMER_ADDRESS_LIFETIME;
        let old = self.left.iter().take_while(|left| is_old(left)).count();
        // The node of a stopped container is still expected at its last location, so that one is kept.
        let reserved = usize::from(still_exists && !self.runs);
        let removable = self.left.len().saturating_sub(reserved);
        let surplus = self.left.len().saturating_sub(LOCATIONS_MAX);
        let expired = old.min(removable).max(surplus);
        self.left.drain(..expired);
        self.placed.before.drain(..expired);

        // Another program may use a published port by now. An address on a network of the engine can only belong to
        // another container.
        let old_but_kept = self.left.iter().take_while(|left| is_old(left)).count();
        for before in self.placed.before.iter_mut().take(old_but_kept) {
            before.published.clear();
        }
    }
}

impl TrackedContainers {
    /// Updates the tracked containers from the engine's list, and treats containers that have disappeared as stopped.
    fn apply_list(&mut self, containers: Vec<Container>, now: Instant) {
        let gone = self.find_gone(&containers);
        for container in containers {
            self.update_container(container, now);
        }
        for id in &gone {
            self.mark_stopped(id, now);
        }

        for (id, tracked) in &mut self.0 {
            let still_exists = !gone.contains(id);
            tracked.expire_locations(now, still_exists);
        }
        self.0.retain(|id, tracked| {
            let has_former_locations = !tracked.left.is_empty();
            !gone.contains(id) || has_former_locations
        });
    }

    /// Returns the ids of the tracked containers that the engine no longer has, judging by its list.
    fn find_gone(&self, listed: &[Container]) -> BTreeSet<String> {
        let listed_ids: BTreeSet<&str> = listed.iter().map(|container| container.id.as_str()).collect();
        let missing = self.0.iter().filter(|(id, _)| !listed_ids.contains(id.as_str()));

        // A list of the maximum length may be truncated. Then a missing container is gone only if an event has reported
        // its removal.
        let is_list_complete = listed.len() < CONTAINERS_MAX;
        let gone = missing.filter(|(_, tracked)| is_list_complete || tracked.is_removed);
        gone.map(|(id, _)| id.clone()).collect()
    }

    /// Records the state and the addresses of a listed container, and starts to track it if it is new.
    fn update_container(&mut self, container: Container, now: Instant) {
        let tracked = self
            .0
            .entry(container.id)
            .or_insert_with(|| TrackedContainer::new(container.node, container.shares_network));
        tracked.runs = container.state == ContainerPhase::Up;
        tracked.placed.is_current = true;

        // A stopped container has no addresses, even if the list has some.
        let location = if tracked.runs {
            container.location
        } else {
            ContainerAddresses::default()
        };
        tracked.set_location(location, now);
    }

    /// Applies events until `list_at`, or until an event reports a change that only a new list can show.
    async fn apply_events_until_list_is_due(
        &mut self,
        mut list_at: Instant,
        mut events: Pin<&mut impl Stream<Item = Result<Option<ContainerEvent>, DockerError>>>,
        publish: &(dyn Fn(Vec<ContainerLocation>) + Send + Sync),
    ) -> Result<(), DockerError> {
        loop {
            let event = tokio::select! {
                biased;
                Some(event) = events.next() => event?,
                () = sleep_until(list_at.into()) => return Ok(()),
            };
            let is_applied = self.try_apply_event(event.as_ref(), publish);
            if !is_applied {
                // Events that are already waiting are still applied before the list.
                list_at = sys::now();
            }
        }
    }

    /// Applies events until `request` completes. Returns its output and the events that arrived meanwhile, or the error
    /// of the event stream.
    async fn apply_events_during<T>(
        &mut self,
        request: impl Future<Output = T>,
        mut events: Pin<&mut impl Stream<Item = Result<Option<ContainerEvent>, DockerError>>>,
        publish: &(dyn Fn(Vec<ContainerLocation>) + Send + Sync),
    ) -> Result<(T, Vec<Option<ContainerEvent>>), DockerError> {
        let mut request = pin!(request);
        let mut arrived = Vec::new();
        loop {
            tokio::select! {
                biased;
                Some(event) = events.next() => {
                    let event = event?;
                    self.try_apply_event(event.as_ref(), publish);
                    arrived.push(event);
                }
                output = &mut request => return Ok((output, arrived)),
            }
        }
    }

    /// Applies an event. Returns false if a new list is needed to see the change.
    fn try_apply_event(
        &mut self,
        event: Option<&ContainerEvent>,
        publish: &(dyn Fn(Vec<ContainerLocation>) + Send + Sync),
    ) -> bool {
        let Some(event) = event else { return false };

        if event.is_removed
            && let Some(seen) = self.0.get_mut(&event.id)
        {
            seen.is_removed = true;
        }
        if event.has_ended && self.mark_stopped(&event.id, sys::now()) {
            publish(self.list_locations());
        }
        event.has_ended
    }

    /// Notes that a container has stopped. Returns true if it was running before.
    fn mark_stopped(&mut self, id: &str, now: Instant) -> bool {
        let Some(seen) = self.0.get_mut(id) else { return false };
        seen.set_location(ContainerAddresses::default(), now);
        std::mem::take(&mut seen.runs)
    }

    /// Notes that the engine does not respond, so that containers may restart unnoticed. Returns true if that is news.
    fn mark_outdated(&mut self) -> bool {
        let was_any_current = self.0.values().any(|seen| seen.placed.is_current);
        for seen in self.0.values_mut() {
            seen.placed.is_current = false;
        }
        was_any_current
    }

    fn list_locations(&self) -> Vec<ContainerLocation> {
        self.0.values().map(|seen| seen.placed.clone()).collect()
    }
}

impl Docker {
    /// Publishes the locations of containers while the future is polled.
    pub(super) async fn watch_containers(&self, publish: &(dyn Fn(Vec<ContainerLocation>) + Send + Sync)) {
        let mut tracked = TrackedContainers::default();
        loop {
            let Err(error) = self.watch_engine(&mut tracked, publish).await;
            tracing::debug!(%error, "Cannot follow the containers of the Docker engine; trying again");

            // A list may work although events do not: a proxy of the engine may reject the request for events, or close
            // idle connections.
            if let Ok(containers) = self.list_once().await {
                tracked.apply_list(containers, sys::now());
                publish(tracked.list_locations());
            } else {
                let was_any_current = tracked.mark_outdated();
                if was_any_current {
                    publish(tracked.list_locations());
                }
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    async fn list_once(&self) -> Result<Vec<Container>, DockerError> {
        self.connect().await?.list_all().await
    }

    /// Publishes the locations of containers until the connection or the event stream of the engine fails.
    ///
    /// Events show at once that a container has stopped. Only a list has the addresses, so the containers are listed
    /// periodically, and after every other kind of event.
    async fn watch_engine(
        &self,
        tracked: &mut TrackedContainers,
        publish: &(dyn Fn(Vec<ContainerLocation>) + Send + Sync),
    ) -> Result<std::convert::Infallible, DockerError> {
        let client = self.connect().await?;
        let mut events = pin!(client.events());
        let mut next_list_at = sys::now();
        // Only the first interval is short, to catch up on events that were missed before the first list.
        let mut interval = SECOND_LIST_DELAY;

        loop {
            tracked
                .apply_events_until_list_is_due(next_list_at, events.as_mut(), publish)
                .await?;

            // A busy engine needs time for a list, and the end of a container must be noticed meanwhile.
            let (listed, events_during_list) = tracked
                .apply_events_during(client.list_all(), events.as_mut(), publish)
                .await?;
            let containers = match listed {
                Ok(containers) => containers,
                // Keep the connection, because its events still show which containers stop.
                Err(error) => {
                    tracing::debug!(%error, "Cannot list the containers of the Docker engine; trying again");
                    next_list_at = sys::now() + RECONNECT_DELAY;
                    continue;
                }
            };

            tracked.apply_list(containers, sys::now());
            // The list may still show a container as running that stopped while the engine made the list.
            for event in events_during_list.iter().flatten().filter(|event| event.has_ended) {
                tracked.mark_stopped(&event.id, sys::now());
            }
            publish(tracked.list_locations());

            // The list may also miss a container that started meanwhile, so after any event, list again at once.
            let wait = if events_during_list.is_empty() {
                interval
            } else {
                Duration::ZERO
            };
            next_list_at = sys::now() + wait;
            interval = LIST_INTERVAL;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::location::NetworkAddress;

    fn container(id: &str, node: &str, ip: Option<&str>) -> Container {
        let network = |ip: &str| NetworkAddress {
            ip: ip.parse().unwrap(),
            prefix: 16,
            gateway: None,
        };
        Container {
            id: id.to_owned(),
            name: id.to_owned(),
            node: node.parse().unwrap(),
            plan_id: None,
            before: None,
            created_s: 0,
            state: if ip.is_some() {
                ContainerPhase::Up
            } else {
                ContainerPhase::Ended
            },
            is_healthy: None,
            shares_network: false,
            location: ContainerAddresses {
                networks: ip.map(network).into_iter().collect(),
                published: Vec::new(),
            },
        }
    }

    fn describe(tracked: &TrackedContainers) -> Vec<String> {
        let ip =
            |location: &ContainerAddresses| location.networks.first().map_or("-".to_owned(), |at| at.ip.to_string());
        let before = |of: &ContainerLocation| of.before.iter().map(ip).collect::<Vec<_>>().join(",");
        let line = |of: &ContainerLocation| format!("{} {} {}", of.node, ip(&of.location), before(of));
        tracked.list_locations().iter().map(line).collect()
    }

    #[test]
    fn earlier_addresses_of_a_container_are_remembered_for_a_minute() {
        let (now, mut tracked) = (sys::now(), TrackedContainers::default());
        tracked.apply_list(
            vec![
                container("1", "fr", Some("10.1.0.2")),
                container("2", "de", Some("10.1.0.3")),
            ],
            now,
        );
        assert_eq!(describe(&tracked), ["fr 10.1.0.2 ", "de 10.1.0.3 "]);
        assert!(tracked.mark_stopped("1", now) && !tracked.mark_stopped("1", now) && !tracked.mark_stopped("9", now));
        assert_eq!(describe(&tracked), ["fr - 10.1.0.2", "de 10.1.0.3 "]);
        let later = now + LIST_INTERVAL;
        tracked.apply_list(
            vec![container("1", "fr", None), container("2", "de", Some("10.1.0.2"))],
            later,
        );
        assert_eq!(describe(&tracked), ["fr - 10.1.0.2", "de 10.1.0.2 10.1.0.3"]);
        tracked.apply_list(vec![container("1", "fr", Some("10.1.0.3"))], later + LIST_INTERVAL);
        assert_eq!(
            describe(&tracked),
            ["fr 10.1.0.3 10.1.0.2", "de - 10.1.0.3,10.1.0.2"],
            "the other container was removed"
        );
        let are_current = |tracked: &TrackedContainers| tracked.list_locations().iter().all(|of| of.is_current);
        assert!(are_current(&tracked) && tracked.mark_outdated() && !tracked.mark_outdated());
        assert!(!are_current(&tracked), "the engine does not respond");
        tracked.apply_list(
            vec![container("1", "fr", Some("10.1.0.3"))],
            later + LIST_INTERVAL + FORMER_ADDRESS_LIFETIME,
        );
        assert_eq!(describe(&tracked), ["fr 10.1.0.3 "]);
        let stopped = later + LIST_INTERVAL + FORMER_ADDRESS_LIFETIME;
        for time in [Duration::ZERO, FORMER_ADDRESS_LIFETIME, 2 * FORMER_ADDRESS_LIFETIME] {
            tracked.apply_list(vec![container("1", "fr", None)], stopped + time);
            assert_eq!(
                describe(&tracked),
                ["fr - 10.1.0.3"],
                "the container may start again, and no other one has its address"
            );
        }
    }
}
