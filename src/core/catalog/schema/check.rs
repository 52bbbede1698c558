//! `health`: the health checks for the nodes of a pool.

use std::collections::HashSet;
use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::Duration;

use super::Overrides;
use super::http_check::{STATUSES, read_http};
use crate::catalog::secret::reject_hidden_secret;
use crate::document::{
    Bool, Choice, DocumentFault, DurationRange, Integer, SectionReader, SettingType, Text, ValueContent, ValueError,
    integer, name_type, quote,
};
use crate::model::bounds::{CHECK_ANSWER_BYTES_MAX, CHECKS_PER_POOL_MAX};
use crate::model::{
    Check, CheckKind, CheckName, Checks, GrpcCheck, MqttCheck, PostgresCheck, TcpCheck, TlsCheck, TlsName, Transport,
};

/// Default user of a MySQL health check.
const MYSQL_USER: &str = "evenkeel";
/// Maximum length of user names and passwords for health checks, in bytes. Longer ones are probably a mistake.
const CREDENTIAL_BYTES_MAX: usize = 1_024;
const MS_10: Duration = Duration::from_millis(10);
const MINUTES_5: Duration = Duration::from_secs(300);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Allowed time between two health checks of a node.
pub const INTERVAL: DurationRange = DurationRange(Duration::from_millis(100), HOUR);

#[derive(Clone, Copy, PartialEq)]
enum CheckType {
    Tcp,
    Http,
    Tls,
    Grpc,
    Mqtt,
    Mysql,
    Postgres,
    Docker,
    Exec,
    None,
}

const TYPE: Choice<CheckType> = Choice {
    words: &[
        ("tcp", CheckType::Tcp),
        ("http", CheckType::Http),
        ("tls", CheckType::Tls),
        ("grpc", CheckType::Grpc),
        ("mqtt", CheckType::Mqtt),
        ("mysql", CheckType::Mysql),
        ("postgres", CheckType::Postgres),
        ("docker", CheckType::Docker),
        ("exec", CheckType::Exec),
        ("none", CheckType::None),
    ],
    aliases: &[],
};

pub(super) const BYTES: Text<Arc<[u8]>> = Text::new(
    "a string of at most 64 KiB; escapes such as \\r\\n work",
    |text| {
        if text.len() > CHECK_ANSWER_BYTES_MAX {
            return Err(ValueError::new(format!("it is longer than {CHECK_ANSWER_BYTES_MAX} bytes")));
        }
        Ok(Arc::from(text.as_bytes()))
    },
    |bytes| format!("{:?}", String::from_utf8_lossy(bytes)),
);

/// Data that a TCP health check sends. It may contain credentials, as in `AUTH` of Redis or `LOGIN` of a mail server.
const BYTES_SENT: Text<Arc<[u8]>> = Text {
    parse: |text| (BYTES.parse)(reject_hidden_secret(text)?),
    show: |bytes| if bytes.is_empty() { "\"\"".to_owned() } else { format!("({} bytes, not shown)", bytes.len()) },
    secret: true,
    ..BYTES
};

/// Number of failed health checks in a row after which a node is down.
pub const FALL: Integer<NonZeroU8> = integer(1, 255);

const USER: Text<Arc<str>> = Text::new(
    "a string of 1 to 1024 bytes",
    |text| match text.len() {
        0 => Err(ValueError::new("it is empty").with_hint("leave the key out")),
        1..=CREDENTIAL_BYTES_MAX if !text.chars().any(char::is_control) => Ok(Arc::from(text)),
        1..=CREDENTIAL_BYTES_MAX => Err(ValueError::new("it contains a control character")),
        _ => Err(ValueError::new(format!("it is longer than {CREDENTIAL_BYTES_MAX} bytes"))),
    },
    quote,
);

const SERVICE: Text<Arc<str>> = Text::new(
    "a name such as \"shop.v1.Cart\", of at most 255 bytes",
    |text| match text.len() {
        0..=255 if !text.chars().any(char::is_control) => Ok(Arc::from(text)),
        0..=255 => Err(ValueError::new("it contains a control character")),
        _ => Err(ValueError::new("it is longer than 255 bytes")),
    },
    quote,
);

const PASSWORD: Text<Arc<[u8]>> = Text {
    allowed: "a string of 1 to 1024 bytes",
    parse: |text| match reject_hidden_secret(text)?.len() {
        0 => Err(ValueError::new("it is empty").with_hint("leave the key out")),
        1..=CREDENTIAL_BYTES_MAX => Ok(Arc::from(text.as_bytes())),
        _ => Err(ValueError::new(format!("it is longer than {CREDENTIAL_BYTES_MAX} bytes"))),
    },
    ..BYTES_SENT
};

