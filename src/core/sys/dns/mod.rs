//! Name resolution: first the hosts file, then DNS with its TTL, then `getaddrinfo` for other sources of the system,
//! which have no TTL.
//!
//! The hosts file and `resolv.conf` are read again when they change, so that a peer needs no restart.

mod name_servers;
mod records;
mod service;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use hickory_resolver::Hosts;
use hickory_resolver::config::{NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::op::Query;
use hickory_resolver::proto::rr::{Name, RecordType};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{timeout, timeout_at};

use self::name_servers::NameServers;
use super::{now, spawn_blocking};
use crate::model::bounds::ADDRESSES_PER_NODE_MAX;
pub use name_servers::list_name_servers;
pub use service::ServiceInstance;

/// Maximum time to resolve a name, over all sources.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time for DNS, before `getaddrinfo` is called.
const DNS_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum and maximum of a TTL. A TTL of 0 would cause continuous queries, and one of a week would hide that a node
/// has moved.
const VALID_MIN: Duration = Duration::from_secs(1);
const VALID_MAX: Duration = Duration::from_secs(3_600);
/// Validity of addresses without a TTL.
const VALID_WITHOUT_TTL: Duration = Duration::from_secs(30);
/// Interval between checks whether the hosts file or `resolv.conf` has changed.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum size of the hosts file and of `resolv.conf`, in bytes. Larger files count as empty.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum concurrent calls of `getaddrinfo`. Each one blocks a thread and cannot be canceled.
const SYSTEM_CALLS_MAX: usize = 8;

/// The resolver of this machine. It is cheap to clone, and must be used by one runtime only.
#[derive(Clone)]
pub struct NameResolver(Arc<ResolverInner>);

struct ResolverInner {
    files: Mutex<ResolverFiles>,
    system_calls: Arc<Semaphore>,
}

/// The addresses of a name, or the instances of a service.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ResolvedName {
    /// Sorted addresses of a host name, from 1 to [`ADDRESSES_PER_NODE_MAX`]; empty for a service.
    pub addresses: Vec<IpAddr>,
    /// Sorted instances of a service, from 1 to [`ADDRESSES_PER_NODE_MAX`]; empty for a host name.
    pub instances: Vec<ServiceInstance>,
    /// Number of addresses or instances above the limit, which are left out.
    pub left_out: usize,
    /// Time until the name must be resolved again, from 1 s to 1 h.
    pub valid_for: Duration,
    /// Hosts of which name servers returned the addresses of one family, and an error for the other one. The last known
    /// addresses of that family remain valid.
    pub partial_hosts: Vec<Arc<str>>,
}

/// The reason why a name cannot be resolved.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum NameError {
    /// No source has an address for the name.
    #[error("no address was found for {name} ({reason})")]
    NoAddress {
        /// The name that has no address.
        name: String,
        /// The last error of the system.
        reason: String,
    },
    /// No source responded in time.
    #[error("no DNS response for {name} within {} s; check the name servers of this machine", TOTAL_TIMEOUT.as_secs())]
    TimedOut {
        /// The name that was not resolved in time.
        name: String,
    },
}

impl NameResolver {
    /// Creates a resolver with the hosts file and the `resolv.conf` of this machine. They are read when the first name
    /// is resolved.
    pub fn from_system_files() -> Self {
        Self::with_files("/etc/hosts".into(), "/etc/resolv.conf".into())
    }

    /// Creates a resolver that sends its queries to these name servers, and reads no files.
    pub fn with_name_servers(addresses: &[SocketAddr]) -> Self {
        let server = |address: &SocketAddr| {
            let mut server = NameServerConfig::udp_and_tcp(address.ip());
            for connection in &mut server.connections {
                connection.port = address.port();
            }
            server
        };
        let config = ResolverConfig::from_name_servers(addresses.iter().map(server).collect());
        Self::new(
            PathBuf::new(),
            PathBuf::new(),
            NameServers::new(config, &ResolverOpts::default()),
        )
    }

