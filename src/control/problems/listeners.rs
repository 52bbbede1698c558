//! Compares the listeners of all peers with each other, and with the sites of the catalog.

use std::collections::BTreeSet;
use std::net::IpAddr;

use evenkeel_cluster::catalog::{Etag, JsonObject};
use evenkeel_cluster::state::State;
use evenkeel_core::model::{Catalog, FinalAction, Member, PeerId, Route, ServingSetup, SharedItem, SharedKind};
use evenkeel_core::sys;

use super::names::join_names;
use super::peers::is_running;
use super::problem::{Problem, ProblemCode, Severity};

/// The listeners and folders of the running peers, by their summaries.
#[derive(Debug, Default)]
pub struct PeerSetups<'s> {
    /// The peers with listeners, except for transient ones.
    pub(super) known: Vec<(&'s PeerId, &'s ServingSetup)>,
    /// The last setups of the peers that have stopped or are shutting down.
    stopped: Vec<&'s ServingSetup>,
    /// True if further peers may have listeners.
    pub(super) is_partial: bool,
    members: Vec<&'s Member>,
    /// The shared settings in the catalog of this peer.
    shared: &'s [SharedItem],
    /// The result of [`shared_version`] for that catalog.
    shared_version: Option<String>,
}

/// Returns a hash of the shared listeners and addresses in a catalog; `None` if it has none.
pub fn shared_version(desired: &JsonObject) -> Option<String> {
    let shared = desired.get("shared")?;
    let mut lists = JsonObject::new();
    for kind in [SharedKind::Listener, SharedKind::Address] {
        if let Some(list) = shared.get(kind.section()) {
            lists.insert(kind.section().to_owned(), list.clone());
        }
    }
    (!lists.is_empty()).then(|| Etag::of(&lists).to_string())
}

