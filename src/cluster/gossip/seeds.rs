//! Seeds with a host name. A name is looked up every second until it resolves, and then when its TTL ends. A peer
//! that reaches no other one does not wait for that, because its cluster may have new addresses.
//!
//! chitchat itself resolves names once a minute, which is too slow if a cluster starts before its DNS. So chitchat gets
//! only the IP addresses of seeds, and the addresses behind names are contacted from here.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_core::sys::{NameError, ResolvedName};

use super::settings::Seed;

/// Time until a failed lookup is repeated, and the minimum time between two lookups of a name.
const RESOLVE_AGAIN: Duration = Duration::from_secs(1);
/// Maximum time between two lookups of a name while this peer reaches no other one.
const RESOLVE_ALONE: Duration = Duration::from_secs(5);
/// Interval at which an address is contacted while no peer is known there.
const CONTACT_INTERVAL: Duration = Duration::from_secs(1);

/// The seeds with a host name.
#[derive(Debug)]
pub(super) struct HostNameSeeds {
    names: BTreeMap<(String, u16), SeedRecord>,
}

#[derive(Debug)]
struct SeedRecord {
    addresses: Vec<SocketAddr>,
    resolve_at: Option<Instant>,
    resolved_at: Instant,
    contact_at: Instant,
}

impl HostNameSeeds {
    /// Takes the host names from `seeds`. All of them are due for a lookup at once.
    pub(super) fn new(seeds: &[Seed], now: Instant) -> Self {
        let names = seeds.iter().filter_map(|seed| match seed {
            Seed::Address(_) => None,
            Seed::Name(name, port) => Some((name.clone(), *port)),
        });
        let new_record = || SeedRecord {
            addresses: Vec::new(),
            resolve_at: Some(now),
            resolved_at: now,
            contact_at: now,
        };
        Self {
            names: names.map(|name| (name, new_record())).collect(),
        }
    }

    /// Returns a name that is due for a lookup. It is not returned again before [`HostNameSeeds::record_lookup`].
    pub(super) fn take_due_name(&mut self, is_alone: bool, now: Instant) -> Option<(String, u16)> {
        let is_due = |record: &SeedRecord| {
            let may_be_outdated = is_alone && record.resolved_at + RESOLVE_ALONE <= now;
            record.resolve_at.is_some_and(|at| at <= now || may_be_outdated)
        };
        let (name, record) = self.names.iter_mut().find(|(_, record)| is_due(record))?;
        record.resolve_at = None;
        Some(name.clone())
    }

    /// Records the result of a lookup.
    pub(super) fn record_lookup(
        &mut self,
        name: &(String, u16),
        answer: &Result<ResolvedName, NameError>,
        now: Instant,
    ) {
        let Some(record) = self.names.get_mut(name) else { return };
        record.resolved_at = now;

        match answer {
            Ok(resolved) => {
                record.addresses = resolved
                    .addresses
                    .iter()
                    .map(|&ip| SocketAddr::new(ip, name.1))
                    .collect();
                record.contact_at = now;
                record.resolve_at = Some(now + resolved.valid_for.max(RESOLVE_AGAIN));
            }
            Err(error) => {
                tracing::debug!(name = name.0, %error, "Cannot resolve the host name of a seed; trying again");
                record.resolve_at = Some(now + RESOLVE_AGAIN);
            }
        }
    }

    /// Returns whether a name has this address.
    pub(super) fn leads_to(&self, address: SocketAddr) -> bool {
        self.names.values().any(|record| record.addresses.contains(&address))
    }

    /// Returns the addresses to contact now: those for which `is_met` returns false.
    pub(super) fn take_due_addresses(&mut self, now: Instant, is_met: impl Fn(SocketAddr) -> bool) -> Vec<SocketAddr> {
        let mut due = Vec::new();
        for record in self.names.values_mut().filter(|record| record.contact_at <= now) {
            record.contact_at = now + CONTACT_INTERVAL;
            due.extend(record.addresses.iter().copied().filter(|&address| !is_met(address)));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    #[test]
    fn seed_names_are_resolved_again_after_errors_and_expiry() {
        let start = sys::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let literal = Seed::Address("192.0.2.9:7940".parse().unwrap());
        let mut seeds = HostNameSeeds::new(&[literal, Seed::Name("peers.test".to_owned(), 7940)], start);
        let name = seeds.take_due_name(false, start).unwrap();
        assert_eq!(
            seeds.take_due_name(false, start),
            None,
            "there must be only one lookup at a time"
        );

        let missing = NameError::TimedOut { name: name.0.clone() };
        seeds.record_lookup(&name, &Err(missing), at(10));
        assert_eq!(seeds.take_due_name(false, at(500)), None);
        assert_eq!(seeds.take_due_name(false, at(1_010)), Some(name.clone()));

        let addresses = vec!["192.0.2.1".parse().unwrap(), "192.0.2.2".parse().unwrap()];
        let resolved = ResolvedName {
            addresses,
            valid_for: Duration::from_secs(30),
            ..ResolvedName::default()
        };
        seeds.record_lookup(&name, &Ok(resolved), at(1_020));
        assert_eq!(seeds.take_due_addresses(at(1_020), |_| false).len(), 2);
        assert_eq!(seeds.take_due_addresses(at(1_500), |_| false), []);
        let is_known = |address: SocketAddr| address.ip().to_string() == "192.0.2.1";
        assert_eq!(
            seeds.take_due_addresses(at(2_020), is_known),
            ["192.0.2.2:7940".parse().unwrap()]
        );
        assert_eq!(seeds.take_due_name(false, at(30_000)), None);
        assert_eq!(seeds.take_due_name(false, at(31_020)), Some(name));
    }
}