    fn with_files(hosts: PathBuf, resolv_conf: PathBuf) -> Self {
        Self::new(hosts, resolv_conf, None)
    }

    fn new(hosts: PathBuf, resolv_conf: PathBuf, dns: Option<NameServers>) -> Self {
        let files = ResolverFiles {
            checked_at: None,
            hosts: ResolverFile::new(hosts),
            entries: Arc::default(),
            resolv_conf: ResolverFile::new(resolv_conf),
            dns,
        };
        Self(Arc::new(ResolverInner {
            files: Mutex::new(files),
            system_calls: Arc::new(Semaphore::const_new(SYSTEM_CALLS_MAX)),
        }))
    }

    /// Resolves a name. Takes 5 s at most.
    pub async fn resolve(&self, name: &str) -> Result<ResolvedName, NameError> {
        timeout(TOTAL_TIMEOUT, self.try_sources(name))
            .await
            .unwrap_or_else(|_| Err(NameError::TimedOut { name: name.to_owned() }))
    }

    /// Resolves `name` without the answers that this process has cached, for callers that wait for the end of a TTL by
    /// themselves.
    pub async fn resolve_uncached(&self, name: &str) -> Result<ResolvedName, NameError> {
        self.clear_cache().await;
        self.resolve(name).await
    }

    /// Forgets the answers of name servers.
    pub async fn clear_cache(&self) {
        let (_, dns) = self.0.files.lock().await.refresh(now()).await;
        if let Some(dns) = dns {
            dns.clear_cache();
        }
    }

    /// Resolves a name with the first source that knows it: static addresses such as the hosts file, then DNS, then the
    /// resolver of the system.
    async fn try_sources(&self, name: &str) -> Result<ResolvedName, NameError> {
        let (hosts, dns) = self.0.files.lock().await.refresh(now()).await;
        let answer = if let Some(addresses) = static_addresses(&hosts, name) {
            HostAddresses::without_ttl(addresses)
        } else if let Some(answer) = query_dns(dns, name).await {
            answer
        } else {
            HostAddresses::without_ttl(self.query_system(name).await?)
        };
        let HostAddresses {
            addresses,
            valid_for,
            is_partial,
        } = answer;

        // A set sorts the addresses, so that results can be compared, and removes duplicates.
        let addresses: BTreeSet<IpAddr> = addresses.into_iter().collect();
        let left_out = addresses.len().saturating_sub(ADDRESSES_PER_NODE_MAX);
        let addresses = addresses.into_iter().take(ADDRESSES_PER_NODE_MAX).collect();
        Ok(ResolvedName {
            addresses,
            left_out,
            valid_for: valid_for.clamp(VALID_MIN, VALID_MAX),
            partial_hosts: if is_partial { vec![name.into()] } else { Vec::new() },
            ..ResolvedName::default()
        })
    }

    /// Resolves a name with `getaddrinfo`. The call cannot be canceled, so it keeps its permit even if the caller is
    /// gone.
    async fn query_system(&self, name: &str) -> Result<Vec<IpAddr>, NameError> {
        let no_address = |reason: String| NameError::NoAddress {
            name: name.to_owned(),
            reason,
        };

        let permit = Arc::clone(&self.0.system_calls).acquire_owned().await;
        let permit = permit.map_err(|closed| no_address(closed.to_string()))?;
        let host = (name.to_owned(), 0);
        let call = tokio::spawn(async move {
            let _permit = permit;
            #[expect(
                clippy::disallowed_methods,
                reason = "the one place that falls back to names without a TTL"
            )]
            let addresses = tokio::net::lookup_host(host).await;
            addresses.map(|addresses| addresses.map(|address: SocketAddr| address.ip()).collect::<Vec<_>>())
        });

        let addresses = call.await.map_err(|error| no_address(error.to_string()))?;
        let addresses = addresses.map_err(|error| no_address(error.to_string()))?;
        if addresses.is_empty() {
            Err(no_address("the response is empty".to_owned()))
        } else {
            Ok(addresses)
        }
    }
}

