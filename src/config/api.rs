//! `[api]`: address, TLS and users of the API.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use evenkeel_core::login::{Credential, PasswordHash, TokenHash};
use evenkeel_core::model::bounds::API_USERS_MAX;
use evenkeel_core::model::{Cidr, LISTEN_ADDRESS, PoolName, UserName, port_for_hint};
use evenkeel_core::settings::{
    Choice, FILE, ListOf, SectionReader, SettingType, Text, ValueError, list, optional_table, parse_text, quote,
    section, table,
};
use evenkeel_core::sys::{self, NamedFile, Obstacle};
use evenkeel_proxy::ListenerTls;

use super::api_settings::{ApiSettings, InsecureSettingsError, ListenAddress};
use super::api_users::{RegisterScope, User, UserList, UserRole};

/// Maximum length of the path of a Unix socket in Linux, in bytes (`sockaddr_un`, without the final NUL).
const SOCKET_PATH_BYTES_MAX: usize = 107;

const LISTEN: Text<ListenAddress> =
    Text::new(
        "an IP address and a port, \"127.0.0.1:8080\" (port 0: any free port), or a socket, \
     \"unix:/run/evenkeel/api.sock\"",
        |text| match text.strip_prefix("unix:") {
            Some(path) if path.len() > SOCKET_PATH_BYTES_MAX => Err(ValueError::new(format!(
                "the path of a socket can have at most {SOCKET_PATH_BYTES_MAX} bytes"
            ))),
            Some(path) if path.starts_with('/') => Ok(ListenAddress::Unix(Arc::from(Path::new(path)))),
            Some(_) => Err(ValueError::new("the path of a socket must be absolute")
                .with_hint("write \"unix:/run/evenkeel/api.sock\"")),
            None => (LISTEN_ADDRESS.parse)(text)
                .map(ListenAddress::Ip)
                .map_err(|error| error.with_hint(format!("write \"127.0.0.1:{}\"", port_for_hint(text)))),
        },
        quote,
    );

section! {
    /// The keys of `[api]`.
    struct ApiKeys {
        /// Address of the API. An address that is not loopback requires TLS and a user. A socket is accessible to the
        /// user and the group that run the peer.
        listen: ListenAddress = LISTEN.default_value(ListenAddress::default()),
        /// TLS for connections from clients. Without this section, they do not use TLS.
        tls: Option<ListenerTls> = optional_table(|s| ListenerTls::read_with_default(s, &["http/1.1", "http/1.0"])),
        /// A person or program that may use the API. Without users, `without_users.role` says what the accounts of
        /// this machine may do. `/health` and `/api/openapi.json` never require a login.
        user: Vec<User> = list(read_user).at_most(API_USERS_MAX),
        /// Access while the API has no users.
        without_users: WithoutUsersKeys = table(WithoutUsersKeys::read),
    }
}

const ROLE_WITHOUT_USERS: Choice<UserRole> = Choice::new(&[
    ("viewer", UserRole::Viewer),
    ("operator", UserRole::Operator),
    ("admin", UserRole::Admin),
]);

section! {
    /// The keys of `[api.without_users]`. With a section of their own, the settings of the package have no `[api]`, so
    /// that the output of `evenkeel dashboard-setup` can be appended to them.
    struct WithoutUsersKeys {
        /// Role of everybody who connects to `api.listen`. The settings of the package have `"viewer"`. At the command
        /// socket, root and the user that runs the peer are always admins.
        role: Option<UserRole> =
            ROLE_WITHOUT_USERS.optional("admin for root, the peer's own account and a Unix socket; else viewer"),
    }
}

pub(super) fn read_api(s: &mut SectionReader<'_>) -> Option<ApiSettings> {
    let ApiKeys {
        listen,
        tls,
        user,
        without_users,
    } = ApiKeys::read(s)?;

    if let ListenAddress::Unix(socket) = &listen
        && let Some(obstacle) = Obstacle::check_new_entry(socket)
    {
        obstacle.warn(s, "listen", "the peer does not start");
    }

    if let Some(tls) = &tls
        && tls.server.certificates().next().is_none()
    {
        let hint = "write certificates = { certificate_file = \"api.pem\", key_file = \"api.key\" }";
        return s.reject("tls.certificates", "it is missing", hint);
    }

    match ApiSettings::new(listen, tls, UserList::of(user)) {
        Ok(settings) => Some(settings.with_role_without_users(without_users.role)),
        Err(error) => {
            s.error("listen", error.to_string(), hint_for_insecure_settings(error));
            None
        }
    }
}

fn hint_for_insecure_settings(error: InsecureSettingsError) -> &'static str {
    match error {
        InsecureSettingsError::NoUser => "add the [[api.user]] that `evenkeel passwd` prints, or listen on 127.0.0.1",
        InsecureSettingsError::NoTls => {
            "add [api.tls] with certificates = { certificate_file = \"/etc/evenkeel/api.pem\", key_file = \
             \"/etc/evenkeel/api.key\" }, or listen on 127.0.0.1"
        }
        InsecureSettingsError::TlsOfSocket => "remove [api.tls]",
    }
}

