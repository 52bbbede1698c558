//! Schedules DNS queries for the host names of nodes, and applies their results.
//!
//! A name that no node uses any more is forgotten at once. Its number is not reused while a query for it is in
//! progress, so that the result is not taken for that of another name.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::{Instance, NodeAddress};
use evenkeel_core::sys::{NameError, ResolvedName, ServiceInstance};

use super::machines;
use super::saved_names::SavedHostAddresses;
use super::schedule::Schedule;

/// Number of DNS queries at the same time.
const UNDER_WAY_MAX: usize = 64;
/// Time until a name is resolved again after a failed query.
const AGAIN_AFTER_FAILURE: Duration = Duration::from_secs(5);
/// Time for which a result counts as current after the end of its TTL: a DNS server may take that long to return the
/// next one.
const RENEWAL_TIME_MAX: Duration = Duration::from_secs(10);
/// Time without a response after which a new name gets its addresses from before the start of this peer.
const RESTORED_AFTER: Duration = Duration::from_secs(2);

/// A DNS query for the name of a node.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct NameQuery {
    pub(super) name: Arc<str>,
    /// True for the name of a service, which has SRV records.
    pub(super) is_service: bool,
}

impl NameQuery {
    /// Returns the query for the host `name` of this address.
    pub(super) fn new(name: &Arc<str>, address: &NodeAddress) -> Self {
        Self {
            name: Arc::clone(name),
            is_service: address.service_domain().is_some(),
        }
    }
}

/// Host names of all nodes. Nodes with the same name share an entry.
#[derive(Debug)]
pub(super) struct NameSchedule {
    /// Names by number; `None`: the number is not in use.
    names: Vec<Option<NameEntry>>,
    numbers: HashMap<NameQuery, usize>,
    /// Numbers that can be reused for other names.
    free: Vec<usize>,
    schedule: Schedule,
    /// Addresses from before the start of this peer.
    saved: Arc<SavedHostAddresses>,
}

#[derive(Debug)]
struct NameEntry {
    query: NameQuery,
    addresses: Vec<IpAddr>,
    /// Instances of the service, if the name is that of a service.
    instances: Vec<ServiceInstance>,
    /// True if the last response lacked all IPv4 or all IPv6 addresses of the one before, which is still in use.
    lacks_family: bool,
    /// Time of the last successful query.
    answered_at: Option<Instant>,
    /// End of the TTL of the last result.
    valid_until: Instant,
}

impl NameEntry {
    /// Returns whether the name has never had an address.
    fn has_no_address(&self) -> bool {
        self.addresses.is_empty() && self.instances.is_empty()
    }

    /// Takes the last known addresses from before the start of this peer. Returns false if there are none.
    fn restore_addresses(&mut self, saved: &SavedHostAddresses) -> bool {
        let (addresses, instances) = saved.find(&self.query);
        self.addresses = addresses.to_vec();
        self.instances = instances.to_vec();
        !self.has_no_address()
    }
}

/// Effect of a query's result on the nodes with this name.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum AddressChange {
    /// The addresses stay the same. That is also the case if a name no longer resolves: DNS servers fail more often
    /// than nodes move, and health checks will notice a node that has moved.
    Kept,
    /// The name resolves to other addresses than before.
    Moved,
    /// The name has never resolved. The text is the error of the query.
    Nowhere(String),
}

impl NameSchedule {
    /// Creates an empty set of names.
    pub(super) fn new() -> Self {
        Self {
            names: Vec::new(),
            numbers: HashMap::new(),
            free: Vec::new(),
            schedule: Schedule::new(0, UNDER_WAY_MAX),
            saved: Arc::default(),
        }
    }

    /// Sets the addresses from before the start of this peer. A name gets them if no name server responds.
    pub(super) fn set_saved_names(&mut self, saved: Arc<SavedHostAddresses>) {
        self.saved = saved;
    }