/// Returns the addresses of a name in the hosts file. `localhost` always has the loopback addresses, unless the hosts
/// file has others (RFC 6761 section 6.3).
fn static_addresses(hosts: &Hosts, name: &str) -> Option<Vec<IpAddr>> {
    let parsed = Name::from_utf8(name).ok()?;
    let mut addresses = Vec::new();
    for family in [RecordType::A, RecordType::AAAA] {
        if let Some(lookup) = hosts.lookup_static_host(&Query::query(parsed.clone(), family)) {
            addresses.extend(lookup.answers().iter().filter_map(|record| record.data.ip_addr()));
        }
    }
    if !addresses.is_empty() {
        return Some(addresses);
    }

    let plain = name.strip_suffix('.').unwrap_or(name);
    let is_localhost = plain == "localhost" || plain.ends_with(".localhost");
    is_localhost.then(|| vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()])
}

/// The addresses of a host by one of the sources.
struct HostAddresses {
    addresses: Vec<IpAddr>,
    /// Rest of the TTL of the addresses.
    valid_for: Duration,
    /// True if name servers returned an error for the other address family.
    is_partial: bool,
}

impl HostAddresses {
    fn without_ttl(addresses: Vec<IpAddr>) -> Self {
        Self {
            addresses,
            valid_for: VALID_WITHOUT_TTL,
            is_partial: false,
        }
    }
}

/// Resolves a name with DNS. Returns `None` if no name server has an address for it.
///
/// The families are queried separately. The resolver could query both at once, but would not say whether the name has
/// no address of a family, or a name server has failed.
async fn query_dns(dns: Option<NameServers>, name: &str) -> Option<HostAddresses> {
    let dns = dns?;
    let until = now() + DNS_TIMEOUT;
    for name in dns.complete_names(name) {
        let (ipv4, ipv6) = tokio::join!(
            query_family(&dns, &name, RecordType::A, until),
            query_family(&dns, &name, RecordType::AAAA, until),
        );

        let is_partial = ipv4.is_err() || ipv6.is_err();
        let lookups: Vec<Lookup> = [ipv4, ipv6].into_iter().filter_map(Result::ok).flatten().collect();
        let records = lookups.iter().flat_map(Lookup::answers);
        let addresses: Vec<IpAddr> = records.filter_map(|record| record.data.ip_addr()).collect();
        let valid_until = lookups.iter().map(Lookup::valid_until).min();
        if !addresses.is_empty()
            && let Some(valid_until) = valid_until
        {
            let valid_for = valid_until.saturating_duration_since(now());
            return Some(HostAddresses {
                addresses,
                valid_for,
                is_partial,
            });
        }
    }
    None
}

/// Queries the addresses of one family. Returns `Ok(None)` if the name has none, and an error if name servers fail.
async fn query_family(
    dns: &NameServers,
    name: &Name,
    family: RecordType,
    until: Instant,
) -> Result<Option<Lookup>, NetError> {
    let lookup = dns.query(|resolver| {
        let name = name.clone();
        async move { resolver.lookup(name, family).await }
    });
    match timeout_at(until.into(), lookup).await {
        Ok(Err(error)) if error.is_no_records_found() => Ok(None),
        Ok(lookup) => lookup.map(Some),
        Err(_) => Err(NetError::Timeout),
    }
}

/// The hosts file and `resolv.conf`, with their parsed content.
struct ResolverFiles {
    checked_at: Option<Instant>,
    hosts: ResolverFile,
    entries: Arc<Hosts>,
    resolv_conf: ResolverFile,
    dns: Option<NameServers>,
}

/// A file, with its modification time and size when it was last read.
struct ResolverFile {
    path: PathBuf,
    seen: Option<(SystemTime, u64)>,
}

