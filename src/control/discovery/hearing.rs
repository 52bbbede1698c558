//! Decides whether the services of a peer stay when its reports are missing.
//!
//! They stay while gossip or an authenticated link hears that peer. A port that accepts connections proves nothing,
//! because another program may have it by now.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_cluster::link::{LinksSnapshot, PeerLink};
use evenkeel_cluster::wire::RejectReason;
use evenkeel_core::model::{Members, PeerId};
use evenkeel_core::view::View;

use super::lease::ListedService;
use super::service::may_be_behind_stall;

/// Time for which a packet shows that its sender lives: two of the slowest keep-alives.
const HEARD_FOR: Duration = Duration::from_secs(4);
/// Delay of a timer from which this peer counts as starved.
const LATE: Duration = Duration::from_secs(1);
/// Time that a starved peer gets to read its packets and to dial its links again.
const RECOVERY_TIME: Duration = Duration::from_secs(7);

/// The evidence about a service whose reports are missing.
#[derive(Clone, Copy, Debug, Default)]
struct ServiceSigns {
    /// Another process has the id of its peer by now.
    is_of_earlier_run: bool,
    is_heard_by_gossip: bool,
    is_heard_by_link: bool,
    /// A dial of its peer has failed with `wrong_key`.
    is_locked_out: bool,
    /// A stalled line to its private region explains the silence.
    may_be_behind_stall: bool,
    /// It has refused a connection, and its peer has not confirmed it since.
    has_refused: bool,
    is_usable: bool,
    is_own_peer_starved: bool,
    is_own_peer_alone: bool,
}

impl ServiceSigns {
    /// Returns whether the service stays.
    fn stays(self) -> bool {
        if self.is_of_earlier_run {
            return false;
        }
        if self.is_heard_by_gossip || self.is_heard_by_link {
            return true;
        }
        if self.is_locked_out || self.has_refused {
            return false;
        }

        // Only silence speaks against the service, and its cause may be here or on the way.
        let may_be_cut_off = self.is_own_peer_alone && self.is_usable;
        self.is_own_peer_starved || self.may_be_behind_stall || may_be_cut_off
    }
}

/// The latest state of the links of this peer, and whether it is fit to judge a silence.
#[derive(Debug, Default)]
pub(super) struct Hearing {
    links: LinksSnapshot,
    links_read_at: Option<Instant>,
    /// For each peer of `links` that has restarted, the last time at which its link still named the earlier process.
    restarted_after: BTreeMap<PeerId, Instant>,
    starved_until: Option<Instant>,
}

impl Hearing {
    /// Compares the time for which a timer was set with the time at which it was handled.
    pub(super) fn record_wakeup(&mut self, scheduled: Instant, now: Instant) {
        if now >= scheduled + LATE {
            self.starved_until = Some(now + RECOVERY_TIME);
        }
    }

    /// Replaces the state of the links.
    pub(super) fn set_links(&mut self, links: LinksSnapshot, now: Instant) {
        if let Some(read_at) = self.links_read_at {
            for link in &links.peers {
                if find_link(&self.links, &link.id).is_some_and(|old| old.incarnation != link.incarnation) {
                    self.restarted_after.insert(link.id.clone(), read_at);
                }
            }
        }

        self.restarted_after.retain(|peer, _| find_link(&links, peer).is_some());
        self.links = links;
        self.links_read_at = Some(now);
    }

    /// Returns the links that have received packets recently.
    pub(super) fn heard_links(&self, now: Instant) -> impl Iterator<Item = &PeerLink> {
        self.links.peers.iter().filter(move |link| is_heard(link, now))
    }

    /// Returns whether a service stays although the reports of its peer are missing.
    pub(super) fn keeps(&self, service: &ListedService<'_>, members: &Members, view: &View, now: Instant) -> bool {
        let node = view.node(service.id).map(|(_, node)| node);
        let restarted_after = self.restarted_after.get(service.peer);

        let signs = ServiceSigns {
            is_of_earlier_run: restarted_after.is_some_and(|time| service.reported_at < *time),
            is_heard_by_gossip: members.contains(service.peer),
            is_heard_by_link: find_link(&self.links, service.peer).is_some_and(|link| is_heard(link, now)),
            is_locked_out: self.is_locked_out(service),
            may_be_behind_stall: may_be_behind_stall(view, service.id, now),
            has_refused: node.is_some_and(|node| node.live.awaits_report()),
            is_usable: node.is_some_and(|node| node.is_usable()),
            is_own_peer_starved: self.starved_until.is_some_and(|until| now < until),
            is_own_peer_alone: members.is_alone(),
        };
        signs.stays()
    }