    /// Returns the last known addresses of all names, for the next start of this peer.
    pub(super) fn names_to_save(&self) -> SavedHostAddresses {
        let mut all = SavedHostAddresses::default();
        for name in self.names.iter().flatten() {
            let (addresses, instances) = if name.has_no_address() {
                self.saved.find(&name.query)
            } else {
                (&name.addresses[..], &name.instances[..])
            };
            all.add(&name.query, addresses, instances);
        }
        all
    }

    /// Gives names their addresses from before the start of this peer if no name server has responded for a moment.
    /// Returns the numbers of these names.
    pub(super) fn restore_unresolved(&mut self, now: Instant) -> Vec<usize> {
        let mut restored = Vec::new();
        for (number, name) in self.names.iter_mut().enumerate() {
            let Some(name) = name else { continue };
            // Until the first response, `valid_until` is the time when the name was added.
            let is_overdue = now.saturating_duration_since(name.valid_until) >= RESTORED_AFTER;
            if is_overdue && name.has_no_address() && name.restore_addresses(&self.saved) {
                restored.push(number);
            }
        }
        restored
    }

    /// Registers a name unless it is known, and returns its number. A new name is due for a lookup at once. `saved`:
    /// its addresses from before a restart; empty if there are none.
    pub(super) fn register(&mut self, query: &NameQuery, saved: Vec<IpAddr>, now: Instant) -> usize {
        if let Some(&number) = self.numbers.get(query) {
            let entry = self.names.get_mut(number).and_then(Option::as_mut);
            if let Some(entry) = entry
                && entry.addresses.is_empty()
            {
                entry.addresses = saved;
            }
            return number;
        }

        let new = Some(NameEntry {
            query: query.clone(),
            addresses: saved,
            instances: Vec::new(),
            lacks_family: false,
            answered_at: None,
            valid_until: now,
        });
        let number = match self.free.pop() {
            Some(number) => {
                self.names[number] = new;
                number
            }
            None => {
                self.names.push(new);
                self.names.len() - 1
            }
        };

        self.schedule.grow(self.names.len());
        self.numbers.insert(query.clone(), number);
        self.schedule.set_due_time(number, now);
        number
    }

    /// Forgets a name that no node uses any more.
    pub(super) fn remove_name(&mut self, number: usize) {
        let Some(gone) = self.names[number].take() else { return };
        self.numbers.remove(&gone.query);
        self.schedule.clear_due_time(number);
        if !self.schedule.is_in_progress(number) {
            self.free.push(number);
        }
    }

    /// Returns a name that is due, with its number. Its query is in progress until [`NameSchedule::apply_result`] or
    /// [`NameSchedule::retry_later`].
    pub(super) fn take_due_name(&mut self, now: Instant) -> Option<(usize, NameQuery)> {
        let number = self.schedule.take_due(now)?;
        self.names[number].as_ref().map(|name| (number, name.query.clone()))
    }

