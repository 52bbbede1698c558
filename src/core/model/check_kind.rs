//! The types of health checks, and the keys that each of them has.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::bounds::CHECK_ANSWER_BYTES_MAX;
use super::http_check::HttpCheck;
use crate::model::{CommandName, DriverName};
use crate::settings::{
    Field, OneOf, SectionReader, SettingType, Text, check_length, check_printable, defaults, duration, inline, integer,
    is_one_of, parse_secret, quote, section,
};

/// Default user of a check that logs in to a database.
const DATABASE_USER: &str = "evenkeel";
const TYPE: OneOf = OneOf(&[
    "tcp", "http", "tls", "grpc", "mqtt", "mysql", "postgres", "docker", "exec", "none",
]);
const NAME: Text<Arc<str>> = Text::new(
    "a string of 1 to 1024 bytes",
    |text| Ok(check_printable(text, 1, 1_024)?.into()),
    quote,
);
const PASSWORD: Text<Arc<[u8]>> =
    Text::new(NAME.allowed, |text| parse_secret(text, 1, 1_024), SENT.show).hiding(|_| true);
const SERVICE: Text<Arc<str>> = Text::new(
    "a name such as \"shop.v1.Cart\", of at most 255 bytes",
    |text| Ok(check_printable(text, 0, 255)?.into()),
    quote,
);

const EXPECTED: Text<Arc<[u8]>> = Text::new(
    "a string of at most 64 KiB; escapes such as \\r\\n work",
    |text| Ok(check_length(text, 0, CHECK_ANSWER_BYTES_MAX)?.as_bytes().into()),
    |bytes| format!("{:?}", String::from_utf8_lossy(bytes)),
);

/// Setting type for the data that a TCP check sends. It may contain credentials, as in `AUTH` of Redis.
const SENT: Text<Arc<[u8]>> = Text::new(
    EXPECTED.allowed,
    |text| parse_secret(text, 0, CHECK_ANSWER_BYTES_MAX),
    |bytes| {
        if bytes.is_empty() {
            "\"\"".to_owned()
        } else {
            format!("({} bytes, not shown)", bytes.len())
        }
    },
)
.hiding(|_| true);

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

section! {
    /// The key `type` of a health check, and the keys that only some types have.
    struct KindKeys {
        /// Type of the check: a TCP connection, an HTTP request, a TLS handshake, the gRPC health checking protocol, a
        /// login to an MQTT broker (3.1.1) or a MySQL or MariaDB server, a query that tells whether a PostgreSQL server
        /// is a primary or a replica and how far it lags, the state of the node's container (`docker`), or a command
        /// (`exec`). With `none`, a node counts as up until requests to it fail. Checks use TLS if the node has an
        /// https address or `tls` is set.
        kind: &'static str = TYPE.default("tcp").named("type"),
        http: HttpCheck = inline(HttpCheck::read).only_with("type = \"http\"", is_one_of(kind, &["http"])),
        tcp: TcpCheck = inline(TcpCheck::read).only_with("type = \"tcp\"", is_one_of(kind, &["tcp"])),
        tls: TlsCheck = inline(TlsCheck::read).only_with("type = \"tls\"", is_one_of(kind, &["tls"])),
        grpc: GrpcCheck = inline(GrpcCheck::read).only_with("type = \"grpc\"", is_one_of(kind, &["grpc"])),
        /// User name for the login. For PostgreSQL, any role works. With `pg_monitor`, a replica that follows another
        /// timeline is detected at once, otherwise after some minutes. For MySQL, it is a user without privileges and
        /// password: `CREATE USER evenkeel`.
        user: Option<Arc<str>> = NAME
            .optional("none; for MySQL and PostgreSQL `evenkeel`")
            .only_with("type = \"mqtt\", \"mysql\" or \"postgres\"", is_one_of(kind, &["mqtt", "mysql", "postgres"])),
        /// Password of `user`.
        password: Option<Arc<[u8]>> = PASSWORD
            .optional("none")
            .only_with("type = \"mqtt\" or \"postgres\"", is_one_of(kind, &["mqtt", "postgres"])),
        postgres: PostgresCheck =
            inline(PostgresCheck::read).only_with("type = \"postgres\"", is_one_of(kind, &["postgres"])),
        /// The `[[driver]]` whose engine runs the containers of the nodes. It must be in the file of at least one peer,
        /// and all peers use the result that this engine reports.
        driver: DriverName = DriverName::SETTING
            .required("exits")
            .refers_to(&["driver"])
            .only_with("type = \"docker\"", is_one_of(kind, &["docker"])),
        /// The `[[command]]` that checks a node. It must be in the file of every peer. Its exit codes are those of
        /// Nagios plugins: 0 up, 1 degraded, 2 down, anything else unknown. The variables `EVENKEEL_NODE`,
        /// `EVENKEEL_HOST` and `EVENKEEL_PORT` tell it which node to check.
        command: CommandName = CommandName::SETTING
            .required("check-node")
            .refers_to(&["command"])
            .only_with("type = \"exec\"", is_one_of(kind, &["exec"])),
    }
}