/// Setting type for the encryption of a health check: `true`, `false`, or the name of a TLS profile.
struct CheckTransport;

const TLS: CheckTransport = CheckTransport;

impl SettingType for CheckTransport {
    type Out = Transport;

    fn allowed(&self) -> String {
        "true, false, or the name of a [[tls]] profile".to_owned()
    }

    fn parse_value(&self, content: &ValueContent) -> Result<Transport, ValueError> {
        match content {
            ValueContent::Text(_) | ValueContent::Word(_) => {
                name_type::<TlsName>().parse_value(content).map(Transport::Profile)
            }
            _ => Ok(if Bool.parse_value(content)? { Transport::Tls } else { Transport::Plain }),
        }
    }

    fn format_value(&self, value: &Transport) -> String {
        match value {
            Transport::Plain => "false".to_owned(),
            Transport::Tls => "true".to_owned(),
            Transport::Profile(name) => quote(name),
        }
    }
}

fn read_check(s: &mut SectionReader<'_, '_, '_>, over: &Overrides) -> Check {
    let check_type = s.read_key_if_valid(
        "type",
        &TYPE,
        CheckType::Tcp,
        "How nodes are checked: by a TCP connection, an HTTP request, a TLS handshake, the gRPC health checking \
         protocol, a login to an MQTT broker (3.1.1) or a MySQL or MariaDB server, a query that tells whether a \
         PostgreSQL server is a primary or a replica and how far it lags, the state of the node's container \
         (`docker`), or a command (`exec`). With `none`, a node counts as up until requests to it fail. Checks use \
         TLS if the node has an https address or `tls` is set.",
    );
    let kind = read_kind(s, check_type);
    correct_hints(s, check_type);
    let check = s.with_condition(check_type != Some(CheckType::None), "a type other than \"none\"", |s| Check {
        http2: false,
        name: s.read_key_with_derived_default(
            "name",
            &name_type(),
            CheckName::of(&kind),
            "`type`",
            "Name of the check, to tell several checks of a pool apart.",
        ),
        port: s.read_optional(
            "port",
            &integer(1, 65_535),
            "the port of the node's address",
            "Port for the check, if the node reports its health on another port than the one for requests. The port \
             for requests is then tested only after a request has failed. Single nodes can set `check_port` instead.",
        ),
        transport: s.read_optional(
            "tls",
            &TLS,
            "as for requests",
            "TLS for the check. `true`: TLS with the CA certificates of the system. A name: the `[[tls]]` profile of \
             that name in the file of each peer. `false`: no TLS.",
        ),
        critical: s.read_key(
            "critical",
            &Bool,
            true,
            "Whether a node that fails this check is down. With `false`, it is only degraded and gets half of its \
             weight.",
        ),
        interval: s.read_key_with_override(
            "interval",
            &INTERVAL,
            if matches!(kind, CheckKind::Postgres(_)) {
                PostgresCheck::INTERVAL_DEFAULT
            } else {
                Check::INTERVAL_DEFAULT
            },
            "Time between two checks of a stable node, ± 10 %. A shorter interval detects failures sooner, but causes \
             more checks. A node whose state is changing is checked more often in any case. For type `postgres`, the \
             default is `\"1s\"`, because only the check detects a promotion.",
            over.interval.as_ref(),
        ),
        timeout: s.read_key(
            "timeout",
            &DurationRange(MS_10, MINUTES_5),
            Check::TIMEOUT_DEFAULT,
            "Timeout of one check.",
        ),
        rise: s.read_key::<Integer<NonZeroU8>>(
            "rise",
            &integer(1, 255),
            Check::RISE_DEFAULT,
            "Successful checks in a row after which a node that is down is up again.",
        ),
        fall: s.read_key_with_override(
            "fall",
            &FALL,
            Check::FALL_DEFAULT,
            "Failed checks in a row after which a node is down.",
            over.fall.as_ref(),
        ),
        kind,
    });
    warn_of_unused_keys(s, &check);
    check
}

/// Corrects the hints for two keys that users of other programs expect to work in another way: `expect` of HAProxy, and
/// a `command` with the program itself.
fn correct_hints(s: &mut SectionReader<'_, '_, '_>, check_type: Option<CheckType>) {
    if !s.reader().is_settings_file() {
        return;
    }
    let is_free = !s.is_set("statuses") && !s.is_set("contains");
    let (expect, command) = (s.key_path("expect"), s.key_path("command"));
    let faults = &mut s.reader().faults.faults;
    if check_type == Some(CheckType::Http)
        && is_free
        && let Some(fault) = faults.iter_mut().find(|fault| fault.key == expect)
        && let Some(value) = fault.found.as_deref().and_then(|found| found.strip_prefix("expect = "))
    {
        let is_status = (STATUSES.parse)(value.trim_matches('"')).is_ok();
        fault.hint = Some(format!("write {} = {value}", if is_status { "statuses" } else { "contains" }));
    }
    if check_type == Some(CheckType::Exec)
        && let Some(fault) = faults.iter_mut().find(|fault| fault.key == command)
        && fault.found.as_ref().is_some_and(|found| found.contains('/'))
    {
        fault.hint = Some("add a [[command]] with this program, and write its name here".to_owned());
    }
}