    /// Returns the time at which [`NameSchedule::take_due_name`] has a name.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.schedule.next_due()
    }

    /// Returns the last known addresses of a name; empty: it has not resolved yet.
    pub(super) fn addresses(&self, index: usize) -> &[IpAddr] {
        self.names[index].as_ref().map_or(&[], |name| &name.addresses)
    }

    /// Returns the machines to which a name leads by its last result; empty: it has not resolved yet. `port`: the port
    /// of the node, which SRV records replace. `uses_ipv6`: see [`machines::machines_of_host`].
    pub(super) fn machines(&self, index: usize, port: u16, uses_ipv6: bool) -> Vec<Instance> {
        match &self.names[index] {
            Some(name) if name.query.is_service => machines::machines_of_service(&name.instances, uses_ipv6),
            Some(name) => machines::machines_of_host(&name.addresses, port, uses_ipv6),
            None => Vec::new(),
        }
    }

    /// Returns whether a name, or a host in its SRV records, has addresses of both families, of which nodes use only
    /// one.
    pub(super) fn has_unused_family(&self, index: usize) -> bool {
        let Some(name) = &self.names[index] else { return false };
        let hosts = name.instances.iter().map(|instance| &instance.addresses[..]);
        std::iter::once(&name.addresses[..])
            .chain(hosts)
            .any(machines::has_unused_family)
    }

    /// Returns the end of the TTL of the last result for a name.
    pub(super) fn valid_until(&self, index: usize) -> Option<Instant> {
        self.names[index].as_ref().map(|name| name.valid_until)
    }

    /// Returns whether the last result for a name has expired, and no DNS server has returned a new one since.
    pub(super) fn is_expired(&self, index: usize, now: Instant) -> bool {
        self.valid_until(index)
            .is_some_and(|until| now.saturating_duration_since(until) >= RENEWAL_TIME_MAX)
    }

    /// Returns whether a name was resolved within the last seconds.
    pub(super) fn was_resolved_recently(&self, index: usize, now: Instant) -> bool {
        let answered_at = self.names[index].as_ref().and_then(|name| name.answered_at);
        answered_at.is_some_and(|at| now.saturating_duration_since(at) < AGAIN_AFTER_FAILURE)
    }

    /// Resolves a name again at once, before the TTL of the last answer ends.
    pub(super) fn resolve_now(&mut self, index: usize, now: Instant) {
        self.schedule.bring_forward(index, now);
    }

    /// Resolves a name again within seconds, as after a failure.
    pub(super) fn resolve_soon(&mut self, index: usize, now: Instant) {
        self.schedule.bring_forward(index, now + AGAIN_AFTER_FAILURE);
    }

    /// Applies the result of a query, and schedules the next query. Returns how the addresses of the name have changed.
    pub(super) fn apply_result(
        &mut self,
        index: usize,
        lookup: Result<ResolvedName, NameError>,
        now: Instant,
    ) -> AddressChange {
        self.schedule.finish(index);
        let Some(name) = &mut self.names[index] else {
            // The name was removed while the query was running.
            self.free.push(index);
            return AddressChange::Kept;
        };

        let (resolved, is_incomplete) = match lookup {
            Ok(resolved) => name.add_missing_addresses(resolved),
            Err(error) => {
                self.schedule.set_due_time(index, now + AGAIN_AFTER_FAILURE);
                return name.use_last_known_addresses(&self.saved, error.to_string());
            }
        };
        if resolved.addresses.is_empty() && resolved.instances.is_empty() {
            self.schedule.set_due_time(index, now + AGAIN_AFTER_FAILURE);
            let why = "no host in its SRV records has an address".to_owned();
            return name.use_last_known_addresses(&self.saved, why);
        }

        let is_family_newly_missing = name.record_missing_family(&resolved.addresses);
        if is_family_newly_missing {
            // The response may be wrong: some name servers return no error when they fail.
            self.schedule.set_due_time(index, now + AGAIN_AFTER_FAILURE);
            return AddressChange::Kept;
        }

        name.answered_at = Some(now);
        name.valid_until = now + resolved.valid_for;
        let next_lookup = if is_incomplete {
            name.valid_until.min(now + AGAIN_AFTER_FAILURE)
        } else {
            name.valid_until
        };
        self.schedule.set_due_time(index, next_lookup);

        if resolved.addresses == name.addresses && resolved.instances == name.instances {
            return AddressChange::Kept;
        }
        name.addresses = resolved.addresses;
        name.instances = resolved.instances;
        AddressChange::Moved
    }

    /// Schedules a new query after one that ended without a result.
    pub(super) fn retry_later(&mut self, index: usize, now: Instant) {
        self.schedule.finish(index);
        if self.names[index].is_some() {
            self.schedule.set_due_time(index, now + AGAIN_AFTER_FAILURE);
        } else {
            self.free.push(index);
        }
    }
}

impl NameEntry {
    /// Handles a failed query: keeps the current addresses, or else restores the saved ones. `why` is the error.
    fn use_last_known_addresses(&mut self, saved: &SavedHostAddresses, why: String) -> AddressChange {
        if !self.has_no_address() {
            return AddressChange::Kept;
        }
        let is_restored = self.restore_addresses(saved);
        if is_restored {
            AddressChange::Moved
        } else {
            AddressChange::Nowhere(why)
        }
    }