impl CheckKind {
    pub(super) fn read(s: &mut SectionReader<'_>) -> Option<Self> {
        let KindKeys {
            kind,
            http,
            tcp,
            tls,
            grpc,
            user,
            password,
            postgres,
            driver,
            command,
        } = KindKeys::read(s)?;
        let database_user = || user.clone().unwrap_or_else(|| DATABASE_USER.into());

        Some(match kind {
            "tcp" => Self::Tcp(tcp),
            "http" => Self::Http(http),
            "tls" => Self::Tls(tls),
            "grpc" => Self::Grpc(grpc),
            "mqtt" if user.is_none() && password.is_some() => {
                return s.reject("password", "a password needs a user name", "add user = \"...\"");
            }
            "mqtt" => Self::Mqtt(MqttCheck { user, password }),
            "mysql" => Self::Mysql(database_user()),
            "postgres" => Self::Postgres(PostgresCheck {
                user: database_user(),
                password,
                ..postgres
            }),
            "docker" => Self::Docker(driver),
            "exec" => Self::Exec(command),
            _ => Self::None,
        })
    }
}

section! {
    /// Settings of a TCP health check.
    #[derive(Clone, Debug, Default, Eq, PartialEq)]
    pub struct TcpCheck {
        /// Data to send after connecting. Empty: nothing is sent.
        send: Arc<[u8]> = SENT.default_empty(),
        /// Text that the response must contain. `{node}` is replaced by the id of the node, as in `contains`. Empty: an
        /// accepted connection is enough.
        expect: Arc<[u8]> = EXPECTED.default_empty(),
    }
}

section! {
    /// Settings of a TLS health check.
    #[derive(Clone, Copy, Debug, Eq, PartialEq)]
    pub struct TlsCheck {
        /// A node whose certificate expires in fewer days is degraded and gets half of its weight.
        min_days: u16 = integer(0, 3_650).default(7),
    }
}

impl Default for TlsCheck {
    fn default() -> Self {
        defaults(Self::read)
    }
}

section! {
    /// Settings of a gRPC health check.
    #[derive(Clone, Debug, Default, Eq, PartialEq)]
    pub struct GrpcCheck {
        /// gRPC service to ask about. Empty: the server as a whole.
        service: Arc<str> = SERVICE.default_empty(),
    }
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
        f.debug_struct("MqttCheck")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

section! {
    /// Settings of a PostgreSQL health check.
    #[derive(Clone, Eq, PartialEq)]
    pub struct PostgresCheck {
        /// User name with which the check logs in.
        user: Arc<str> = Field::fixed(DATABASE_USER.into()),
        /// Password with which the check logs in.
        password: Option<Arc<[u8]>> = Field::fixed(None),
        /// Database to connect to. The result is the same for all databases.
        database: Arc<str> = NAME.default("postgres"),
        /// A replica that lags further behind is degraded and gets half of its weight.
        lag_max: Duration = duration("100ms", "24h").default("30s").named("max_lag"),
    }
}

impl Default for PostgresCheck {
    fn default() -> Self {
        defaults(Self::read)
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