/// Warns of keys that have no effect with this type of health check.
fn warn_of_unused_keys(s: &mut SectionReader<'_, '_, '_>, check: &Check) {
    let is_docker = matches!(check.kind, CheckKind::Docker(_));
    let is_exec = matches!(check.kind, CheckKind::Exec(_));
    let is_tls_off = matches!(check.kind, CheckKind::Tls(_)) && check.transport == Some(Transport::Plain);
    for (key, is_unused, reason) in [
        ("port", is_docker, "the container engine reports the state of the node"),
        ("tls", is_docker, "the container engine reports the state of the node"),
        ("tls", is_exec, "the command connects to the node itself"),
        ("tls", is_tls_off, "a check of type \"tls\" always uses TLS"),
    ] {
        if is_unused && s.is_set(key) {
            let (origin, path) = (s.key_origin(key), s.key_path(key));
            s.reader().report_warning(origin, path, format!("it has no effect, because {reason}; remove it"));
        }
    }
}

/// Reads the keys that only some types of health checks have. `check_type` is `None` if it is invalid; then all of
/// these keys are allowed.
fn read_kind(s: &mut SectionReader<'_, '_, '_>, check_type: Option<CheckType>) -> CheckKind {
    let is = |expected: CheckType| check_type.is_none_or(|check_type| check_type == expected);
    let http = s.with_condition(is(CheckType::Http), "type = \"http\"", read_http);
    let tcp = s.with_condition(is(CheckType::Tcp), "type = \"tcp\"", read_tcp);
    let tls = s.with_condition(is(CheckType::Tls), "type = \"tls\"", |s| TlsCheck {
        min_days: s.read_key(
            "min_days",
            &integer(0, 3_650),
            TlsCheck::default().min_days,
            "A node whose certificate expires in fewer days is degraded and gets half of its weight.",
        ),
    });
    let service = s.with_condition(is(CheckType::Grpc), "type = \"grpc\"", |s| {
        s.read_key("service", &SERVICE, Arc::default(), "gRPC service to ask about. Empty: the server as a whole.")
    });
    let (user, password) = read_login(s, check_type);
    let postgres = s.with_condition(is(CheckType::Postgres), "type = \"postgres\"", |s| {
        read_postgres(s, user.clone(), password.clone())
    });
    let driver = s.with_condition(is(CheckType::Docker), "type = \"docker\"", |s| {
        s.read_optional(
            "driver",
            &name_type(),
            "required",
            "The `[[driver]]` whose engine runs the containers of the nodes. It must be in the file of at least one \
             peer, and all peers use the result that this engine reports.",
        )
    });
    if check_type == Some(CheckType::Docker) {
        report_if_missing(
            s,
            "driver",
            "add driver = \"exits\", with the name of the [[driver]] that runs the containers",
        );
    }
    let command = s.with_condition(is(CheckType::Exec), "type = \"exec\"", |s| {
        s.read_optional(
            "command",
            &name_type(),
            "required",
            "The `[[command]]` that checks a node. It must be in the file of every peer. Its exit codes are those of \
             Nagios plugins: 0 up, 1 degraded, 2 down, anything else unknown. The variables `EVENKEEL_NODE`, \
             `EVENKEEL_HOST` and `EVENKEEL_PORT` tell it which node to check.",
        )
    });
    if check_type == Some(CheckType::Exec) {
        report_if_missing(s, "command", "add command = \"check-node\", with the name of a [[command]]");
    }
    match check_type.unwrap_or(CheckType::Tcp) {
        CheckType::Tcp => CheckKind::Tcp(tcp),
        CheckType::Http => CheckKind::Http(http),
        CheckType::Tls => CheckKind::Tls(tls),
        CheckType::Grpc => CheckKind::Grpc(GrpcCheck { service }),
        CheckType::Mqtt => CheckKind::Mqtt(MqttCheck { user, password }),
        CheckType::Mysql => CheckKind::Mysql(user.unwrap_or_else(|| MYSQL_USER.into())),
        CheckType::Postgres => CheckKind::Postgres(postgres),
        CheckType::Docker => driver.map_or(CheckKind::None, CheckKind::Docker),
        CheckType::Exec => command.map_or(CheckKind::None, CheckKind::Exec),
        CheckType::None => CheckKind::None,
    }
}