    /// Fills the gaps in a partly failed lookup with the last known addresses, and removes SRV instances that still
    /// have no address. Returns the result, and whether the lookup failed for an address family that a host may have.
    fn add_missing_addresses(&self, mut resolved: ResolvedName) -> (ResolvedName, bool) {
        let ResolvedName {
            addresses,
            instances,
            partial_hosts,
            ..
        } = &mut resolved;
        let mut is_incomplete = false;

        if partial_hosts.contains(&self.query.name) {
            is_incomplete |= Self::restore_failed_family(addresses, &self.addresses);
        }

        for instance in instances.iter_mut() {
            let previous = self.instances.iter().find(|previous| previous.host == instance.host);
            let previous_addresses: &[IpAddr] = previous.map_or(&[], |previous| &previous.addresses);
            if partial_hosts.contains(&instance.host) {
                is_incomplete |= Self::restore_failed_family(&mut instance.addresses, previous_addresses);
            } else if instance.addresses.is_empty() {
                instance.addresses = previous_addresses.to_vec();
            }
        }

        instances.retain(|instance| !instance.addresses.is_empty());
        (resolved, is_incomplete)
    }

    /// Adds the known addresses of the family whose lookup has failed. Returns whether the host may have that family.
    fn restore_failed_family(addresses: &mut Vec<IpAddr>, known: &[IpAddr]) -> bool {
        let had_family = machines::add_missing_family(addresses, known);
        // Many names have no IPv6 address, and some name servers always fail to say so.
        let lacks_ipv4 = addresses.iter().all(IpAddr::is_ipv6);
        had_family || lacks_ipv4
    }

