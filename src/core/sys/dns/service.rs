//! Resolves services with SRV records (RFC 2782): their instances with ports, priorities and weights.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use hickory_resolver::proto::rr::{RData, RecordType};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{timeout, timeout_at};

use super::name_servers::NameServers;
use super::{DNS_TIMEOUT, NameError, NameResolver, ResolvedName, TOTAL_TIMEOUT, VALID_MAX, VALID_MIN};
use crate::model::bounds::ADDRESSES_PER_NODE_MAX;
use crate::sys::now;

/// An instance of a service, by one SRV record.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct ServiceInstance {
    /// Priority; instances with a higher number are used only if no other is left.
    pub priority: u16,
    /// Host name of the instance.
    pub host: Arc<str>,
    /// Port of the instance, never 0.
    pub port: u16,
    /// Share of traffic relative to the other instances with the same priority.
    pub weight: u16,
    /// Sorted addresses of the host name; empty if no name server responded for it.
    pub addresses: Vec<IpAddr>,
}

impl NameResolver {
    /// Resolves the name of a service to its instances, without answers from the cache of this process. Takes 5 s at
    /// most.
    pub async fn resolve_service(&self, name: &str) -> Result<ResolvedName, NameError> {
        let no_address = |reason: String| NameError::NoAddress {
            name: name.to_owned(),
            reason,
        };
        let (_, dns) = self.0.files.lock().await.refresh(now()).await;
        let dns = dns.ok_or_else(|| no_address("this machine has no name server".to_owned()))?;
        dns.clear_cache();

        let until = now() + TOTAL_TIMEOUT;
        let mut resolved = timeout(DNS_TIMEOUT, query_instances(&dns, name))
            .await
            .map_err(|_| NameError::TimedOut { name: name.to_owned() })?
            .map_err(no_address)?;

        self.resolve_instance_hosts(&mut resolved, until).await;
        Ok(resolved)
    }

    /// Fills in the addresses of the instances of a service, resolving all their hosts at the same time. An instance
    /// gets no addresses if its host cannot be resolved before the deadline.
    async fn resolve_instance_hosts(&self, service: &mut ResolvedName, deadline: Instant) {
        let mut addresses_by_host: HashMap<Arc<str>, Vec<IpAddr>> = HashMap::new();
        let mut queries = JoinSet::new();
        for instance in &service.instances {
            let host = Arc::clone(&instance.host);
            let is_new_host = addresses_by_host.insert(Arc::clone(&host), Vec::new()).is_none();
            if is_new_host {
                let resolver = self.clone();
                queries.spawn(async move { (resolver.try_sources(&host).await, host) });
            }
        }

        while let Ok(Some(task)) = timeout_at(deadline.into(), queries.join_next()).await {
            let Ok((lookup, host)) = task else { continue };
            if let Ok(resolved_host) = lookup {
                service.valid_for = service.valid_for.min(resolved_host.valid_for);
                service.partial_hosts.extend(resolved_host.partial_hosts);
                addresses_by_host.insert(host, resolved_host.addresses);
            }
        }

        for instance in &mut service.instances {
            instance.addresses = addresses_by_host.get(&instance.host).cloned().unwrap_or_default();
        }
    }
}

/// Returns the instances of a service without their addresses.
async fn query_instances(dns: &NameServers, name: &str) -> Result<ResolvedName, String> {
    let lookup = dns.query(|resolver| {
        let name = name.to_owned();
        async move { resolver.lookup(name, RecordType::SRV).await }
    });
    let lookup = lookup.await.map_err(|error| error.to_string())?;

    let records = lookup.answers().iter().filter_map(|record| match &record.data {
        // A record with the target "." says that the service is not available.
        RData::SRV(service) if !service.target.is_root() && service.port != 0 => Some(service),
        _ => None,
    });
    let mut instances: Vec<ServiceInstance> = records
        .map(|record| ServiceInstance {
            priority: record.priority,
            host: record.target.to_utf8().to_ascii_lowercase().into(),
            port: record.port,
            weight: record.weight,
            addresses: Vec::new(),
        })
        .collect();
    if instances.is_empty() {
        return Err("it has no SRV records with a host".to_owned());
    }

    instances.sort_unstable();
    instances.dedup();
    let left_out = instances.len().saturating_sub(ADDRESSES_PER_NODE_MAX);
    instances.truncate(ADDRESSES_PER_NODE_MAX);

    let valid_for = lookup
        .valid_until()
        .saturating_duration_since(now())
        .clamp(VALID_MIN, VALID_MAX);
    Ok(ResolvedName {
        instances,
        left_out,
        valid_for,
        ..ResolvedName::default()
    })
}

#[cfg(test)]
mod tests {
    use evenkeel_testing::start_service_name_server;

    use super::*;

    #[tokio::test]
    async fn srv_records_have_ports_priorities_and_weights() {
        // Each record: priority, weight, port, host.
        let records = [
            (10, 5, 8_001, "b.test"),
            (10, 60, 8_000, "a.test"),
            (20, 0, 8_000, "gone.invalid"),
        ];
        let server = start_service_name_server(&records, &[("a.test", "10.0.0.1"), ("b.test", "10.0.0.2")]).await;
        let resolver = NameResolver::with_name_servers(&[server]);
        let found = resolver.resolve_service("_http._tcp.web.test").await.unwrap();
        let instance = |priority, host: &str, port, weight, addresses: &[&str]| ServiceInstance {
            priority,
            host: host.into(),
            port,
            weight,
            addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        };
        let expected = [
            instance(10, "a.test.", 8_000, 60, &["10.0.0.1"]),
            instance(10, "b.test.", 8_001, 5, &["10.0.0.2"]),
            instance(20, "gone.invalid.", 8_000, 0, &[]),
        ];
        assert_eq!(found.instances, expected);
        assert!(found.addresses.is_empty() && found.valid_for <= VALID_MAX);
        let error = resolver.resolve_service("a.test").await.unwrap_err();
        assert!(error.to_string().contains("a.test"), "{error}");
    }
}