/// Reports an error if a key that this type of health check requires is not set.
fn report_if_missing(s: &mut SectionReader<'_, '_, '_>, key: &str, hint: &str) {
    if !s.is_set(key) && !s.reader().is_damaged() && !s.has_misspelling_of(key) {
        let fault = DocumentFault::new(s.origin(), s.key_path(key), "it is missing").with_hint(hint);
        s.reader().report_fault(fault);
    }
}

fn read_tcp(s: &mut SectionReader<'_, '_, '_>) -> TcpCheck {
    TcpCheck {
        send: s.read_key("send", &BYTES_SENT, Arc::default(), "Data to send after connecting. Empty: nothing is sent."),
        expect: s.read_key(
            "expect",
            &BYTES,
            Arc::default(),
            "Text that the response must contain. `{node}` is replaced by the id of the node, as in `contains`. \
             Empty: an accepted connection is enough.",
        ),
    }
}

/// User name and password of a health check. Each is `None` if it is missing or invalid.
type Login = (Option<Arc<str>>, Option<Arc<[u8]>>);

fn read_login(s: &mut SectionReader<'_, '_, '_>, check_type: Option<CheckType>) -> Login {
    let is_one_of = |types: &[CheckType]| check_type.is_none_or(|check| types.contains(&check));
    let has_users = is_one_of(&[CheckType::Mqtt, CheckType::Mysql, CheckType::Postgres]);
    let user = s.with_condition(has_users, "type = \"mqtt\", \"mysql\" or \"postgres\"", |s| {
        s.read_optional(
            "user",
            &USER,
            "none; for MySQL and PostgreSQL `evenkeel`",
            "User name for the login. For PostgreSQL, any role works. With `pg_monitor`, a replica that follows \
             another timeline is detected at once, otherwise after some minutes. For MySQL, it is a user without \
             privileges and password: `CREATE USER evenkeel`.",
        )
    });
    let has_passwords = is_one_of(&[CheckType::Mqtt, CheckType::Postgres]);
    let password = s.with_condition(has_passwords, "type = \"mqtt\" or \"postgres\"", |s| {
        s.read_optional("password", &PASSWORD, "none", "Password of `user`.")
    });
    if !s.is_set("user") && password.is_some() && check_type != Some(CheckType::Postgres) {
        let fault =
            DocumentFault::new(s.key_origin("password"), s.key_path("password"), "a password needs a user name");
        s.reader().report_fault(fault.with_hint("add user = \"evenkeel\", with the name of the user"));
    }
    (user, password)
}

fn read_postgres(
    s: &mut SectionReader<'_, '_, '_>,
    user: Option<Arc<str>>,
    password: Option<Arc<[u8]>>,
) -> PostgresCheck {
    let default = PostgresCheck::default();
    PostgresCheck {
        database: s.read_key(
            "database",
            &USER,
            default.database,
            "Database to connect to. The result is the same for all databases.",
        ),
        lag_max: s.read_key(
            "max_lag",
            &DurationRange(Duration::from_millis(100), DAY),
            default.lag_max,
            "A replica that lags further behind is degraded and gets half of its weight.",
        ),
        user: user.unwrap_or(default.user),
        password,
    }
}

/// Reads all health checks of a pool.
pub(super) fn read_checks(s: &mut SectionReader<'_, '_, '_>, over: &Overrides) -> Checks {
    const DOC: &str = "Health checks for the nodes of a pool. Can also be written as `health = { type = \"http\", ... \
                       }`, or as `[[pool.health]]` for up to 8 checks, of which the worst result counts. Without this \
                       section, a TCP connection is opened every 5 s.";
    let read: Vec<Check> = if s.is_set("health") {
        s.one_or_more("health", CHECKS_PER_POOL_MAX, DOC, |s| read_check(s, over))
    } else {
        vec![s.table("health", DOC, |s| read_check(s, over))]
    };
    let mut names = HashSet::new();
    if let Some(twice) = read.iter().find(|check| !names.insert(&check.name)) {
        let message = format!("two checks have the name {}", twice.name);
        let fault = DocumentFault::new(s.key_origin("health"), s.key_path("health"), message);
        s.reader().report_fault(fault.with_hint("give one of them another `name`"));
    }
    if read.len() > 1 && read.iter().any(|check| check.kind == CheckKind::None) {
        let fault = DocumentFault::new(
            s.key_origin("health"),
            s.key_path("health"),
            "a check of type \"none\" cannot be combined with others",
        );
        s.reader().report_fault(fault.with_hint("remove the check of type \"none\""));
    }
    Checks::new(read).unwrap_or_default()
}
