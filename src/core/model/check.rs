//! Health checks of nodes: their type, their interval, and the number of results that change the state of a node.

use std::fmt;
use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroU16};
use std::sync::Arc;
use std::time::Duration;

use memchr::memmem;
use serde_json::Value;

use super::address::{Host, NodeAddress};
use super::id::{CheckName, CommandName, DriverName, NodeId};
use super::route::FieldName;
use super::transport::Transport;

/// The type of a health check, with its settings.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum CheckKind {
    /// A `GET` request. Its response must have one of the expected statuses.
    Http(HttpCheck),
    /// A TCP connection. Optionally, bytes are sent and a response is expected.
    Tcp(TcpCheck),
    /// A TLS handshake, which also shows when the certificate expires.
    Tls(TlsCheck),
    /// The gRPC health checking protocol, for the server or one of its services.
    Grpc(GrpcCheck),
    /// A login to an MQTT broker.
    Mqtt(MqttCheck),
    /// A login to a MySQL or MariaDB server as this user, without a password.
    Mysql(Arc<str>),
    /// A query that tells whether a PostgreSQL server accepts writes.
    Postgres(PostgresCheck),
    /// The state of the node's container, reported by the driver of this name.
    Docker(DriverName),
    /// The command of this name, which each peer that checks the node has in its own settings.
    Exec(CommandName),
    /// No regular check. The node counts as up until traffic fails; only then is a connection tested.
    None,
}

impl CheckKind {
    /// Returns the name of this type of health check in settings.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Http(_) => "http",
            Self::Tcp(_) => "tcp",
            Self::Tls(_) => "tls",
            Self::Grpc(_) => "grpc",
            Self::Mqtt(_) => "mqtt",
            Self::Mysql(_) => "mysql",
            Self::Postgres(_) => "postgres",
            Self::Docker(_) => "docker",
            Self::Exec(_) => "exec",
            Self::None => "none",
        }
    }
}

impl CheckKind {
    /// Returns whether this type of health check connects to the node.
    pub fn connects(&self) -> bool {
        !matches!(self, Self::Docker(_) | Self::Exec(_))
    }

    /// Returns whether a port in the settings of the check has an effect.
    pub fn uses_port(&self) -> bool {
        !matches!(self, Self::Docker(_) | Self::None)
    }
}

impl CheckName {
    /// Returns the default name of a health check of this type.
    pub fn of(kind: &CheckKind) -> Self {
        kind.name().parse().expect("the names of kinds are legal")
    }
}

/// Settings of an HTTP health check.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct HttpCheck {
    /// Path and query, beginning with `/`; or only `*`, see [`HttpCheck::any_response`].
    pub path: Arc<str>,
    /// Value of the `Host` header; `None`: the host of the node.
    pub host: Option<Arc<str>>,
    /// Statuses of a successful check.
    pub statuses: StatusRange,
    /// A header that the response must have.
    pub header: Option<ExpectedField>,
    /// The condition for the response body.
    pub body: BodyCheck,
    /// The fields of a JSON response body that contain the resource usage of the node.
    pub usage: UsageFields,
}

impl HttpCheck {
    /// Creates an HTTP health check that requests this path and looks only at the status.
    pub fn of(path: impl Into<Arc<str>>) -> Self {
        Self {
            path: path.into(),
            host: None,
            statuses: StatusRange::SUCCESS,
            header: None,
            body: BodyCheck::Any,
            usage: UsageFields::default(),
        }
    }

    /// Creates an HTTP health check that any response passes. It sends `OPTIONS *`, which requests no resource.
    pub fn any_response() -> Self {
        Self::of("*")
    }

    /// Returns whether any response passes the health check.
    pub fn accepts_any_response(&self) -> bool {
        &*self.path == "*"
    }
}

/// A header that the response to an HTTP health check must have.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ExpectedField {
    /// Name of the header.
    pub name: FieldName,
    /// Expected value; `None`: any value.
    pub value: Option<Arc<str>>,
}

