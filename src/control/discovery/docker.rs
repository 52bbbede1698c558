//! The source that reads the labels of containers. The settings limit what a label may claim, because an image can
//! bring labels of its own.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use evenkeel_cluster::part::follow;
use evenkeel_core::model::{HostPattern, PoolName, Weight};
use evenkeel_core::route::matches_pattern;
use evenkeel_core::settings::{Bool, ListOf, SectionReader, SettingType, Text, section, shorten};
use evenkeel_core::sys;
use evenkeel_driver::{EngineAddress, LabeledContainer, watch_labeled};
use tokio::sync::watch;

use super::handle::DiscoveryHandle;
use super::instance::{ListedInstance, Listing, OwnPeer, Place, Site, Source, to_name};
use super::reachable::AddressChooser;

const HOST: &str = "evenkeel.host";
const POOL: &str = "evenkeel.pool";
const PORT: &str = "evenkeel.port";
const WEIGHT: &str = "evenkeel.weight";
const HEALTH: &str = "evenkeel.health";
const NETWORK: &str = "evenkeel.network";
const SERVICE: &str = "evenkeel.service";
/// The labels by which Compose names the service of a container.
const COMPOSE_SERVICE: [&str; 2] = ["com.docker.compose.project", "com.docker.compose.service"];
/// The label that is `True` for a container of `compose run`, which has the other labels of its service too.
const COMPOSE_JOB: &str = "com.docker.compose.oneoff";

/// Maximum number of hosts of one container, and of hosts or pools in the settings.
const NAMES_MAX: usize = 64;
const HOSTS: Text<HostPattern> = Text::parsed("host names, in which * stands for any text: \"*.example.com\"");
const ADDRESS: Text<IpAddr> = Text::parsed("an IP address");

section! {
    /// The keys of a source that reads a Docker engine.
    #[derive(Clone, Debug, PartialEq)]
    pub struct DockerSource {
        /// The hosts that containers may claim with `evenkeel.host`.
        hosts: Vec<HostPattern> = ListOf(HOSTS, NAMES_MAX).default_empty(),
        /// The pools that containers may join with `evenkeel.pool`.
        pools: Vec<PoolName> = ListOf(PoolName::SETTING, NAMES_MAX).default_empty().refers_to(&["pool"]),
        /// Address of the engine. The source only reads, but whoever can use the engine has root access to its machine.
        engine: EngineAddress = EngineAddress::SETTING.default_value(EngineAddress::default()),
        /// The address at which all peers reach the published ports of the engine.
        address: Option<IpAddr> = ADDRESS.optional("that of the peer in its cluster"),
        /// Other peers reach the containers through this peer, encrypted, so the containers need no published port.
        through_peer: bool = Bool.default(false),
    }
}

/// The latest list of an engine, and the error that has followed it. The error must not replace the list: an engine
/// that shuts down reports the stops of its containers between failed requests.
#[derive(Clone, Debug, Default)]
struct EngineState {
    containers: Arc<Option<Vec<LabeledContainer>>>,
    error: Option<String>,
}

impl EngineState {
    fn record(&mut self, result: Result<Vec<LabeledContainer>, String>) {
        match result {
            Ok(containers) => {
                *self = Self {
                    containers: Arc::new(Some(containers)),
                    error: None,
                }
            }
            Err(error) => self.error = Some(error),
        }
    }

    /// Returns what to publish, in order. Before an error, that is the list only if it is not `published`.
    fn results_since(
        &self,
        published: &mut Arc<Option<Vec<LabeledContainer>>>,
    ) -> Vec<Result<&[LabeledContainer], String>> {
        let is_due = follow(published, &self.containers) || self.error.is_none();

        let mut results = Vec::new();
        if is_due && let Some(containers) = self.containers.as_deref() {
            results.push(Ok(containers));
        }
        if let Some(error) = &self.error {
            results.push(Err(error.clone()));
        }
        results
    }
}

/// The addresses at which a container may be reachable.
struct CandidateAddresses {
    /// The addresses, the best first.
    addresses: Vec<SocketAddr>,
    /// True if the other peers cannot reach these addresses.
    is_local: bool,
}

impl DockerSource {
    pub(super) fn check(&self, s: &mut SectionReader<'_>) {
        if self.hosts.is_empty() && self.pools.is_empty() {
            s.error(
                "hosts",
                "containers may claim nothing",
                "write hosts = [\"*.example.com\"], or `pools`",
            );
        }
    }

