//! Queries the name servers of this machine, one after the other until one responds.
//!
//! Each server has a resolver of its own. A common one would wait for a silent server before it repeats a query over
//! TCP at another one, whose response is too long for UDP.

use std::future::Future;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::Name;
use hickory_resolver::{TokioResolver, system_conf};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Time without a response after which the next server gets the query too.
const NEXT_AFTER: Duration = Duration::from_millis(400);
/// Maximum number of servers; further ones would not get a query in time. The C library uses three.
const SERVERS_MAX: usize = 6;
/// Maximum TTL of a negative DNS response.
const MISSING_VALID: Duration = Duration::from_secs(5);
/// The name server that Docker gives to its containers.
const DOCKER_SERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
/// Maximum TTL of its responses. It sends a TTL of ten minutes for all containers, although they come and go at any
/// time.
const DOCKER_VALID: Duration = Duration::from_secs(5);

/// The name servers of this machine. They are cheap to clone.
#[derive(Clone)]
pub(super) struct NameServers(Arc<ServerList>);

struct ServerList {
    resolvers: Vec<TokioResolver>,
    /// Position of the server that responded last. It is the first to get a query.
    preferred: AtomicUsize,
    /// Domains that complete a short name.
    search: Vec<Name>,
    /// Number of dots from which on a name is tried without these domains first.
    ndots: usize,
}

/// Returns the addresses of the name servers in the content of a `resolv.conf`.
pub fn list_name_servers(resolv_conf: &[u8]) -> Vec<IpAddr> {
    let Ok((config, _)) = system_conf::parse_resolv_conf(resolv_conf) else {
        return Vec::new();
    };
    let (_, _, servers) = config.into_parts();
    servers.iter().map(|server| server.ip).collect()
}

impl NameServers {
    /// Reads the servers from the content of `resolv.conf`. Returns `None` if there are none.
    pub(super) fn from_resolv_conf(resolv_conf: &[u8]) -> Option<Self> {
        let (config, options) = system_conf::parse_resolv_conf(resolv_conf).ok()?;
        Self::new(config, &options)
    }

    /// Creates a resolver for each server in `config`. Returns `None` if there are none.
    pub(super) fn new(config: ResolverConfig, options: &ResolverOpts) -> Option<Self> {
        let (domain, mut search, servers) = config.into_parts();
        // `domain` may come from the host name of this machine. The C library ignores that domain if there is a search
        // list, so here it is tried last.
        search.extend(domain);

        let resolvers: Vec<TokioResolver> = servers
            .into_iter()
            .take(SERVERS_MAX)
            .filter_map(|server| build_resolver(server, &search, options))
            .collect();
        if resolvers.is_empty() {
            return None;
        }

        let mut unique_domains: Vec<Name> = Vec::new();
        for domain in search {
            if !unique_domains.contains(&domain) {
                unique_domains.push(domain);
            }
        }

        Some(Self(Arc::new(ServerList {
            resolvers,
            preferred: AtomicUsize::new(0),
            search: unique_domains,
            ndots: options.ndots,
        })))
    }

    /// Returns the complete names for which `name` may stand, in the order in which they are tried.
    pub(super) fn complete_names(&self, name: &str) -> Vec<Name> {
        let Ok(name) = Name::from_utf8(name) else {
            return Vec::new();
        };
        if name.is_fqdn() {
            return vec![name];
        }

        let completed = self
            .0
            .search
            .iter()
            .filter_map(|domain| name.clone().append_domain(domain).ok());
        let mut names: Vec<Name> = completed.collect();

        // As in resolv.conf(5), a name with at least `ndots` dots is first tried without a search domain.
        let has_enough_dots = usize::from(name.num_labels()) > self.0.ndots;
        let mut absolute_name = name;
        absolute_name.set_fqdn(true);
        if has_enough_dots {
            names.insert(0, absolute_name);
        } else {
            names.push(absolute_name);
        }
        names
    }

    /// Forgets the responses that this process has cached.
    pub(super) fn clear_cache(&self) {
        for resolver in &self.0.resolvers {
            resolver.clear_cache();
        }
    }