/// The condition that the response body of an HTTP health check must meet.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum BodyCheck {
    /// Any body passes.
    Any,
    /// The body must contain these bytes.
    Contains(Arc<[u8]>),
    /// The body is JSON, and this field contains the state of the node.
    Json(JsonField),
}

/// The fields of a JSON response body that contain the resource usage of a node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct UsageFields {
    /// CPU usage in percent.
    pub cpu_percent: JsonField,
    /// Memory usage in MB (1,000,000 bytes).
    pub memory_mb: JsonField,
}

impl Default for UsageFields {
    fn default() -> Self {
        let field = |name: &str| JsonField([Arc::from(name)].into());
        Self { cpu_percent: field("cpu_percent"), memory_mb: field("memory_mb") }
    }
}

/// The path of a field in JSON: names of nested objects, such as `status` or `checks.database.state`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct JsonField(Box<[Arc<str>]>);

/// The error for a text that is not a valid [`JsonField`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("it is not a valid field; write one to eight names with dots between them")]
pub struct JsonFieldError;

impl JsonField {
    /// Maximum number of names in the path of a JSON field.
    const DEPTH_MAX: usize = 8;

    /// Returns the value of this field in `json`; `None`: the field does not exist.
    pub fn of<'j>(&self, json: &'j Value) -> Option<&'j Value> {
        self.0.iter().try_fold(json, |json, name| json.get(&**name))
    }
}

impl std::str::FromStr for JsonField {
    type Err = JsonFieldError;

    fn from_str(text: &str) -> Result<Self, JsonFieldError> {
        let names: Box<[Arc<str>]> = text.split('.').map(Arc::from).collect();
        let are_names = names.iter().all(|name| !name.is_empty() && !name.chars().any(char::is_control));
        if are_names && names.len() <= Self::DEPTH_MAX { Ok(Self(names)) } else { Err(JsonFieldError) }
    }
}

impl fmt::Display for JsonField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("."))
    }
}

/// A range of HTTP status codes within 100 to 599. `low` and `high` are included.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct StatusRange {
    low: u16,
    high: u16,
}

impl StatusRange {
    /// The status codes 200 to 399, which most load balancers treat as healthy.
    pub const SUCCESS: Self = Self { low: 200, high: 399 };

    /// Creates a range of status codes; `None` if it is empty or not within 100 to 599.
    pub fn new(low: u16, high: u16) -> Option<Self> {
        (100 <= low && low <= high && high <= 599).then_some(Self { low, high })
    }

    /// Returns whether `other` contains this whole range of status codes.
    pub fn is_within(self, other: Self) -> bool {
        other.contains(self.low) && other.contains(self.high)
    }

    /// Returns whether the range contains the status code `status`.
    pub fn contains(self, status: u16) -> bool {
        (self.low..=self.high).contains(&status)
    }
}

/// Writes the range as in settings: `200-399`, or `200` for a single status.
impl fmt::Display for StatusRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.low == self.high { write!(f, "{}", self.low) } else { write!(f, "{}-{}", self.low, self.high) }
    }
}

/// Settings of a TCP health check.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct TcpCheck {
    /// Bytes to send after connecting.
    pub send: Arc<[u8]>,
    /// Bytes that the response must contain. Empty: the connection is enough.
    pub expect: Arc<[u8]>,
}

/// Settings of a TLS health check.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct TlsCheck {
    /// Minimum number of days until the certificate expires. With fewer days, the node is degraded.
    pub min_days: u16,
}

impl Default for TlsCheck {
    fn default() -> Self {
        Self { min_days: 7 }
    }
}

/// Settings of a gRPC health check.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct GrpcCheck {
    /// The service to check. Empty: the whole server.
    pub service: Arc<str>,
}

/// Settings of an MQTT health check.
#[derive(Clone, Default, Eq, PartialEq)]
pub struct MqttCheck {
    /// User name with which the check logs in; `None`: anonymous login.
    pub user: Option<Arc<str>>,
    /// Password with which the check logs in.
    pub password: Option<Arc<[u8]>>,
}

