//! Health checks of nodes: their type, their interval, and the number of results that change the state of a node.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroU16};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use memchr::memmem;

use super::address::{Host, NodeAddress};
use super::bounds::CHECKS_PER_POOL_MAX;
use super::check_kind::{CheckKind, PostgresCheck};
use super::http_check::{BodyCheck, HttpCheck};
use super::transport::Transport;
use crate::model::{CheckName, NodeId};
use crate::settings::{
    Bool, Declaration, Field, SectionReader, SettingType, defaults, duration, inline, integer, one_or_more, section,
    table,
};

impl CheckName {
    /// Returns the default name of a health check of this type.
    pub fn of(kind: &CheckKind) -> Self {
        kind.name().parse().expect("the names of kinds are legal")
    }
}

/// Condition of all keys of a check but its type.
const NOT_NONE: &str = "a type other than \"none\"";

fn is_not_none(kind: &Option<CheckKind>) -> Option<bool> {
    kind.as_ref().map(|kind| *kind != CheckKind::None)
}

section! {
    /// A health check of a pool's nodes.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct Check {
        /// Type of the check, with its settings.
        kind: CheckKind = inline(CheckKind::read),
        /// Name of the check, to tell several checks of a pool apart.
        name: CheckName = CheckName::SETTING
            .derived_default(CheckName::of(kind.as_ref().unwrap_or(&CheckKind::None)), "`type`")
            .only_with(NOT_NONE, is_not_none(&kind)),
        /// Port for the check, if the node reports its health on another port than the one for requests. The port for
        /// requests is then tested only after a request has failed. Single nodes can set `check_port` instead.
        port: Option<NonZeroU16> =
            integer(1, 65_535).optional("the port of the node's address").only_with(NOT_NONE, is_not_none(&kind)),
        /// TLS for the check. `true`: TLS with the CA certificates of the system. A name: the `[[tls]]` profile of that
        /// name in the file of each peer. `false`: no TLS.
        transport: Option<Transport> = Transport::SETTING
            .optional("as for requests")
            .refers_to(&["tls"])
            .only_with(NOT_NONE, is_not_none(&kind))
            .named("tls"),
        /// Marks a node that fails this check as down. With `false`, it is only degraded and gets half of its weight.
        critical: bool = Bool.default(true).only_with(NOT_NONE, is_not_none(&kind)),
        /// Time between two checks of a stable node, ± 10 %. A shorter interval detects failures sooner, but causes
        /// more checks. A node whose state is changing is checked more often in any case. For type `postgres`, the
        /// default is `"1s"`, because only the check detects a promotion.
        interval: Duration = duration("100ms", "1h")
            .default(if matches!(kind, Some(CheckKind::Postgres(_))) { "1s" } else { "5s" })
            .only_with(NOT_NONE, is_not_none(&kind)),
        /// Timeout of one check.
        timeout: Duration = duration("10ms", "5m").default("2s").only_with(NOT_NONE, is_not_none(&kind)),
        /// Successful checks in a row after which a node that is down is up again.
        rise: NonZeroU8 = integer(1, 255).default(2).only_with(NOT_NONE, is_not_none(&kind)),
        /// Failed checks in a row after which a node is down.
        fall: NonZeroU8 = integer(1, 255).default(3).only_with(NOT_NONE, is_not_none(&kind)),
        /// True if the node speaks HTTP/2 at the port of the check. [`super::Pool::checks_of`] sets it.
        http2: bool = Field::fixed(false),
        /// The PROXY header that the node expects at the port of the check. [`super::Pool::checks_of`] sets it.
        proxy_protocol: Option<super::ProxyVersion> = Field::fixed(None),
    }
    check: Self::check
}

impl Default for Check {
    fn default() -> Self {
        // A large pool needs one for each node.
        static DEFAULT: LazyLock<Check> = LazyLock::new(|| defaults(Check::read));
        DEFAULT.clone()
    }
}

impl Check {
    /// Creates a health check of this type with default settings.
    pub fn of(kind: CheckKind) -> Self {
        Self {
            name: CheckName::of(&kind),
            kind,
            ..Self::default()
        }
    }

    fn check(&self, s: &mut SectionReader<'_>) {
        let is_docker = matches!(self.kind, CheckKind::Docker(_));
        for key in ["port", "tls"] {
            s.warn_if_unused(key, is_docker, "the container engine reports the state of the node");
        }
        s.warn_if_unused(
            "tls",
            matches!(self.kind, CheckKind::Exec(_)),
            "the command connects to the node itself",
        );
        let is_tls_off = matches!(self.kind, CheckKind::Tls(_)) && self.transport == Some(Transport::Plain);
        s.warn_if_unused("tls", is_tls_off, "a check of type \"tls\" always uses TLS");
    }
}

impl Check {
    /// The placeholder for the id of the node in the text that a health check expects, as in the settings of drivers.
    pub const NODE_PLACEHOLDER: &str = "{node}";