    /// Watches the engine, and publishes its labeled containers whenever they or their chosen addresses change.
    pub(super) async fn run(self, source: Source, handle: DiscoveryHandle) {
        let (sender, mut states) = watch::channel(EngineState::default());
        let mut published = Arc::clone(&states.borrow().containers);

        let publish_changes = async {
            let mut chooser = AddressChooser::new(handle.listed_addresses(&source));
            let mut own = handle.own.clone();
            loop {
                tokio::select! {
                    _ = states.changed() => {}
                    () = chooser.wait_for_change() => {}
                    () = handle.wait_for_other_machine_address(own.address) => {}
                }

                own.address = handle.machine_address();
                let state = states.borrow_and_update().clone();
                for result in state.results_since(&mut published) {
                    match result {
                        Ok(containers) => {
                            let listing = self.build_listing(&source, containers, &own, &mut chooser);
                            handle.publish(&source, Ok(listing));
                        }
                        Err(error) => handle.publish(&source, Err(error)),
                    }
                }
            }
        };

        let record = |result| sender.send_modify(|state| state.record(result));
        let watch_engine = watch_labeled(self.engine.clone(), &[HOST, POOL], record);
        tokio::select! {
            () = watch_engine => {}
            () = publish_changes => {}
        }
    }

    /// Returns the listing with the instances of these containers. `chooser` forgets all other containers.
    fn build_listing(
        &self,
        source: &Source,
        containers: &[LabeledContainer],
        own: &OwnPeer,
        chooser: &mut AddressChooser,
    ) -> Listing {
        let instances = containers
            .iter()
            .filter_map(|container| self.to_instance(container, own, chooser));
        let listing = Listing::new(source.clone(), instances.collect(), sys::wall_now_ms());
        chooser.forget_unused();
        listing
    }

    /// Returns the instance of a container; `None`: it is a job, or it does not run and claims nothing.
    fn to_instance(
        &self,
        container: &LabeledContainer,
        own: &OwnPeer,
        chooser: &mut AddressChooser,
    ) -> Option<ListedInstance> {
        let job_label = container.labels.get(COMPOSE_JOB);
        if job_label.is_some_and(|text| text.eq_ignore_ascii_case("true")) {
            return None;
        }

        // Containers of different engines may have the same name.
        let short_id = container.id.get(..6).unwrap_or(&container.id);
        let id = to_name(&format!("{}-{short_id}", container.name)).ok()?;

        let place = self.read_labels(container, own, |addresses| chooser.choose(&container.id, addresses));
        let claims_hosts = place.as_ref().is_ok_and(|place| place.site.is_some());
        (container.is_running || claims_hosts).then_some(ListedInstance { id, place })
    }

    /// Returns the pool, site and weight that the labels of a container ask for. The result has an address only if the
    /// container runs and is not unhealthy; `choose` picks it from the possible addresses.
    fn read_labels(
        &self,
        container: &LabeledContainer,
        own: &OwnPeer,
        choose: impl FnOnce(Vec<SocketAddr>) -> Option<SocketAddr>,
    ) -> Result<Place, String> {
        let place = self.read_place_without_address(container, own)?;
        if !container.is_running || container.is_healthy == Some(false) {
            return Ok(place);
        }

        let CandidateAddresses { addresses, is_local } = self.find_addresses(container, own)?;
        let address = choose(addresses).ok_or("it has neither an address nor a published port")?;
        let through_peer = self.through_peer;
        Ok(Place {
            address: Some(address.into()),
            is_local: is_local || through_peer,
            through_peer,
            ..place
        })
    }

    /// Reads and validates the labels for the pool, site and weight of a container.
    fn read_place_without_address(&self, container: &LabeledContainer, own: &OwnPeer) -> Result<Place, String> {
        let label = |name: &str| container.labels.get(name).map(|text| text.trim());
        let site = label(HOST).map(|hosts| self.read_site(hosts, container)).transpose()?;
        let pool = match (label(POOL), &site) {
            // A site without a pool label gets a pool that is named after its first host.
            (None, Some(site)) => to_name(&site.hosts[0])?,
            (name, _) => self.find_pool(name)?,
        };
        if let Some(site) = &site {
            // The catalog is built only to validate the health check.
            site.to_catalog(&site.hosts[0], &pool)
                .map_err(|error| format!("its label {HEALTH} is invalid: {error}"))?;
        }

        let weight = match label(WEIGHT) {
            Some(text) => text.parse().ok().and_then(Weight::new),
            None => Some(Weight::DEFAULT),
        };
        let weight = weight.ok_or_else(|| format!("its label {WEIGHT} is not a number from 1 to {}", Weight::MAX))?;
        Ok(Place {
            site,
            weight: weight.get(),
            ..Place::new(pool, None, own.region.clone())
        })
    }