impl fmt::Debug for MqttCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MqttCheck").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Settings of a PostgreSQL health check.
#[derive(Clone, Eq, PartialEq)]
pub struct PostgresCheck {
    /// User name with which the check logs in.
    pub user: Arc<str>,
    /// Password with which the check logs in.
    pub password: Option<Arc<[u8]>>,
    /// Database to connect to. The result is the same for all databases of a server.
    pub database: Arc<str>,
    /// Maximum replication lag. A replica that lags further behind is degraded.
    pub lag_max: Duration,
}

impl PostgresCheck {
    /// Default interval of PostgreSQL health checks. It is short because only the check detects a promotion, and writes
    /// must go to the new primary within two seconds.
    pub const INTERVAL_DEFAULT: Duration = Duration::from_secs(1);
}

impl Default for PostgresCheck {
    fn default() -> Self {
        let (user, database) = (Arc::from("evenkeel"), Arc::from("postgres"));
        Self { user, password: None, database, lag_max: Duration::from_secs(30) }
    }
}

impl fmt::Debug for PostgresCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresCheck")
            .field("user", &self.user)
            .field("database", &self.database)
            .field("lag_max", &self.lag_max)
            .finish_non_exhaustive()
    }
}

/// A health check of a pool's nodes.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Check {
    /// Name of the check, unique in its pool.
    pub name: CheckName,
    /// Type of the check, with its settings.
    pub kind: CheckKind,
    /// Port for the check; `None`: the port to which requests are sent.
    pub port: Option<NonZeroU16>,
    /// Encryption of the connection; `None`: as for requests.
    pub transport: Option<Transport>,
    /// True if the node speaks HTTP/2 at the port of the check. [`super::Pool::checks_of`] sets it.
    pub http2: bool,
    /// Takes a node down if it fails this check. A node that fails a check that is not critical is only degraded.
    pub critical: bool,
    /// Time between two checks of a stable node, ± 10 %. A shorter interval detects failures sooner, but causes more
    /// checks.
    pub interval: Duration,
    /// Timeout of one check.
    pub timeout: Duration,
    /// Number of successful checks in a row after which a node is up.
    pub rise: NonZeroU8,
    /// Number of failed checks in a row after which a node is down.
    pub fall: NonZeroU8,
}

impl Check {
    /// Default interval of health checks.
    pub const INTERVAL_DEFAULT: Duration = Duration::from_secs(5);
    /// Default timeout of health checks.
    pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
    /// Default number of successful health checks in a row after which a node is up.
    pub const RISE_DEFAULT: NonZeroU8 = NonZeroU8::new(2).unwrap();
    /// Default number of failed health checks in a row after which a node is down.
    pub const FALL_DEFAULT: NonZeroU8 = NonZeroU8::new(3).unwrap();

    /// Creates a health check of this type with default settings.
    pub fn of(kind: CheckKind) -> Self {
        Self {
            name: CheckName::of(&kind),
            kind,
            port: None,
            transport: None,
            http2: false,
            critical: true,
            interval: Self::INTERVAL_DEFAULT,
            timeout: Self::TIMEOUT_DEFAULT,
            rise: Self::RISE_DEFAULT,
            fall: Self::FALL_DEFAULT,
        }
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
        Self { kind: CheckKind::Http(HttpCheck::any_response()), port: None, ..self.clone() }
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
        NodeAddress { port, ..address.clone() }.authority()
    }
}

impl Default for Check {
    fn default() -> Self {
        Self::of(CheckKind::Tcp(TcpCheck::default()))
    }
}

/// The health checks of a pool: at least one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Checks(Vec<Arc<Check>>);

impl Checks {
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
    /// Host for which the certificate must be valid.
    pub host: Host,
    /// Value of the `Host` header if the check sets none.
    pub authority: Arc<str>,
}
