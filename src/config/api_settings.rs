//! Settings of the API: address, TLS and users.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use evenkeel_proxy::ListenerTls;

use super::api_users::{UserList, UserRole};

/// Settings of the API.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ApiSettings {
    listen: ListenAddress,
    tls: Option<ListenerTls>,
    access: UserList,
    role_without_users: Option<UserRole>,
}

/// Address of the API.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ListenAddress {
    /// A TCP address. Port 0 selects a free port.
    Ip(SocketAddr),
    /// A Unix socket, for the user and the group that run the peer.
    Unix(Arc<Path>),
}

/// Error for settings that would expose the API.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum InsecureSettingsError {
    /// Every client that reaches the address would have full access.
    #[error("it is not a loopback address, and no API user is defined: anyone who reaches it would have full access")]
    NoUser,
    /// Passwords would be sent unencrypted.
    #[error("it is not a loopback address, and TLS is not configured: passwords and tokens would be sent unencrypted")]
    NoTls,
    /// A Unix socket has TLS settings, but its data never leaves the machine.
    #[error("a unix socket does not support TLS, and does not need it")]
    TlsOfSocket,
}

impl ApiSettings {
    /// Creates the settings. An address other than loopback requires users and TLS.
    pub fn new(
        listen: ListenAddress,
        tls: Option<ListenerTls>,
        access: UserList,
    ) -> Result<Self, InsecureSettingsError> {
        match &listen {
            ListenAddress::Ip(address) if !address.ip().to_canonical().is_loopback() => {
                if access.is_open() {
                    return Err(InsecureSettingsError::NoUser);
                }
                if tls.is_none() {
                    return Err(InsecureSettingsError::NoTls);
                }
            }
            ListenAddress::Unix(_) if tls.is_some() => return Err(InsecureSettingsError::TlsOfSocket),
            ListenAddress::Ip(_) | ListenAddress::Unix(_) => {}
        }

        Ok(Self {
            listen,
            tls,
            access,
            ..Self::default()
        })
    }

    /// Returns these settings with another role for the clients of an API that has no users.
    pub(crate) fn with_role_without_users(self, role_without_users: Option<UserRole>) -> Self {
        Self {
            role_without_users,
            ..self
        }
    }

    /// Returns the role of all clients while the API has no users; `None`: it depends on their account. It does not
    /// apply at the command socket.
    pub(crate) fn role_without_users(&self) -> Option<UserRole> {
        self.role_without_users
    }

    /// Creates settings for this port on loopback, without users: root and the account of this process have full
    /// access, and other accounts read. Port 0 selects a free port.
    pub fn of_loopback(port: u16) -> Self {
        Self {
            listen: ListenAddress::Ip(SocketAddr::from((Ipv4Addr::LOCALHOST, port))),
            ..Self::default()
        }
    }

    /// Returns these settings with the address of `other`, or an error if they would expose the API there.
    pub(crate) fn with_address_of(&self, other: &Self) -> Result<Self, InsecureSettingsError> {
        let moved = Self::new(other.listen.clone(), self.tls.clone(), self.access.clone())?;
        Ok(moved.with_role_without_users(self.role_without_users))
    }

    /// Returns the address of the API.
    pub fn listen(&self) -> &ListenAddress {
        &self.listen
    }

    /// Returns the TLS settings of the API; `None` if it does not use TLS.
    pub fn tls(&self) -> Option<&ListenerTls> {
        self.tls.as_ref()
    }

    /// Returns the users of the API.
    pub fn access(&self) -> &UserList {
        &self.access
    }
}

impl Default for ListenAddress {
    fn default() -> Self {
        Self::Ip(SocketAddr::from((Ipv4Addr::LOCALHOST, 8080)))
    }
}

/// Writes the address as in settings: `127.0.0.1:8080` or `unix:/run/evenkeel/api.sock`.
impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}