    /// Records whether a response has only IPv4 or only IPv6 addresses although the name had both. Returns true for
    /// the first such response in a row.
    fn record_missing_family(&mut self, addresses: &[IpAddr]) -> bool {
        let lacks_family = !addresses.is_empty()
            && machines::has_both_families(&self.addresses)
            && !machines::has_both_families(addresses);
        let lacked_family = std::mem::replace(&mut self.lacks_family, lacks_family);
        lacks_family && !lacked_family
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    impl From<&str> for NameQuery {
        fn from(name: &str) -> Self {
            Self {
                name: name.into(),
                is_service: false,
            }
        }
    }

    fn resolved(last: u8, valid_s: u64) -> Result<ResolvedName, NameError> {
        let addresses = vec![IpAddr::from([10, 0, 0, last])];
        Ok(ResolvedName {
            addresses,
            valid_for: Duration::from_secs(valid_s),
            ..ResolvedName::default()
        })
    }

    fn schedule_with_web(now: Instant) -> NameSchedule {
        let mut names = NameSchedule::new();
        assert_eq!(names.register(&"web".into(), Vec::new(), now), 0);
        names
    }

    fn failed_lookup() -> Result<ResolvedName, NameError> {
        Err(NameError::TimedOut { name: "web".into() })
    }

    #[test]
    fn a_name_is_resolved_again_when_its_ttl_expires() {
        let now = sys::now();
        let mut names = schedule_with_web(now);
        assert_eq!(names.take_due_name(now), Some((0, "web".into())));
        assert_eq!(names.take_due_name(now), None, "a name has one lookup at a time");
        assert_eq!(names.apply_result(0, resolved(1, 60), now), AddressChange::Moved);
        assert_eq!(names.addresses(0), [IpAddr::from([10, 0, 0, 1])]);
        assert_eq!(names.next_due(), Some(now + Duration::from_secs(60)));
        let later = now + Duration::from_secs(60);
        assert!(names.take_due_name(later).is_some());
        assert_eq!(names.apply_result(0, resolved(1, 60), later), AddressChange::Kept);
    }

    #[test]
    fn a_failed_lookup_keeps_the_last_addresses_and_is_retried() {
        let now = sys::now();
        let mut names = schedule_with_web(now);
        names.take_due_name(now);
        assert!(
            matches!(names.apply_result(0, failed_lookup(), now), AddressChange::Nowhere(why) if why.contains("web"))
        );
        assert_eq!(names.next_due(), Some(now + AGAIN_AFTER_FAILURE));
        let now = now + AGAIN_AFTER_FAILURE;
        names.take_due_name(now);
        names.apply_result(0, resolved(1, 1), now);
        names.take_due_name(now + Duration::from_secs(1));
        assert_eq!(names.apply_result(0, failed_lookup(), now), AddressChange::Kept);
        names.take_due_name(now + AGAIN_AFTER_FAILURE);
        assert_eq!(names.apply_result(0, resolved(2, 1), now), AddressChange::Moved);
    }

    #[test]
    fn saved_addresses_are_used_only_if_no_name_server_responds() {
        let now = sys::now();
        let mut before = schedule_with_web(now);
        before.take_due_name(now);
        before.apply_result(0, resolved(1, 60), now);
        let saved = Arc::new(before.names_to_save());
        let restarted = || {
            let mut names = schedule_with_web(now);
            names.set_saved_names(Arc::clone(&saved));
            names.take_due_name(now);
            assert_eq!(
                names.names_to_save(),
                *saved,
                "the next start may come before the first response"
            );
            names
        };
        let mut names = restarted();
        assert_eq!(names.apply_result(0, resolved(2, 60), now), AddressChange::Moved);
        assert_eq!(names.addresses(0), [IpAddr::from([10, 0, 0, 2])]);

        let mut names = restarted();
        assert_eq!(names.apply_result(0, failed_lookup(), now), AddressChange::Moved);
        assert_eq!(names.addresses(0), [IpAddr::from([10, 0, 0, 1])]);

        let mut names = restarted();
        assert_eq!(names.restore_unresolved(now + Duration::from_secs(1)), [0; 0]);
        assert_eq!(names.restore_unresolved(now + RESTORED_AFTER), [0]);
        assert_eq!(names.addresses(0), [IpAddr::from([10, 0, 0, 1])]);
        assert_eq!(names.apply_result(0, failed_lookup(), now), AddressChange::Kept);
    }

    #[test]
    fn an_aborted_lookup_is_retried() {
        let now = sys::now();
        let mut names = schedule_with_web(now);
        names.take_due_name(now);
        names.retry_later(0, now);
        assert!(names.take_due_name(now + AGAIN_AFTER_FAILURE).is_some());
    }

    #[test]
    fn a_response_for_a_removed_name_is_ignored() {
        let now = sys::now();
        let mut names = schedule_with_web(now);
        names.take_due_name(now);
        names.remove_name(0);
        assert_eq!(names.register(&"other".into(), Vec::new(), now), 1);
        assert_eq!(names.apply_result(0, resolved(1, 60), now), AddressChange::Kept);
        assert_eq!(names.take_due_name(now), Some((1, "other".into())));
        assert!(names.addresses(0).is_empty() && names.addresses(1).is_empty());
        assert_eq!(
            names.register(&"web".into(), Vec::new(), now),
            0,
            "numbers of removed names are reused"
        );
        assert_eq!(names.take_due_name(now), Some((0, "web".into())));
    }

    #[test]
    fn a_family_is_missing_only_if_two_responses_lack_it() {
        let now = sys::now();
        let mut names = schedule_with_web(now);
        let both: Vec<IpAddr> = vec!["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()];
        let mut apply = |addresses: &[IpAddr]| {
            let answer = ResolvedName {
                addresses: addresses.into(),
                ..ResolvedName::default()
            };
            (names.apply_result(0, Ok(answer), now), names.addresses(0).len())
        };
        assert_eq!(apply(&both), (AddressChange::Moved, 2));
        assert_eq!(apply(&both[1..]), (AddressChange::Kept, 2));
        assert_eq!(apply(&both), (AddressChange::Kept, 2));
        assert_eq!(apply(&both[1..]), (AddressChange::Kept, 2));
        assert_eq!(apply(&both[1..]), (AddressChange::Moved, 1));
    }

    #[test]
    fn a_family_for_which_name_servers_fail_keeps_its_addresses() {
        let now = sys::now();
        let parse = |ips: &str| -> Vec<IpAddr> { ips.split(' ').map(|ip| ip.parse().unwrap()).collect() };
        let (minute, both) = (Duration::from_secs(60), "10.0.0.1 10.0.0.2 fd00::1");
        let (soon, later) = (Some(now + AGAIN_AFTER_FAILURE), Some(now + minute));
        let partial = |is_partial: bool, host: &str| if is_partial { vec![host.into()] } else { Vec::new() };

        let mut names = schedule_with_web(now);
        let mut apply = |ips: &str, is_partial: bool| {
            let partial_hosts = partial(is_partial, "web");
            let answer = ResolvedName {
                addresses: parse(ips),
                partial_hosts,
                valid_for: minute,
                ..ResolvedName::default()
            };
            (
                names.apply_result(0, Ok(answer), now),
                names.addresses(0).to_vec(),
                names.next_due(),
            )
        };
        assert_eq!(
            apply("10.0.0.1", true),
            (AddressChange::Moved, parse("10.0.0.1"), later),
            "it may have no other"
        );
        assert_eq!(apply(both, false), (AddressChange::Moved, parse(both), later));
        for _ in 0..3 {
            assert_eq!(apply("fd00::1", true), (AddressChange::Kept, parse(both), soon));
        }
        assert_eq!(
            apply("10.0.0.1 10.0.0.2", true),
            (AddressChange::Kept, parse(both), soon)
        );

        let mut names = NameSchedule::new();
        names.register(
            &NameQuery {
                name: "_http._tcp.web".into(),
                is_service: true,
            },
            Vec::new(),
            now,
        );
        let mut apply = |ips: &str, is_partial: bool| {
            let instance = ServiceInstance {
                priority: 0,
                host: "a.".into(),
                port: 80,
                weight: 0,
                addresses: parse(ips),
            };
            let (instances, partial_hosts) = (vec![instance], partial(is_partial, "a."));
            let answer = ResolvedName {
                instances,
                partial_hosts,
                valid_for: minute,
                ..ResolvedName::default()
            };
            (
                names.apply_result(0, Ok(answer), now),
                names.machines(0, 0, false).len(),
                names.next_due(),
            )
        };
        assert_eq!(apply(both, false), (AddressChange::Moved, 2, later));
        assert_eq!(apply("fd00::1", true), (AddressChange::Kept, 2, soon));
    }

    #[test]
    fn an_instance_keeps_its_addresses_while_its_host_does_not_resolve() {
        let now = sys::now();
        let mut names = NameSchedule::new();
        names.register(
            &NameQuery {
                name: "_http._tcp.web".into(),
                is_service: true,
            },
            Vec::new(),
            now,
        );
        let answer = |hosts: &[(&str, &str)]| {
            let instance = |(host, addresses): &(&str, &str)| ServiceInstance {
                priority: 0,
                host: (*host).into(),
                port: 80,
                weight: 0,
                addresses: addresses.split_whitespace().map(|ip| ip.parse().unwrap()).collect(),
            };
            Ok(ResolvedName {
                instances: hosts.iter().map(instance).collect(),
                ..ResolvedName::default()
            })
        };
        assert!(matches!(
            names.apply_result(0, answer(&[("a", "")]), now),
            AddressChange::Nowhere(_)
        ));
        assert_eq!(
            names.apply_result(0, answer(&[("a", "10.0.0.1"), ("b", "")]), now),
            AddressChange::Moved
        );
        assert_eq!(names.machines(0, 0, false).len(), 1);
        assert_eq!(names.apply_result(0, answer(&[("a", "")]), now), AddressChange::Kept);
        assert_eq!(
            names.apply_result(0, answer(&[("a", ""), ("b", "10.0.0.2")]), now),
            AddressChange::Moved
        );
        assert_eq!(names.machines(0, 0, false).len(), 2);
        assert!(!names.has_unused_family(0));
        let both = answer(&[("a", "10.0.0.1"), ("b", "10.0.0.2 10.0.0.3 fd00::2")]);
        assert_eq!(names.apply_result(0, both, now), AddressChange::Moved);
        assert!(names.has_unused_family(0));
        let machines = names.machines(0, 0, true);
        assert_eq!(
            machines.iter().filter(|machine| machine.addresses[0].is_ipv6()).count(),
            1
        );
    }
}