    fn find_pool(&self, name: Option<&str>) -> Result<PoolName, String> {
        let pool = self.pools.iter().find(|pool| Some(pool.as_str()) == name);
        pool.cloned().ok_or_else(|| {
            let name = shorten(name.unwrap_or_default());
            format!("pool {name:?} is not in `pools` of [[discover]]")
        })
    }

    /// Parses a host in a label, and checks that containers may claim it.
    fn read_host(&self, text: &str) -> Result<String, String> {
        let host = match text.trim().parse::<HostPattern>() {
            Ok(host) if !text.contains('*') => host.to_string(),
            _ => return Err(format!("{:?} in its label {HOST} is no host name", shorten(text))),
        };

        let permits = |pattern: &HostPattern| matches_pattern(pattern.to_string().as_bytes(), host.as_bytes(), true);
        if !self.hosts.iter().any(permits) {
            return Err(format!("{host} is not in `hosts` of [[discover]]"));
        }
        Ok(host)
    }

    fn read_site(&self, label: &str, container: &LabeledContainer) -> Result<Site, String> {
        let hosts = label.splitn(NAMES_MAX, ',').map(|text| self.read_host(text));

        let label_of = |name: &str| container.labels.get(name).map(String::as_str);
        let compose_service = || {
            let project = label_of(COMPOSE_SERVICE[0])?;
            let service = label_of(COMPOSE_SERVICE[1])?;
            Some(format!("{project}/{service}"))
        };
        let service = label_of(SERVICE).map(str::to_owned).or_else(compose_service);

        Ok(Site {
            hosts: hosts.collect::<Result<_, _>>()?,
            service: to_name::<PoolName>(service.as_deref().unwrap_or(repository(&container.image)))?.to_string(),
            created_s: container.created_s,
            health_path: label_of(HEALTH).map(str::to_owned),
        })
    }

    /// Returns the possible addresses of a container: a port on its machine that all peers can reach, or else its
    /// addresses in the networks of the engine.
    fn find_addresses(&self, container: &LabeledContainer, own: &OwnPeer) -> Result<CandidateAddresses, String> {
        let port = find_port(container);
        let port = port.ok_or_else(|| format!("its port is unknown; set the label {PORT} to a number"))?;

        let external_ip = self.address.or(own.address);
        let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
        if container.has_host_network {
            let ip = if self.through_peer { self.address } else { external_ip };
            return Ok(CandidateAddresses {
                addresses: vec![SocketAddr::new(ip.unwrap_or(loopback), port)],
                is_local: false,
            });
        }

        let published = published_addresses(container, port, external_ip.unwrap_or(loopback));
        let mut local_addresses = network_addresses(container, port)?;

        // Without an external IP, a published port would be reached over loopback, which fails if this peer runs in a
        // container itself. With `through_peer`, other peers connect through this peer and need no published port.
        let prefers_published = external_ip.is_some() && !self.through_peer;
        if prefers_published
            && let Some(address) = published.iter().copied().find(|address| !own.is_local(address.ip()))
        {
            return Ok(CandidateAddresses {
                addresses: vec![address],
                is_local: false,
            });
        }

        local_addresses.extend(published.first().copied());
        let is_in_cluster = own.address.is_some();
        Ok(CandidateAddresses {
            addresses: local_addresses,
            is_local: is_in_cluster,
        })
    }
}

/// Returns the address of a container in the network that its label names, or else its addresses in all networks.
fn network_addresses(container: &LabeledContainer, port: u16) -> Result<Vec<SocketAddr>, String> {
    let with_port = |ip: &IpAddr| SocketAddr::new(*ip, port);
    let Some(name) = container.labels.get(NETWORK) else {
        return Ok(container.networks.values().map(with_port).collect());
    };

    match container.networks.get(name) {
        Some(ip) => Ok(vec![with_port(ip)]),
        None => Err(format!("it is not on the network in {NETWORK}")),
    }
}

/// Returns the addresses at which the engine publishes a port of a container. A binding to all addresses, such as
/// 0.0.0.0, stands for `machine_ip` if that is of the same family.
fn published_addresses(container: &LabeledContainer, port: u16, machine_ip: IpAddr) -> Vec<SocketAddr> {
    let mappings = container.ports.iter().filter(|mapping| mapping.inner == port);
    let mut addresses = Vec::new();
    for bound in mappings.filter_map(|mapping| mapping.published) {
        if !bound.ip().is_unspecified() {
            addresses.push(bound);
        } else if machine_ip.is_ipv4() == bound.is_ipv4() {
            addresses.push(SocketAddr::new(machine_ip, bound.port()));
        }
    }
    addresses
}