impl<'s> PeerSetups<'s> {
    /// Collects the setups of this peer and of the others.
    pub fn from_state(state: &'s State) -> Self {
        // Without a leader, this peer may not have met the others.
        let mut setups = Self {
            known: Vec::new(),
            stopped: Vec::new(),
            is_partial: state.leader().is_none(),
            members: state.members.iter().collect(),
            shared: state.applied.catalog.shared(),
            shared_version: shared_version(state.applied.desired()),
        };

        let mut peers = vec![(&state.members.own().id, &state.report.summary)];
        for row in state.peers.iter() {
            if is_running(row) {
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

    /// Returns true while the peers take a change of shared settings. They report their new listeners one by one.
    fn is_changing(&self) -> bool {
        self.known
            .iter()
            .any(|(_, setup)| setup.shared_version != self.shared_version)
    }

    /// Describes the sites for which no peer has a listener.
    pub fn sites_without_listener(&self, routes: &[Route]) -> Option<Problem> {
        if self.is_partial || self.is_changing() || self.known.iter().any(|(_, setup)| setup.has_https()) {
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
                "Add a [[shared.listener]] or [[listener]] with `tls = {}`, or set `https = false` in the sites.",
            )
        } else {
            (
                "No running peer has an HTTP listener.",
                "Start a peer that has one, or add a [[listener]] to the settings of a peer. A peer with a listener \
                 of its own can also take a [[shared.listener]].",
            )
        };
        Some(Problem {
            unserved: sites.into_iter().map(str::to_owned).collect(),
            ..Problem::new(ProblemCode::ListenerMissing, message, advice)
        })
    }

    /// Returns a warning for each listener or folder that the routes of the `next` catalog need and peers lack.
    pub fn warn_of_missing_parts(&self, next: &Catalog) -> Vec<String> {
        let routes = next.routes();
        let may_bring_listener = next.shared().iter().any(|item| {
            let is_http = item.text("protocol").is_none_or(|protocol| protocol == "http");
            item.kind == SharedKind::Listener && is_http && !self.shared.contains(item)
        });

        let mut warnings = Vec::new();
        if !may_bring_listener && let Some(problem) = self.sites_without_listener(routes) {
            warnings.push(problem.summary());
        }

        let mut seen = BTreeSet::new();
        for route in routes.iter().filter(|route| route.enabled) {
            let Some(FinalAction::Files(files)) = &route.then.end else {
                continue;
            };
            let folder = files.folder.as_str();
            let listeners = &route.when.listeners;
            let mut lacking = self.peers_where(|setup| {
                let has_listener =
                    listeners.is_empty() || listeners.iter().any(|name| setup.has_listener(name.as_str()));
                has_listener && setup.has_http() && setup.folders.iter().all(|name| name != folder)
            });

            // The peers say themselves whether they can use a shared folder.
            if let Some(item) = find_item(next.shared(), SharedKind::Files, folder) {
                for member in self.members.iter().filter(|member| item.is_for(member)) {
                    lacking.retain(|peer| peer != member.id.as_str());
                }
            }

            if !lacking.is_empty() && seen.insert(folder) {
                warnings.push(format!(
                    "route \"{}\": requests get 404 at {}; add a [[files]] with the name \"{folder}\" to the settings \
                     there, or a [[shared.files]] to the catalog",
                    route.name,
                    join_names(&lacking, lacking.len())
                ));
            }
        }
        warnings
    }

    /// Describes the listeners that only some of the serving peers have.
    pub fn differences(&self) -> Vec<Problem> {
        if self.is_changing() {
            return Vec::new();
        }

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
            // A peer that lacks a shared listener is left out on purpose, or reports the reason itself.
            if find_item(self.shared, SharedKind::Listener, name).is_some_and(|item| item.text("listen").is_some()) {
                continue;
            }

            let lacking = self.peers_where(|setup| !setup.has_listener(name));
            if !lacking.is_empty() {
                let message = format!(
                    "Only some peers have listener {name}: it is missing at {}.",
                    join_names(&lacking, lacking.len())
                );
                let advice = "If its clients can arrive there, add it to the settings there, or make it a \
                    [[shared.listener]] of the catalog.";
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
        // A stopped peer still names the shared listeners that have been removed since.
        let candidates =
            setups.filter(|setup| setup.addresses.contains(&address) && setup.shared_version == self.shared_version);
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
                "Add the listener to the settings there, or make it a [[shared.listener]] of the catalog. If it is \
                 shared already, see `evenkeel settings` there.",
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

fn find_item<'i>(items: &'i [SharedItem], kind: SharedKind, name: &str) -> Option<&'i SharedItem> {
    items.iter().find(|item| item.kind == kind && item.name == name)
}

fn listens_at(setup: &ServingSetup, address: IpAddr, port: u16) -> bool {
    let mut bound = setup.listeners.iter().map(|listener| listener.address);
    bound.any(|bound| bound.port() == port && sys::receives_at(bound.ip(), address))
}

#[cfg(test)]
mod tests {
    use evenkeel_cluster::catalog::schema::{UnknownKeys, read_catalog};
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

    fn web_setup(address: &str, shared_version: Option<&str>) -> ServingSetup {
        let listener = json!({ "name": "web", "address": address, "http": true, "https": false });
        let setup = json!({ "listeners": [listener], "addresses": ["192.0.2.9"], "shared_version": shared_version });
        serde_json::from_value(setup).unwrap()
    }

    #[test]
    fn neither_ipv6_at_one_peer_nor_a_shared_change_in_progress_is_a_difference() {
        let ids: [PeerId; 2] = ["lb-1", "lb-2"].map(|id| id.parse().unwrap());
        let own = web_setup("0.0.0.0:80", None);
        let stopped = web_setup("0.0.0.0:82", Some("earlier"));

        for (address, version, count) in [
            ("[::]:80", None, 0),
            ("[::]:81", Some("later"), 0),
            ("[::]:81", None, 2),
        ] {
            let other = web_setup(address, version);
            let setups = PeerSetups {
                known: vec![(&ids[0], &own), (&ids[1], &other)],
                stopped: vec![&stopped],
                ..PeerSetups::default()
            };
            assert_eq!(setups.differences().len(), count, "{address} {version:?}");
        }
    }

    #[test]
    fn a_shared_folder_is_missing_only_at_peers_that_it_is_not_for() {
        let member = Member {
            id: "lb-1".parse().unwrap(),
            region: "eu".parse().unwrap(),
        };
        let setup = web_setup("0.0.0.0:80", None);
        let setups = PeerSetups {
            known: vec![(&member.id, &setup)],
            members: vec![&member],
            ..PeerSetups::default()
        };

        for (region, count) in [("eu", 0), ("us", 1)] {
            let desired = json!({
                "route": [{ "name": "docs", "then": { "files": { "folder": "docs" } } }],
                "shared": { "files": [{ "name": "docs", "root": "/var/www", "regions": [region] }] },
            });
            let next = read_catalog(desired.as_object().unwrap(), UnknownKeys::Refused).unwrap();
            assert_eq!(setups.warn_of_missing_parts(&next.catalog).len(), count, "{region}");
        }
    }
}