    /// Returns whether the response to the health check must contain the id of the node.
    pub fn identifies_node(&self) -> bool {
        let has_id = |text: &[u8]| memmem::find(text, Self::NODE_PLACEHOLDER.as_bytes()).is_some();
        match &self.kind {
            CheckKind::Http(HttpCheck { header, body, .. }) => {
                let value = header.as_ref().and_then(|header| header.value.as_ref());
                value.is_some_and(|value| has_id(value.as_bytes()))
                    || matches!(body, BodyCheck::Contains(text) if has_id(text))
            }
            CheckKind::Tcp(check) => has_id(&check.expect),
            _ => false,
        }
    }

    /// Returns whether the health check needs a response, as traffic does. Other checks may pass although the node
    /// responds to no requests: the operating system accepts TCP connections even if the process hangs.
    pub fn needs_response(&self) -> bool {
        match &self.kind {
            CheckKind::Http(_) | CheckKind::Grpc(_) => true,
            CheckKind::Tcp(check) => !check.expect.is_empty(),
            _ => false,
        }
    }

    /// Returns a variant of this health check that sends an HTTP request and passes with any response, for nodes that
    /// get HTTP requests.
    #[must_use]
    pub fn to_response_check(&self) -> Self {
        Self {
            kind: CheckKind::Http(HttpCheck::any_response()),
            port: None,
            ..self.clone()
        }
    }

    /// Returns the maximum replication lag; `None` if this is no PostgreSQL check.
    pub fn lag_max(&self) -> Option<Duration> {
        match &self.kind {
            CheckKind::Postgres(check) => Some(check.lag_max),
            _ => None,
        }
    }

    /// Returns the address that the health check connects to, for a node that gets its requests at `address`.
    pub fn target_address(&self, address: SocketAddr) -> SocketAddr {
        SocketAddr::new(address.ip(), self.port.map_or(address.port(), NonZeroU16::get))
    }

    /// Returns the value of the `Host` header for this check of a node.
    pub fn authority(&self, address: &NodeAddress) -> String {
        let port = self.port.map_or(address.port, NonZeroU16::get);
        NodeAddress {
            port,
            ..address.clone()
        }
        .authority()
    }
}

/// The health checks of a pool: at least one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Checks(Vec<Arc<Check>>);

impl Checks {
    /// Reads the health checks of a pool. A pool that configures none gets one check with the default settings.
    pub(super) fn read(s: &mut SectionReader<'_>, key: Declaration) -> Option<Self> {
        if !s.is_set(key.name) {
            return table(Check::read).read(s, key).map(Self::from);
        }

        let checks = one_or_more(CHECKS_PER_POOL_MAX, Check::read).read(s, key)?;
        let mut names = HashSet::new();
        for check in &checks {
            if !names.insert(&check.name) {
                let message = format!("two checks have the name {}", check.name);
                s.error(key.name, message, "give one of them another `name`");
                break;
            }
        }
        if checks.len() > 1 && checks.iter().any(|check| check.kind == CheckKind::None) {
            s.error(
                key.name,
                "a check of type \"none\" cannot be combined with others",
                "remove that check",
            );
        }
        Self::new(checks)
    }

    /// Returns the first health check of the pool.
    pub fn first(&self) -> &Check {
        &self.0[0]
    }

    /// Returns all health checks of the pool, in the order of the settings.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Check>> {
        self.0.iter()
    }

    /// Returns the settings of the first PostgreSQL check; `None`: the pool has none.
    pub fn postgres(&self) -> Option<&PostgresCheck> {
        self.0.iter().find_map(|check| match &check.kind {
            CheckKind::Postgres(postgres) => Some(postgres),
            _ => None,
        })
    }

    /// Returns whether one of the health checks expects the id of the node in the response.
    pub fn identify_nodes(&self) -> bool {
        self.0.iter().any(|check| check.identifies_node())
    }

    /// Returns whether nodes are checked regularly, not only after a failure.
    pub fn are_periodic(&self) -> bool {
        self.0.iter().any(|check| check.kind != CheckKind::None)
    }

    /// Creates the list of a pool's health checks; `None` if it is empty.
    pub fn new(checks: Vec<Check>) -> Option<Self> {
        (!checks.is_empty()).then(|| Self(checks.into_iter().map(Arc::new).collect()))
    }
}

impl Default for Checks {
    fn default() -> Self {
        Check::default().into()
    }
}

impl From<Check> for Checks {
    fn from(check: Check) -> Self {
        Self(vec![Arc::new(check)])
    }
}

/// The target of one health check: a node with its resolved address.
#[derive(Clone, Debug)]
pub struct CheckTarget {
    /// Id of the node to check.
    pub node: NodeId,
    /// Address at which the node is checked.
    pub address: SocketAddr,
    /// Encryption of the connection to the node.
    pub transport: Transport,
    /// Version of the PROXY header with which the connection begins.
    pub proxy_protocol: Option<super::ProxyVersion>,
    /// Host for which the certificate must be valid.
    pub host: Host,
    /// Value of the `Host` header if the check sets none.
    pub authority: Arc<str>,
}
