//! TLS to nodes, with the system's trust roots or with the profiles in a peer's file. Pools refer to profiles by name.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use super::certificate::{Authorities, Certificate};
use super::client::{self, ClientConfigs, TlsError, server_name};
use super::validity::ValidityPeriod;
use crate::model::{Host, TlsName, Transport};

/// A TLS profile in a peer's file.
#[derive(Clone, Debug)]
pub struct TlsProfile {
    /// The name by which pools refer to the profile.
    pub name: TlsName,
    /// The trusted authorities; `None`: the system's trust roots.
    pub authorities: Option<Authorities>,
    /// The client certificate that this peer presents to nodes.
    pub certificate: Option<Certificate>,
    /// The name that a node's certificate must have; `None`: the host name or address of the node.
    pub server_name: Option<ServerName<'static>>,
}

impl TlsProfile {
    /// Returns the validity of what expires first: the client certificate, or the trusted authorities.
    pub fn validity(&self) -> Option<ValidityPeriod> {
        let certificate = self.certificate.as_ref().map(Certificate::validity);
        let authorities = self.authorities.as_ref().and_then(Authorities::validity);
        certificate
            .into_iter()
            .chain(authorities)
            .min_by_key(ValidityPeriod::end_ms)
    }
}

impl PartialEq for TlsProfile {
    fn eq(&self, other: &Self) -> bool {
        let digests = |profile: &Self| {
            let authorities = profile.authorities.as_ref().map(|authorities| authorities.identity);
            let certificate = profile.certificate.as_ref().map(|certificate| *certificate.digest());
            (authorities, certificate)
        };
        self.name == other.name && self.server_name == other.server_name && digests(self) == digests(other)
    }
}

/// The protocol inside a TLS connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum InnerProtocol {
    /// HTTP/1.1, negotiated by ALPN.
    Http,
    /// HTTP/2, negotiated by ALPN.
    Http2,
    /// PostgreSQL, which requests TLS with an unencrypted message first.
    Postgres,
    /// Any other protocol.
    Bytes,
}

/// The reason why this peer cannot use TLS to a node. The cause is always on the side of this peer.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum NodeTlsError {
    /// This peer's file does not have the profile.
    #[error("the settings of this peer have no [[tls]] named {0:?}")]
    NoProfile(TlsName),
    /// The required name is not one that a certificate can have.
    #[error(transparent)]
    Name(#[from] TlsError),
}

/// The TLS configurations for nodes: the default one and those of the profiles.
#[derive(Clone, Debug)]
pub struct NodeTls {
    roots: ClientConfigs,
    profiles: BTreeMap<TlsName, (ClientConfigs, Option<ServerName<'static>>)>,
}

impl NodeTls {
    /// Creates the configurations for these profiles. `roots` is the default.
    pub fn new(roots: ClientConfigs, profiles: &[TlsProfile]) -> Result<Self, TlsError> {
        let configs_by_name = profiles.iter().map(|profile| {
            let TlsProfile {
                name,
                authorities,
                certificate,
                server_name,
            } = profile;
            let configs = client::profile_configs(&roots, authorities.as_ref(), certificate.as_ref())?;
            Ok((name.clone(), (configs, server_name.clone())))
        });
        let profiles = configs_by_name.collect::<Result<_, TlsError>>()?;
        Ok(Self { roots, profiles })
    }

    /// Returns configurations with the same roots and other profiles.
    pub fn with(&self, profiles: &[TlsProfile]) -> Result<Self, TlsError> {
        Self::new(self.roots.clone(), profiles)
    }

    /// Returns whether the profile exists, so that pools can use it.
    pub fn has(&self, profile: &TlsName) -> bool {
        self.profiles.contains_key(profile)
    }

    /// Returns the configuration for a node, and the name that its certificate must have; `None`: connections to the
    /// node are not encrypted.
    pub fn of(
        &self,
        transport: &Transport,
        inner_protocol: InnerProtocol,
        host: &Host,
    ) -> Result<Option<(Arc<ClientConfig>, ServerName<'static>)>, NodeTlsError> {
        let (configs, name) = match transport {
            Transport::Plain => return Ok(None),
            Transport::Tls => (&self.roots, None),
            Transport::Profile(profile) => {
                let Some((configs, name)) = self.profiles.get(profile) else {
                    return Err(NodeTlsError::NoProfile(profile.clone()));
                };
                (configs, name.clone())
            }
        };

        let config = match inner_protocol {
            InnerProtocol::Http => &configs.http,
            InnerProtocol::Http2 => &configs.http2,
            InnerProtocol::Postgres | InnerProtocol::Bytes => &configs.plain,
        };
        let name = match name {
            Some(name) => name,
            None => server_name(host)?,
        };
        Ok(Some((Arc::clone(config), name)))
    }
}

impl From<ClientConfigs> for NodeTls {
    fn from(roots: ClientConfigs) -> Self {
        Self {
            roots,
            profiles: BTreeMap::new(),
        }
    }
}

/// The current TLS configurations for nodes, which a reload replaces. All clones share them.
#[derive(Clone)]
pub struct NodeTlsCell(Arc<ArcSwap<NodeTls>>);

impl NodeTlsCell {
    /// Returns the current configurations, without locking or waiting.
    pub fn load(&self) -> Arc<NodeTls> {
        self.0.load_full()
    }

    /// Replaces the configurations.
    pub fn set(&self, tls: NodeTls) {
        self.0.store(Arc::new(tls));
    }
}

impl From<NodeTls> for NodeTlsCell {
    fn from(tls: NodeTls) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(tls)))
    }
}

impl From<ClientConfigs> for NodeTlsCell {
    fn from(roots: ClientConfigs) -> Self {
        NodeTls::from(roots).into()
    }
}

impl fmt::Debug for NodeTlsCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.load().profiles.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_uses_its_own_tls_profile() {
        let roots = ClientConfigs::trusting([]).unwrap();
        let issued = rcgen::generate_simple_self_signed(["db.test".to_owned()]).unwrap();
        let profile = |name: &str| TlsProfile {
            name: name.parse().unwrap(),
            authorities: Some(Authorities::from_pem(issued.cert.pem().as_bytes()).unwrap()),
            certificate: None,
            server_name: Some(ServerName::try_from("db.test").unwrap()),
        };
        let tls = NodeTls::new(roots.clone(), &[profile("inner")]).unwrap();
        let host = Host::Name("node.test".into());
        let config_for = |transport: &Transport| tls.of(transport, InnerProtocol::Http, &host);
        assert!(config_for(&Transport::Plain).unwrap().is_none());
        let (config, name) = config_for(&Transport::Tls).unwrap().unwrap();
        assert!(Arc::ptr_eq(&config, &roots.http) && name == ServerName::try_from("node.test").unwrap());
        let (config, name) = config_for(&Transport::Profile("inner".parse().unwrap()))
            .unwrap()
            .unwrap();
        assert!(!Arc::ptr_eq(&config, &roots.http) && name == ServerName::try_from("db.test").unwrap());
        let missing = Transport::Profile("other".parse().unwrap());
        assert!(matches!(config_for(&missing), Err(NodeTlsError::NoProfile(name)) if name.as_str() == "other"));
        assert!(profile("inner") == profile("inner") && profile("inner") != profile("outer"));
        assert!(
            profile("inner")
                != TlsProfile {
                    authorities: None,
                    ..profile("inner")
                }
        );
    }
}