impl ResolverFiles {
    async fn refresh(&mut self, now: Instant) -> (Arc<Hosts>, Option<NameServers>) {
        let is_due = self
            .checked_at
            .is_none_or(|last| now.saturating_duration_since(last) >= FILE_CHECK_INTERVAL);
        if is_due {
            self.checked_at = Some(now);
            if let Some(bytes) = self.hosts.read_if_changed().await {
                let mut hosts = Hosts::default();
                // Parsing stops at the first invalid line. The lines before it are used.
                let _ = hosts.read_hosts_conf(&*bytes);
                self.entries = Arc::new(hosts);
            }
            if let Some(bytes) = self.resolv_conf.read_if_changed().await {
                self.dns = NameServers::from_resolv_conf(&bytes);
            }
        }
        (Arc::clone(&self.entries), self.dns.clone())
    }
}

impl ResolverFile {
    fn new(path: PathBuf) -> Self {
        Self { path, seen: None }
    }

    /// Returns the content of the file if it has changed since the last call. The content is empty if the file was
    /// removed, is too large or cannot be read.
    async fn read_if_changed(&mut self) -> Option<Vec<u8>> {
        let path = self.path.clone();
        let last_version = self.seen;
        let read = spawn_blocking(move || {
            // The modification time and the length identify a version of the file.
            let metadata = path.metadata().ok();
            let version = metadata.and_then(|metadata| Some((metadata.modified().ok()?, metadata.len())));
            if version == last_version {
                return None;
            }

            let is_small = version.is_some_and(|(_, length)| length <= FILE_BYTES_MAX);
            let content = if is_small {
                std::fs::read(&path).unwrap_or_default()
            } else {
                Vec::new()
            };
            Some((version, content))
        });

        let change = read.await.ok()?;
        let (version, content) = change?;
        self.seen = version;
        Some(content)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use evenkeel_testing::{start_ipv6_name_server, start_name_server, start_name_server_at};

    use super::*;

    /// Returns a resolver with this hosts file and without DNS.
    fn with_hosts(text: &str) -> NameResolver {
        let resolver = NameResolver::with_files(PathBuf::new(), PathBuf::new());
        let mut hosts = Hosts::default();
        hosts.read_hosts_conf(text.as_bytes()).unwrap();
        resolver.0.files.try_lock().unwrap().entries = Arc::new(hosts);
        resolver
    }

    /// Returns a resolver whose DNS server responds with the current value of `addresses`.
    async fn with_dns(addresses: Arc<Mutex<Vec<IpAddr>>>, ttl_s: u32) -> NameResolver {
        NameResolver::with_name_servers(&[start_name_server(addresses, ttl_s).await])
    }

    fn ips(addresses: &[&str]) -> Vec<IpAddr> {
        addresses.iter().map(|address| address.parse().unwrap()).collect()
    }

    #[tokio::test]
    async fn entries_of_the_hosts_file_are_valid_for_30_seconds() {
        let resolver =
            with_hosts("10.0.0.2 web.internal web # a comment\n10.0.0.1 web.internal\nfd00::1 web.internal\n");
        let found = resolver.resolve("web.internal").await.unwrap();
        assert_eq!(found.addresses, ips(&["10.0.0.1", "10.0.0.2", "fd00::1"]));
        assert_eq!(found.valid_for, Duration::from_secs(30));
        assert_eq!(resolver.resolve("web").await.unwrap().addresses, ips(&["10.0.0.2"]));
    }

    #[tokio::test]
    async fn localhost_always_resolves_to_the_loopback_address() {
        for name in ["localhost", "localhost.", "api.localhost"] {
            let found = with_hosts("").resolve(name).await.unwrap();
            assert_eq!(found.addresses, ips(&["127.0.0.1", "::1"]), "{name}");
        }
    }

    #[tokio::test]
    async fn dns_responses_are_valid_for_their_ttl_within_limits() {
        for (ttl_s, least_s, most_s) in [(0, 1, 1), (60, 55, 60), (1_000_000, 3_600, 3_600)] {
            let addresses = ips(&["10.0.0.9", "10.0.0.3", "fd00::7"]);
            let resolver = with_dns(Arc::new(Mutex::new(addresses)), ttl_s).await;
            let found = resolver.resolve("web.test").await.unwrap();
            assert_eq!(found.addresses, ips(&["10.0.0.3", "10.0.0.9", "fd00::7"]));
            assert!((least_s..=most_s).contains(&found.valid_for.as_secs()), "{found:?}");
        }
    }

    #[tokio::test]
    async fn addresses_of_containers_are_valid_for_a_few_seconds() {
        let addresses = ips(&["172.18.0.2", "172.18.0.3"]);
        let docker = start_name_server_at(Ipv4Addr::new(127, 0, 0, 11), addresses.clone(), 600).await;
        let found = NameResolver::with_name_servers(&[docker]).resolve("web").await.unwrap();
        assert_eq!(found.addresses, addresses);
        assert!(found.valid_for <= Duration::from_secs(5), "{found:?}");
    }

    #[tokio::test]
    async fn addresses_above_the_limit_are_counted_and_left_out() {
        let addresses = (0..70).map(|number| IpAddr::from([10, 0, 0, number])).collect();
        let found = with_dns(Arc::new(Mutex::new(addresses)), 60)
            .await
            .resolve("web.test")
            .await
            .unwrap();
        assert_eq!((found.addresses.len(), found.left_out), (64, 6));
    }

    #[tokio::test]
    async fn an_error_for_one_address_family_is_not_taken_for_a_missing_one() {
        let addresses = ips(&["fd00::1", "fd00::2"]);
        let resolver = NameResolver::with_name_servers(&[start_ipv6_name_server(addresses.clone()).await]);
        let found = resolver.resolve("web.test").await.unwrap();
        assert_eq!(
            (found.addresses, found.partial_hosts),
            (addresses.clone(), vec!["web.test".into()])
        );
        let complete = with_dns(Arc::new(Mutex::new(addresses)), 60)
            .await
            .resolve("web.test")
            .await
            .unwrap();
        assert!(complete.partial_hosts.is_empty(), "the name has no IPv4 address");
    }

    #[tokio::test]
    async fn dns_responses_are_cached_unless_bypassed() {
        let addresses = Arc::new(Mutex::new(ips(&["10.0.0.1"])));
        let resolver = with_dns(Arc::clone(&addresses), 60).await;
        assert_eq!(
            resolver.resolve("web.test").await.unwrap().addresses,
            ips(&["10.0.0.1"])
        );
        *addresses.lock().unwrap() = ips(&["10.0.0.2"]);
        assert_eq!(
            resolver.resolve("web.test").await.unwrap().addresses,
            ips(&["10.0.0.1"])
        );
        assert_eq!(
            resolver.resolve_uncached("web.test").await.unwrap().addresses,
            ips(&["10.0.0.2"])
        );
    }

    #[tokio::test]
    async fn an_unknown_name_is_an_error_with_the_name() {
        let error = with_hosts("").resolve("missing.invalid").await.unwrap_err();
        assert!(error.to_string().contains("missing.invalid"), "{error}");
    }

    #[tokio::test]
    async fn changed_files_are_reloaded() {
        let folder = std::env::temp_dir().join(format!("evenkeel-names-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let hosts = folder.join("hosts");
        std::fs::write(&hosts, "10.0.0.1 web.internal\n").unwrap();
        let resolver = NameResolver::with_files(hosts.clone(), folder.join("resolv.conf"));
        assert_eq!(
            resolver.resolve("web.internal").await.unwrap().addresses,
            ips(&["10.0.0.1"])
        );
        std::fs::write(&hosts, "10.0.0.1 web.internal\n10.0.0.2 web.internal\n").unwrap();
        let later = now() + FILE_CHECK_INTERVAL;
        let (hosts, _) = resolver.0.files.lock().await.refresh(later).await;
        let found = static_addresses(&hosts, "web.internal").unwrap();
        std::fs::remove_dir_all(&folder).unwrap();
        assert_eq!(found, ips(&["10.0.0.1", "10.0.0.2"]));
    }
}
