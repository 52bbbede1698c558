//! The truth about all services, and what each peer must know of it.
//!
//! That knowledge follows from the faults and the time alone. If it were read from the peers, a peer that ignores the
//! end of a service would not be found out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evenkeel::model::NodeId;
use evenkeel_core::view::View;

/// Time after a start or a fault within which a peer and all others hear each other.
pub(super) const HEARD_WITHIN: Duration = Duration::from_secs(25);
/// Time within which a registration, or its announced end, reaches all peers that hear its peer.
pub(super) const ANNOUNCED_WITHIN: Duration = Duration::from_secs(1);
/// Time after a crash in which the last report of the program may still arrive.
const LAST_REPORT_WITHIN: Duration = Duration::from_millis(100);
/// Time within which a service is removed however it has ended. That includes detecting a death with `wan`.
const REMOVED_WITHIN: Duration = Duration::from_secs(35);

/// The services that were registered, each with its latest registration.
pub(super) struct ServiceLedger {
    services: BTreeMap<NodeId, ServiceRecord>,
    /// For each host without a fault, the time from which its peer and the others hear each other.
    heard_from: BTreeMap<usize, Duration>,
}

struct ServiceRecord {
    host: usize,
    registered_at: Duration,
    end: Option<ServiceEnd>,
}

struct ServiceEnd {
    at: Duration,
    is_announced: bool,
    /// The hosts whose connections were refused after the last report.
    refused: BTreeSet<usize>,
}

impl ServiceLedger {
    pub(super) fn new() -> Self {
        Self {
            services: BTreeMap::new(),
            heard_from: BTreeMap::new(),
        }
    }

    /// Records that the peer of a host has started, or that its fault has ended.
    pub(super) fn record_recovery(&mut self, host: usize, now: Duration) {
        self.heard_from.insert(host, now + HEARD_WITHIN);
    }

    /// Records that the peer of a host has ended, or may neither hear nor be heard.
    pub(super) fn record_silence(&mut self, host: usize) {
        self.heard_from.remove(&host);
    }

    /// Returns true if the peer of a host and the others have heard each other ever since a time.
    pub(super) fn is_heard_since(&self, host: usize, since: Duration) -> bool {
        self.heard_from.get(&host).is_some_and(|from| *from <= since)
    }

    pub(super) fn record_registration(&mut self, id: NodeId, host: usize, now: Duration) {
        self.services.insert(
            id,
            ServiceRecord {
                host,
                registered_at: now,
                end: None,
            },
        );
    }

    /// Records the end of the service on a host. `is_announced`: its peer tells the others.
    pub(super) fn record_end(&mut self, host: usize, is_announced: bool, now: Duration) {
        for service in self.services.values_mut() {
            if service.host == host && service.end.is_none() {
                service.end = Some(ServiceEnd {
                    at: now,
                    is_announced,
                    refused: BTreeSet::new(),
                });
            }
        }
    }

    /// Records that the port of a service has refused a connection of a caller.
    pub(super) fn record_refusal(&mut self, caller: usize, id: &NodeId, now: Duration) {
        if let Some(end) = self.services.get_mut(id).and_then(|service| service.end.as_mut())
            && now >= end.at + LAST_REPORT_WITHIN
        {
            end.refused.insert(caller);
        }
    }

    pub(super) fn host_of(&self, id: &NodeId) -> usize {
        self.services[id].host
    }

    pub(super) fn has_ended(&self, id: &NodeId) -> bool {
        self.services[id].end.is_some()
    }

    /// Fails if a caller has picked a service whose end it knows.
    pub(super) fn check_call(&self, caller: usize, id: &NodeId, now: Duration) -> Result<(), String> {
        let Some(end) = &self.services[id].end else {
            return Ok(());
        };
        // Such a caller may have missed the end, or may read an old report late.
        if !self.is_heard_since(caller, end.at) {
            return Ok(());
        }

        if end.is_announced && now >= end.at + ANNOUNCED_WITHIN {
            return Err(format!(
                "calls {id}, whose end was announced at {} ms",
                end.at.as_millis()
            ));
        }
        if end.refused.contains(&caller) {
            return Err(format!(
                "calls {id}, which has refused its connection and was not reported again"
            ));
        }
        Ok(())
    }

    /// Fails if the view of a peer lacks a living service that it hears of, or has one that has ended long ago.
    pub(super) fn check_view(&self, host: usize, view: &View, now: Duration) -> Result<(), String> {
        if !self.is_heard_since(host, now) {
            return Ok(());
        }

        let long_ago = now.saturating_sub(REMOVED_WITHIN);
        for (id, service) in &self.services {
            let is_listed = view.node(id).is_some();
            if let Some(end) = &service.end {
                if is_listed && end.at <= long_ago && self.is_heard_since(host, long_ago) {
                    return Err(format!("still has {id}, which has ended at {} ms", end.at.as_millis()));
                }
            } else if !is_listed
                && now >= service.registered_at + ANNOUNCED_WITHIN
                && self.is_heard_since(service.host, now)
            {
                return Err(format!("lacks {id}, which lives and whose peer is heard"));
            }
        }
        Ok(())
    }
}
