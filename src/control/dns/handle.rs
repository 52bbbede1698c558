//! Access to the DNS server for the API: its counters, and the reasons for its answers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use arc_swap::ArcSwap;
use evenkeel_core::geo::GeoCell;
use evenkeel_core::model::{PoolName, RegionName};
use evenkeel_core::sys::Rng;

use super::counters::DnsCounters;
use super::directory::{AddressFamily, Directory, FoundName};
use super::name::{DnsName, WireName};
use super::region_choice::RegionOutcome;
use super::settings::NameSettings;

/// Handle to the DNS server of a peer.
#[derive(Clone, Debug)]
pub struct DnsHandle {
    /// Addresses on which the server answers queries.
    pub addresses: Arc<[SocketAddr]>,
    /// Counters of queries.
    pub counters: Arc<DnsCounters>,
    pub(super) directory: Arc<ArcSwap<Directory>>,
    pub(super) geo: GeoCell,
}

/// The explanation of a DNS answer.
#[derive(Debug)]
pub struct DnsExplanation {
    /// The state of nodes and peers on which the answer is based.
    pub directory: Arc<Directory>,
    /// Settings of the name that is looked up.
    pub settings: NameSettings,
    /// Region of the client.
    pub client_region: RegionName,
    /// The regions that were considered, with the results.
    pub regions: Vec<(RegionName, RegionOutcome)>,
    /// The addresses in the answer this time. Chance decides between addresses of the same region.
    pub addresses: Vec<IpAddr>,
}

impl DnsHandle {
    /// Returns the names for which the peer answers.
    pub fn names(&self) -> Vec<DnsName> {
        self.directory.load().names().cloned().collect()
    }

    /// Returns whether answers for a name contain the addresses of this pool.
    pub fn uses_pool(&self, pool: &PoolName) -> bool {
        self.directory.load().uses_pool(pool)
    }

    /// Explains which addresses a client gets for a name; `None` if the name is not listed. The client is the one in
    /// the client subnet of the query, or else the resolver.
    pub fn explain(
        &self,
        name: &DnsName,
        family: AddressFamily,
        client: IpAddr,
        rng: &mut Rng,
    ) -> Option<DnsExplanation> {
        let directory = self.directory.load_full();
        let wire_name = name.to_wire();
        let FoundName::Listed(listed) = directory.find(&WireName::read(&wire_name)?) else {
            return None;
        };

        let client_region = directory.client_region(client, |client| self.geo.locate(client));
        let mut regions: Vec<(RegionName, RegionOutcome)> = Vec::new();
        let chosen = directory.choose_addresses(listed, family, client_region, rng, |name, outcome| {
            // A region that is chosen for want of a better one was noted before.
            regions.retain(|(noted, _)| noted != name);
            let outcome = match outcome {
                RegionOutcome::NoAddress => directory.explain_missing_region(listed, family, name),
                outcome => outcome,
            };
            regions.push((name.clone(), outcome));
        });

        Some(DnsExplanation {
            settings: listed.settings.clone(),
            client_region: client_region.clone(),
            regions,
            addresses: chosen.addresses,
            directory: Arc::clone(&directory),
        })
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::super::peers::PeerAvailability;
    use super::super::peers::PeerAvailability::{Alive, Dead, Leaving, Silent};
    use super::super::samples::{ip, listed, peer, region, regions, settings, view};
    use super::*;

    /// Returns the result for the region `eu`, in which the client is. It has a peer with this status, and a node with
    /// this state (see [`view`]).
    fn result_for_eu(pool: Option<&str>, status: PeerAvailability, node: char) -> RegionOutcome {
        let mut peers = vec![peer("ams", "eu", "192.0.2.1"), peer("nyc", "us", "192.0.2.2")];
        peers[0].status = status;
        let nodes = [("a", "eu", "192.0.2.3:80", node), ("b", "us", "192.0.2.4:80", 'U')];
        let view = view(&nodes, regions(), Vec::new(), |_| ());
        let directory = Directory::new(&settings(vec![listed("edge.example", pool)]), view, peers, sys::now());
        let handle = DnsHandle {
            addresses: Arc::default(),
            counters: Arc::default(),
            directory: Arc::new(ArcSwap::from_pointee(directory)),
            geo: GeoCell::default(),
        };
        let name = "edge.example".parse().unwrap();
        let answer = handle
            .explain(&name, AddressFamily::V4, ip("203.0.113.7"), &mut Rng::from_seed(1))
            .unwrap();
        let (first, outcome) = &answer.regions[0];
        assert_eq!(*first, region("eu"), "the region of the client is considered first");
        *outcome
    }

    #[test]
    fn an_explanation_has_the_reason_why_a_region_is_skipped() {
        for (status, expected) in [
            (Alive, RegionOutcome::Chosen),
            (Silent, RegionOutcome::Lost),
            (Dead, RegionOutcome::Lost),
            (Leaving, RegionOutcome::LowerRank),
        ] {
            assert_eq!(result_for_eu(None, status, 'U'), expected, "{status:?}");
        }
        for (status, node, expected) in [
            (Alive, 'D', RegionOutcome::LowerRank),
            (Alive, 'x', RegionOutcome::LowerRank),
            (Silent, 'U', RegionOutcome::Lost),
            (Dead, 'h', RegionOutcome::Lost),
            (Dead, 'U', RegionOutcome::Chosen),
        ] {
            assert_eq!(result_for_eu(Some("web"), status, node), expected, "{status:?} {node}");
        }
        assert_eq!(result_for_eu(Some("other"), Alive, 'U'), RegionOutcome::NoAddress);
    }
}
