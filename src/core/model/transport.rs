//! Encryption of connections to nodes.

use super::check::Check;
use super::node::Node;
use super::pool::Pool;
use crate::model::TlsName;
use crate::settings::{Bool, Custom, SettingType, ValueContent, parse_text, quote};

/// The encryption of a connection to a node.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub enum Transport {
    /// No encryption.
    #[default]
    Plain,
    /// TLS with the CA certificates of the system.
    Tls,
    /// TLS with the profile of this name, which each peer has in its own settings.
    Profile(TlsName),
}

impl Transport {
    /// Setting type for the encryption of a health check.
    pub const SETTING: Custom<Self> = Custom {
        allowed: || "true, false, or the name of a [[tls]] profile".to_owned(),
        parse: |content| match content {
            ValueContent::Text(name) => parse_text(name).map(Self::Profile),
            other => Ok(if Bool.parse_value(other)? {
                Self::Tls
            } else {
                Self::Plain
            }),
        },
        show: |transport| match transport {
            Self::Plain => "false".to_owned(),
            Self::Tls => "true".to_owned(),
            Self::Profile(name) => quote(name),
        },
    };
}

impl Pool {
    /// Returns the encryption for requests to this node. If the pool has a TLS profile, all of its nodes use it.
    pub fn transport(&self, node: &Node) -> Transport {
        match &self.tls {
            Some(profile) => Transport::Profile(profile.clone()),
            None if node.address.tls => Transport::Tls,
            None => Transport::Plain,
        }
    }

    /// Returns the encryption for this health check of the node.
    pub fn transport_of(&self, node: &Node, check: &Check) -> Transport {
        check.transport.clone().unwrap_or_else(|| self.transport(node))
    }
}