    /// Runs a query at one server after the other, and returns the first response. That a name has no such record is a
    /// response too. Each query continues while the next server is tried.
    pub(super) async fn query<T, F>(&self, query: impl Fn(TokioResolver) -> F) -> Result<T, NetError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, NetError>> + Send + 'static,
    {
        let ServerList {
            resolvers, preferred, ..
        } = &*self.0;
        let first = preferred.load(Relaxed);
        let mut untried_servers = (0..resolvers.len()).map(|offset| (first + offset) % resolvers.len());
        let mut queries = JoinSet::new();
        let mut last_error = NetError::Timeout;

        loop {
            if let Some(server) = untried_servers.next() {
                let response = query(resolvers[server].clone());
                queries.spawn(async move { (server, response.await) });
            }

            let is_last = untried_servers.len() == 0;
            let time_limit = if is_last { Duration::MAX } else { NEXT_AFTER };
            let Ok(next_finished) = timeout(time_limit, queries.join_next()).await else {
                // No server has responded yet, so ask the next server too.
                continue;
            };
            let (server, result) = match next_finished {
                Some(Ok(finished)) => finished,
                Some(Err(_panicked)) => continue,
                // All queries have failed.
                None => return Err(last_error),
            };

            match result {
                Err(error) if !error.is_no_records_found() => last_error = error,
                response => {
                    preferred.store(server, Relaxed);
                    return response;
                }
            }
        }
    }
}

/// Creates a resolver that queries only this server; `None` if that fails.
fn build_resolver(server: NameServerConfig, search: &[Name], options: &ResolverOpts) -> Option<TokioResolver> {
    let is_docker = server.ip == DOCKER_SERVER;
    let config = ResolverConfig::from_parts(None, search.to_vec(), vec![server]);
    let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
    let server_options = builder.options_mut();
    *server_options = options.clone();
    server_options.use_hosts_file = ResolveHosts::Never;
    server_options.negative_max_ttl = Some(MISSING_VALID);
    if is_docker {
        server_options.positive_max_ttl = Some(DOCKER_VALID);
    }
    builder.build().ok()
}

#[cfg(test)]
mod tests {
    use evenkeel_testing::start_tcp_name_server;
    use tokio::net::UdpSocket;

    use super::*;
    use crate::sys::NameResolver;

    #[tokio::test]
    async fn search_domains_complete_short_names() {
        let complete = |text: &str, ndots: usize, domain: Option<&str>| -> Vec<String> {
            let search = ["a.test", "b.test"].map(|domain| Name::from_ascii(domain).unwrap());
            let domain = domain.map(|domain| Name::from_ascii(domain).unwrap());
            let servers = vec![NameServerConfig::udp_and_tcp([192, 0, 2, 1].into())];
            let mut options = ResolverOpts::default();
            options.ndots = ndots;
            let servers = NameServers::new(ResolverConfig::from_parts(domain, search.into(), servers), &options);
            servers
                .unwrap()
                .complete_names(text)
                .iter()
                .map(ToString::to_string)
                .collect()
        };
        let names = |text: &str, ndots: usize| complete(text, ndots, None);
        assert_eq!(names("web", 1), ["web.a.test.", "web.b.test.", "web."]);
        assert_eq!(
            names("web.prod", 1),
            ["web.prod.", "web.prod.a.test.", "web.prod.b.test."]
        );
        assert_eq!(
            names("web.prod", 5),
            ["web.prod.a.test.", "web.prod.b.test.", "web.prod."]
        );
        assert_eq!(names("web.prod.", 5), ["web.prod."]);
        let of_machine = complete("web", 1, Some("machines.test"));
        assert_eq!(of_machine, ["web.a.test.", "web.b.test.", "web.machines.test.", "web."]);
        assert_eq!(complete("web", 1, Some("b.test")), names("web", 1));
    }

    #[tokio::test]
    async fn silent_name_servers_do_not_prevent_a_long_response_of_the_next_one() {
        // The sockets receive queries, but nothing reads them.
        let silent = [
            UdpSocket::bind("127.0.0.1:0").await.unwrap(),
            UdpSocket::bind("127.0.0.1:0").await.unwrap(),
        ];
        let addresses: Vec<IpAddr> = (0..40).map(|number| IpAddr::from([10, 0, 0, number])).collect();
        let server = start_tcp_name_server(addresses.clone()).await;
        let [one, two] = silent.each_ref().map(|socket| socket.local_addr().unwrap());
        let resolver = NameResolver::with_name_servers(&[one, two, server]);
        assert_eq!(resolver.resolve("web.test").await.unwrap().addresses, addresses);
        assert_eq!(
            resolver.resolve_uncached("web.test").await.unwrap().addresses,
            addresses
        );
    }
}
