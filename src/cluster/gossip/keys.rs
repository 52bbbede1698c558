//! The keys under which a peer publishes its state. All of them are ASCII: any other key ends the task of chitchat 0.11
//! at every reader.

use evenkeel_core::model::bounds::{GOSSIP_KEYS_PER_PEER_MAX, HEARD_PAGES_MAX};

/// Region of the peer.
pub(super) const REGION: &str = "region";
/// Address on which its API listens, for display.
pub(super) const API: &str = "api";
/// Name and version of its software, for display.
pub(super) const SOFTWARE: &str = "software";
/// The description of the peer, with named fields. New facts about a peer go there, because keys are scarce.
pub(super) const ABOUT: &str = "about";
/// The unchanging part of [`ABOUT`], as words. Peers of 0.3 learn only from this key that a peer is transient.
pub(super) const LEVEL: &str = "logins";
/// Id of the cluster to which the peer belongs. It is missing until the peer knows it.
pub(super) const CLUSTER: &str = "cluster";
/// Present while the peer shuts down.
pub(super) const LEAVING: &str = "leaving";
/// Present while the peer restarts, or is about to.
pub(super) const RESTARTING: &str = "restarting";
/// The part of the peer in elections.
pub(super) const ELECTION: &str = "election";
/// Counter that increases while the health checks of the peer run on schedule, so that its observations are current.
pub(super) const SWEEP: &str = "sweep";
/// Load at the busiest nodes.
pub(super) const LOAD: &str = "load";
/// Rates of the requests that the peer receives, by the region that is their first choice.
pub(super) const DEMAND: &str = "demand";
/// The catalog revision that the peer serves.
pub(super) const CATALOG: &str = "catalog";
/// Nodes whose container has another address than the node.
pub(super) const STALE: &str = "stale";
/// Nodes whose container is at the address of the node, according to a driver of the peer.
pub(super) const LOCATED: &str = "located";
/// Nodes that no driver can locate now, but whose container has not restarted since a driver located it.
pub(super) const UNCHANGED: &str = "unchanged";
/// Addresses at which clients reach the peer, for DNS answers.
pub(super) const PUBLIC: &str = "public";
/// The listeners of the peer, and its problems.
pub(super) const SUMMARY: &str = "summary";
/// Prefix for the number of a page of observations.
const PAGE: &str = "page.";
/// Prefix for the number of a page of speed test results.
const SPEED: &str = "speed.";
/// Number of pages of speed test results.
pub(super) const SPEED_PAGES: u8 = 64;
/// Prefix for the number of a page of exact measurements.
const FIGURES: &str = "figures.";
/// Number of pages of exact measurements. Nodes that find no room have only rounded values.
pub(super) const FIGURE_PAGES: u8 = 32;
/// Prefix for the number of a page of exact connection counts.
const CONNECTIONS: &str = "connections.";
/// Number of pages of exact connection counts.
pub(super) const CONNECTION_PAGES: u8 = 12;
/// Number of keys without pages.
const SINGLE_KEYS: usize = 18;

const _: () = assert!(
    HEARD_PAGES_MAX + SPEED_PAGES as usize + FIGURE_PAGES as usize + CONNECTION_PAGES as usize + SINGLE_KEYS
        <= GOSSIP_KEYS_PER_PEER_MAX,
    "other peers read all keys"
);

/// Returns the key of a page of observations.
pub(super) fn observation_page_key(page: u16) -> String {
    format!("{PAGE}{page}")
}

/// Returns the page of observations that a key belongs to.
pub(super) fn parse_observation_page_key(key: &str) -> Option<u16> {
    key.strip_prefix(PAGE)?.parse().ok()
}

/// Returns the key of a page of speed test results.
pub(super) fn speed_key(page: u8) -> String {
    format!("{SPEED}{page}")
}

/// Returns the page of speed test results that a key belongs to.
pub(super) fn parse_speed_key(key: &str) -> Option<u8> {
    key.strip_prefix(SPEED)?.parse().ok().filter(|page| *page < SPEED_PAGES)
}

/// Returns the key of a page of exact measurements.
pub(super) fn figures_key(page: u8) -> String {
    format!("{FIGURES}{page}")
}

/// Returns the page of exact measurements that a key belongs to.
pub(super) fn parse_figures_key(key: &str) -> Option<u8> {
    key.strip_prefix(FIGURES)?
        .parse()
        .ok()
        .filter(|page| *page < FIGURE_PAGES)
}

/// Returns the key of a page of exact connection counts.
pub(super) fn connections_key(page: u8) -> String {
    format!("{CONNECTIONS}{page}")
}

/// Returns the page of exact connection counts that a key belongs to.
pub(super) fn parse_connections_key(key: &str) -> Option<u8> {
    key.strip_prefix(CONNECTIONS)?
        .parse()
        .ok()
        .filter(|page| *page < CONNECTION_PAGES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_containers_are_ascii() {
        assert!(
            [LOCATED, UNCHANGED]
                .iter()
                .all(|key| key.is_ascii() && !key.is_empty() && parse_observation_page_key(key).is_none())
        );
    }

    #[test]
    fn keys_are_ascii_and_page_keys_can_be_parsed() {
        let all = [
            REGION,
            API,
            ABOUT,
            LEVEL,
            SOFTWARE,
            CLUSTER,
            LEAVING,
            RESTARTING,
            ELECTION,
            SWEEP,
            LOAD,
            DEMAND,
            CATALOG,
            STALE,
            PUBLIC,
            SUMMARY,
            PAGE,
            SPEED,
            FIGURES,
            CONNECTIONS,
        ];
        for key in all {
            assert!(key.is_ascii() && !key.is_empty());
            assert_eq!((parse_observation_page_key(key), parse_speed_key(key)), (None, None));
            assert_eq!((parse_figures_key(key), parse_connections_key(key)), (None, None));
        }
        assert_eq!(parse_observation_page_key(&observation_page_key(1_023)), Some(1_023));
        assert_eq!(parse_observation_page_key("page.x"), None);
        assert_eq!(
            (parse_speed_key(&speed_key(63)), parse_speed_key("speed.64")),
            (Some(63), None)
        );
        assert_eq!(
            (parse_figures_key(&figures_key(31)), parse_figures_key("figures.32")),
            (Some(31), None)
        );
        assert_eq!(parse_connections_key(&connections_key(11)), Some(11));
        assert_eq!(parse_connections_key("connections.12"), None);
    }
}