    /// Returns true if a dial of the peer of a service has failed with `wrong_key`.
    fn is_locked_out(&self, service: &ListedService<'_>) -> bool {
        if let Some(link) = find_link(&self.links, service.peer) {
            return link.dial_refusal == Some(RejectReason::WrongKey);
        }

        // After a restart, only the address is known. The side that dials is the first to see a certificate, so a
        // rejection by the other side belongs to a dial from there, which anybody can make.
        self.links.refusals.iter().any(|refusal| {
            refusal.reason == RejectReason::WrongKey
                && !refusal.by_other
                && Some(refusal.address) == service.peer_address
                && refusal.last >= service.reported_at
        })
    }
}

fn find_link<'l>(links: &'l LinksSnapshot, peer: &PeerId) -> Option<&'l PeerLink> {
    let position = links.peers.binary_search_by(|link| link.id.cmp(peer)).ok()?;
    links.peers.get(position)
}

fn is_heard(link: &PeerLink, now: Instant) -> bool {
    link.heard_at.is_some_and(|heard_at| now < heard_at + HEARD_FOR)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_cluster::link::LinkState;
    use evenkeel_core::model::{Catalog, Member};
    use evenkeel_core::sys;
    use evenkeel_core::view::first_view;

    use super::*;

    #[test]
    fn a_service_stays_while_its_peer_is_heard_or_the_silence_proves_nothing() {
        for (words, stays) in [
            ("", false),
            ("usable", false),
            ("gossip", true),
            ("link", true),
            ("link refused", true),
            ("gossip wrong_key", true),
            ("gossip link usable restarted", false),
            ("starved", true),
            ("starved refused", false),
            ("starved wrong_key", false),
            ("stall", true),
            ("stall wrong_key", false),
            ("alone", false),
            ("alone usable", true),
            ("alone usable refused", false),
            ("alone usable wrong_key", false),
        ] {
            let signs = ServiceSigns {
                is_of_earlier_run: words.contains("restarted"),
                is_heard_by_gossip: words.contains("gossip"),
                is_heard_by_link: words.contains("link"),
                is_locked_out: words.contains("wrong_key"),
                may_be_behind_stall: words.contains("stall"),
                has_refused: words.contains("refused"),
                is_usable: words.contains("usable"),
                is_own_peer_starved: words.contains("starved"),
                is_own_peer_alone: words.contains("alone"),
            };
            assert_eq!(signs.stays(), stays, "{words}");
        }
    }

    fn links(incarnation: u64, heard_at: Instant) -> LinksSnapshot {
        let link = PeerLink {
            id: "other".parse().unwrap(),
            region: "eu".parse().unwrap(),
            address: "192.0.2.9:7940".parse().unwrap(),
            remote: None,
            incarnation,
            software: String::new(),
            state: LinkState::Up,
            since: heard_at,
            dropped: 0,
            rtt: None,
            min_rtt: None,
            bytes_sent: 0,
            bytes_received: 0,
            datagrams_received: 0,
            heard_at: Some(heard_at),
            dial_refusal: None,
        };
        LinksSnapshot {
            peers: vec![link],
            ..LinksSnapshot::default()
        }
    }

    #[test]
    fn only_recent_packets_of_the_same_run_count_unless_this_peer_was_late() {
        let start = sys::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let members = Arc::new(Members::alone(Member {
            id: "own".parse().unwrap(),
            region: "eu".parse().unwrap(),
        }));
        let view = first_view(&Catalog::new(Vec::new()).unwrap(), Arc::clone(&members), start);
        let service = ListedService {
            id: &"mail-1".parse().unwrap(),
            peer: &"other".parse().unwrap(),
            peer_address: None,
            reported_at: start,
            reported_before_at: None,
        };

        for (incarnation, heard_s, woken_s, stays) in [
            (5, 17, 2, true),
            (5, 16, 2, false),
            (6, 20, 2, false),
            (5, 1, 14, true),
            (5, 1, 13, false),
        ] {
            let mut hearing = Hearing::default();
            hearing.set_links(links(5, at(1)), at(1));
            hearing.record_wakeup(at(2), at(woken_s));
            hearing.set_links(links(incarnation, at(heard_s)), at(20));
            assert_eq!(
                hearing.keeps(&service, &members, &view, at(20)),
                stays,
                "{incarnation} {heard_s} {woken_s}"
            );
        }
    }
}
