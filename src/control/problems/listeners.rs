//! Compares the listeners of all peers with each other, and with the sites of the catalog.

use std::collections::BTreeSet;
use std::net::IpAddr;

use evenkeel_cluster::state::State;
use evenkeel_core::model::{FinalAction, PeerId, PeerState, Route, ServingSetup};
use evenkeel_core::sys;

use super::names::join_names;
use super::problem::{Problem, ProblemCode, Severity};

/// The listeners and folders of the running peers, by their summaries.
#[derive(Debug, Default)]
pub struct PeerSetups<'s> {
    /// The peers with listeners, except for transient ones.
    pub(super) known: Vec<(&'s PeerId, &'s ServingSetup)>,
    /// The last setups of the peers that have stopped.
    stopped: Vec<&'s ServingSetup>,
    /// True if further peers may have listeners.
    pub(super) is_partial: bool,
}

impl<'s> PeerSetups<'s> {
    /// Collects the setups of this peer and of the others.
    pub fn from_state(state: &'s State) -> Self {
        // Without a leader, this peer may not have met the others.
        let mut setups = Self {
            known: Vec::new(),
            stopped: Vec::new(),
            is_partial: state.leader().is_none(),
        };

        let mut peers = vec![(&state.members.own().id, &state.report.summary)];
        for row in state.peers.iter() {
            if row.state != PeerState::Dead {
                peers.push((&row.id, &row.summary));
            } else {
                setups.is_partial |= row.restarting;
                setups
                    .stopped
                    .extend(row.summary.iter().flat_map(|summary| &summary.setup));
            }
        }

        for (peer, summary) in peers {
            match summary.as_ref().and_then(|summary| summary.setup.as_ref()) {
                Some(setup) if setup.listeners.is_empty() => {}
                Some(setup) => setups.known.push((peer, setup)),
                None => setups.is_partial = true,
            }
        }
        setups
    }

    /// Describes the sites for which no peer has a listener.
    pub fn sites_without_listener(&self, routes: &[Route]) -> Option<Problem> {
        if self.is_partial || self.known.iter().any(|(_, setup)| setup.has_https()) {
            return None;
        }

        let has_http = self.known.iter().any(|(_, setup)| setup.has_http());
        let affected = routes
            .iter()
            .filter(|route| route.enabled && (!has_http || route.is_redirect_to_https()));
        let sites: BTreeSet<&str> = affected
            .filter_map(|route| Some(route.site.as_ref()?.as_str()))
            .collect();
        if sites.is_empty() {
            return None;
        }

        let (message, advice) = if has_http {
            (
                "Sites redirect to HTTPS, but no running peer has a listener with TLS.",
                "Add a [[listener]] with `tls = {}`, or set `https = false` in the sites.",
            )
        } else {
            (
                "No running peer has an HTTP listener.",
                "Start a peer that has one, or add a [[listener]] to the settings of a peer.",
            )
        };
        Some(Problem {
            unserved: sites.into_iter().map(str::to_owned).collect(),
            ..Problem::new(ProblemCode::ListenerMissing, message, advice)
        })
    }