/// Returns the port in the label of a container, or else the only one that it exposes.
fn find_port(container: &LabeledContainer) -> Option<u16> {
    let exposed: BTreeSet<u16> = container.ports.iter().map(|port| port.inner).collect();
    match container.labels.get(PORT) {
        Some(text) => text.trim().parse().ok().filter(|port| *port != 0),
        // The only port of a shared network may be that of its owner.
        None if exposed.len() == 1 && container.network_owner.is_none() => exposed.first().copied(),
        None => None,
    }
}

/// Returns the name of an image without its tag and digest.
fn repository(image: &str) -> &str {
    let image = image.split('@').next().unwrap_or(image);
    image
        .rsplit_once(':')
        .filter(|(_, tag)| !tag.contains('/'))
        .map_or(image, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use evenkeel_driver::ContainerPort;

    use super::*;

    #[test]
    fn labels_give_a_place_or_a_reason() {
        let (hosts, pools) = (vec!["*.example.com".parse().unwrap()], vec!["web".parse().unwrap()]);
        let source = DockerSource {
            through_peer: false,
            hosts,
            pools,
            engine: EngineAddress::default(),
            address: None,
        };
        // The labels, the published address of port 80, the address of the peer, and the result.
        for (labels, published, own, expected) in [
            (
                "host=Wiki.example.com",
                "0.0.0.0:81",
                "10.0.0.1",
                "wiki.example.com 10.0.0.1:81",
            ),
            (
                "host=a.example.com,b.example.com",
                "10.0.0.9:81",
                "10.0.0.1",
                "a.example.com 10.0.0.9:81",
            ),
            ("pool=web", "", "10.0.0.1", "web 172.17.0.2:80 local"),
            ("pool=web", "127.0.0.1:81", "10.0.0.1", "web 172.17.0.2:80 local"),
            ("pool=web port=90", "0.0.0.0:81", "10.0.0.1", "web 172.17.0.2:90 local"),
            ("pool=web", "0.0.0.0:81", "", "web 172.17.0.2:80"),
            ("pool=db", "", "", "pool \"db\" is not in `pools` of [[discover]]"),
            (
                "host=a.example.com,example.org",
                "",
                "",
                "example.org is not in `hosts` of [[discover]]",
            ),
            (
                "host=*.example.com",
                "",
                "",
                "\"*.example.com\" in its label evenkeel.host is no host name",
            ),
            (
                "pool=web port=http",
                "",
                "",
                "its port is unknown; set the label evenkeel.port to a number",
            ),
            (
                "pool=web weight=0",
                "",
                "",
                "its label evenkeel.weight is not a number from 1 to 1000",
            ),
            (
                "pool=web network=back",
                "",
                "",
                "it is not on the network in evenkeel.network",
            ),
        ] {
            let pairs = labels.split(' ').filter_map(|label| label.split_once('='));
            let container = LabeledContainer {
                image: "wiki:2".to_owned(),
                labels: pairs
                    .map(|(name, text)| (format!("evenkeel.{name}"), text.to_owned()))
                    .collect(),
                is_running: true,
                networks: [("bridge".to_owned(), "172.17.0.2".parse().unwrap())].into(),
                ports: vec![ContainerPort {
                    inner: 80,
                    published: published.parse().ok(),
                }],
                ..LabeledContainer::default()
            };
            let own = OwnPeer {
                peer: "p1".parse().unwrap(),
                region: None,
                address: own.parse().ok(),
            };
            let describe = |of: Place| {
                format!(
                    "{} {}{}",
                    of.pool,
                    of.address.unwrap(),
                    if of.is_local { " local" } else { "" }
                )
            };
            let place = source.read_labels(&container, &own, |addresses| addresses.first().copied());
            assert_eq!(place.map_or_else(|error| error, describe), expected);
        }
    }

    #[test]
    fn an_error_does_not_hide_the_list_before_it() {
        let (mut state, mut published) = (EngineState::default(), Arc::default());
        let (stopping, error) = (vec![LabeledContainer::default()], "no socket".to_owned());
        assert_eq!(state.results_since(&mut published), []);
        state.record(Ok(stopping.clone()));
        state.record(Err(error.clone()));
        assert_eq!(
            state.results_since(&mut published),
            [Ok(&stopping[..]), Err(error.clone())]
        );
        assert_eq!(state.results_since(&mut published), [Err(error)]);
        state.record(Ok(stopping.clone()));
        assert_eq!(state.results_since(&mut published), [Ok(&stopping[..])]);
    }

    #[test]
    fn versions_of_an_image_are_one_service() {
        for image in [
            "a.example:5000/wiki",
            "a.example:5000/wiki:2",
            "a.example:5000/wiki:2@sha256:00",
        ] {
            assert_eq!(repository(image), "a.example:5000/wiki");
        }
    }
}