const PASSWORD: Text<PasswordHash> = Text::secret("an Argon2id hash, as printed by `evenkeel passwd`", parse_text);
const TOKEN: Text<TokenHash> = Text::secret(
    "the SHA-256 hash of a token, as printed by `evenkeel token`",
    parse_text,
);

const MOMENT: Text<SystemTime> = Text::new(
    "a date, \"2027-06-01\" (begins at 00:00 UTC), or a time, \"2027-06-01T12:00:00Z\"",
    |text| parse_time_or_date(text).ok_or_else(|| ValueError::new("it is neither a date nor a time")),
    |at| jiff::Timestamp::try_from(*at).map(|at| quote(&at)).unwrap_or_default(),
);

/// Parses a time, or a date, which stands for 00:00 UTC on that day.
pub(crate) fn parse_time_or_date(text: &str) -> Option<SystemTime> {
    if let Ok(time) = text.parse::<jiff::Timestamp>() {
        return Some(time.into());
    }

    let date: jiff::civil::Date = text.parse().ok()?;
    let midnight = date.to_zoned(jiff::tz::TimeZone::UTC).ok()?;
    Some(midnight.timestamp().into())
}

const REGISTER: &str = "role = \"register\"";
/// Maximum number of address ranges of a user.
const RANGES_MAX: usize = 64;

section! {
    /// The keys of `[[api.user]]`.
    struct UserKeys {
        /// Name of the user. Changes by this user appear under it in the log and in the history of the catalog.
        name: UserName = UserName::SETTING.required("ada").unique(),
        /// Role of the user. `viewer`: read. `operator`: also drain, move and check nodes, shift traffic away from
        /// regions, scale pools, run speed tests, purge the cache, silence alerts and test their receivers. `admin`:
        /// also change the catalog and the electors, and restart the peer. `register`: only register instances in
        /// `pool`. `purge`: only purge the cache.
        role: UserRole = Choice::new(&UserRole::ALL).required("viewer"),
        /// Hash of the password (HTTP Basic authentication).
        password_hash: Option<PasswordHash> = PASSWORD.optional("none"),
        /// File with the hash of the password on its first line, instead of `password_hash`.
        password_hash_file: Option<PathBuf> = FILE.optional("`password_hash`"),
        /// Hash of a token (Bearer authentication), instead of a password.
        token_sha256: Option<TokenHash> = TOKEN.optional("none"),
        /// File with the hash of the token on its first line, instead of `token_sha256`.
        token_sha256_file: Option<PathBuf> = FILE.optional("`token_sha256`"),
        /// Time at which the user's access ends.
        expires: Option<SystemTime> = MOMENT.optional("never"),
        /// The pool in which the user registers instances.
        pool: PoolName = (PoolName::SETTING.required("web").refers_to(&["pool"]))
            .only_with(REGISTER, role.map(|role| role == UserRole::Register)),
        /// Ranges in which an instance may register another address than the one from which it connects.
        addresses: Vec<Cidr> = (ListOf(Cidr::SETTING, RANGES_MAX).default_empty())
            .only_with(REGISTER, role.map(|role| role == UserRole::Register)),
    }
}

pub(super) fn read_user(s: &mut SectionReader<'_>) -> Option<User> {
    let keys = UserKeys::read(s)?;

    let hint = "write one of password_hash, password_hash_file, token_sha256 and token_sha256_file; `evenkeel passwd` \
        and `evenkeel token` print the values";
    let credential = match (
        keys.password_hash,
        keys.password_hash_file,
        keys.token_sha256,
        keys.token_sha256_file,
    ) {
        (Some(hash), None, None, None) => Credential::Password(hash),
        (None, Some(file), None, None) => {
            Credential::Password(NamedFile::new("password_hash_file", &file).parse_first_line(s, parse_text)?)
        }
        (None, None, Some(hash), None) => Credential::Token(hash),
        (None, None, None, Some(file)) => {
            Credential::Token(NamedFile::new("token_sha256_file", &file).parse_first_line(s, parse_text)?)
        }
        (None, None, None, None) => return s.reject("", "the user has neither a password nor a token", hint),
        _ => return s.reject("", "the user has more than one password or token", hint),
    };

    if keys.expires.is_some_and(|expiry| expiry <= sys::wall_now()) {
        s.warn(
            "expires",
            format!("this time has passed, so {} cannot log in anymore", keys.name),
        );
    }

    let registers = (keys.role == UserRole::Register).then_some(RegisterScope {
        pool: keys.pool,
        ranges: keys.addresses,
    });
    if registers.is_some() && matches!(credential, Credential::Password(_)) {
        return s.reject(
            "role",
            "this role needs a token",
            "create one with `evenkeel token --role register`",
        );
    }

    Some(User {
        name: keys.name,
        role: keys.role,
        credential,
        expires_at: keys.expires,
        registers,
    })
}