    /// Returns a warning for each listener or folder that these routes need and peers lack.
    pub fn warn_of_missing_parts(&self, routes: &[Route]) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.sites_without_listener(routes).map(|problem| problem.summary()));

        let mut seen = BTreeSet::new();
        for route in routes.iter().filter(|route| route.enabled) {
            let Some(FinalAction::Files(files)) = &route.then.end else {
                continue;
            };
            let folder = files.folder.as_str();
            let listeners = &route.when.listeners;
            let lacking = self.peers_where(|setup| {
                let has_listener =
                    listeners.is_empty() || listeners.iter().any(|name| setup.has_listener(name.as_str()));
                has_listener && setup.has_http() && setup.folders.iter().all(|name| name != folder)
            });

            if !lacking.is_empty() && seen.insert(folder) {
                warnings.push(format!(
                    "route \"{}\": requests get 404 at {}; add a [[files]] with the name \"{folder}\" to the settings \
                     there",
                    route.name,
                    join_names(&lacking, lacking.len())
                ));
            }
        }
        warnings
    }

    /// Describes the listeners that only some of the serving peers have.
    pub fn differences(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut seen = Vec::new();
        for address in self.known.iter().flat_map(|(_, setup)| &setup.addresses) {
            if !seen.contains(address) {
                seen.push(*address);
                problems.extend(self.missing_ports(*address));
            }
        }

        let listeners = self.known.iter().flat_map(|(_, setup)| &setup.listeners);
        let names: BTreeSet<&str> = listeners.map(|listener| listener.name.as_str()).collect();
        for name in names {
            let lacking = self.peers_where(|setup| !setup.has_listener(name));
            if !lacking.is_empty() {
                let message = format!(
                    "Only some peers have listener {name}: it is missing at {}.",
                    join_names(&lacking, lacking.len())
                );
                let advice = "If its clients can arrive there, add it to the settings there.";
                problems.push(Problem {
                    of: lacking,
                    ..Problem::new(ProblemCode::ListenersDiffer, message, advice).named(name)
                });
            }
        }
        problems
    }

    /// Describes the ports of a floating address that are closed at some of the peers that may hold it.
    fn missing_ports(&self, address: IpAddr) -> Vec<Problem> {
        let setups = self
            .known
            .iter()
            .map(|(_, setup)| *setup)
            .chain(self.stopped.iter().copied());
        let candidates = setups.filter(|setup| setup.addresses.contains(&address));
        let running = self.peers_where(|setup| setup.addresses.contains(&address));
        let mut seen = Vec::new();
        let mut problems = Vec::new();

        for listener in candidates.flat_map(|setup| &setup.listeners) {
            let port = listener.address.port();
            if !sys::receives_at(listener.address.ip(), address) || seen.contains(&port) {
                continue;
            }
            seen.push(port);

            let lacking =
                self.peers_where(|setup| setup.addresses.contains(&address) && !listens_at(setup, address, port));
            if lacking.is_empty() {
                continue;
            }
            let message = format!(
                "Clients of listener {} fail whenever the floating address {address} is at {}: nothing listens on \
                 port {port} there.",
                listener.name,
                join_names(&lacking, lacking.len())
            );
            let mut problem = Problem::new(
                ProblemCode::StandbyWithoutListener,
                message,
                "Add the listener to the settings there.",
            );
            if lacking == running {
                problem.severity = Severity::Critical;
                problem.unserved.push(format!("listener {}", listener.name));
            }
            problems.push(Problem {
                of: lacking,
                ..problem.named(format!("{address} port {port}"))
            });
        }
        problems
    }

    fn peers_where(&self, matches: impl Fn(&ServingSetup) -> bool) -> Vec<String> {
        let matching = self.known.iter().filter(|(_, setup)| matches(setup));
        let mut peers: Vec<String> = matching.map(|(peer, _)| peer.to_string()).collect();
        peers.sort();
        peers
    }
}

fn listens_at(setup: &ServingSetup, address: IpAddr, port: u16) -> bool {
    let mut bound = setup.listeners.iter().map(|listener| listener.address);
    bound.any(|bound| bound.port() == port && sys::receives_at(bound.ip(), address))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_port_that_the_standby_lacks_becomes_an_outage_when_the_holder_stops() {
        let listener =
            |name: &str, address: &str| json!({ "name": name, "address": address, "http": false, "https": false });
        let setup = |listeners| -> ServingSetup {
            serde_json::from_value(json!({ "listeners": listeners, "addresses": ["192.0.2.9"] })).unwrap()
        };
        let holder = setup(vec![listener("mail", "0.0.0.0:25"), listener("db", "0.0.0.0:5432")]);
        let standby = setup(vec![listener("mail", "192.0.2.9:25")]);
        let ids: [PeerId; 2] = ["lb-1", "lb-2"].map(|id| id.parse().unwrap());

        let mut setups = PeerSetups {
            known: vec![(&ids[0], &holder), (&ids[1], &standby)],
            ..PeerSetups::default()
        };
        let severities: Vec<_> = setups.differences().iter().map(|problem| problem.severity).collect();
        assert_eq!(severities, [Severity::Warning, Severity::Notice]);

        setups.known.remove(0);
        setups.stopped.push(&holder);
        let problems = setups.differences();
        assert_eq!(problems[0].severity, Severity::Critical);
        assert_eq!(problems[0].unserved, ["listener db"]);
    }
}
