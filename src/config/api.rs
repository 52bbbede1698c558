//! `[api]`: address, TLS and users of the API.

use std::path::Path;
use std::sync::Arc;

use evenkeel_core::model::bounds::API_USERS_MAX;
use evenkeel_core::model::{LISTEN_ADDRESS, port_for_hint};
use evenkeel_core::settings::{SectionReader, SettingType, Text, ValueError, list, optional_table, quote, section};
use evenkeel_core::sys::Obstacle;
use evenkeel_proxy::ListenerTls;

use super::api_user::read_user;
use crate::api::access::{User, UserList};
use crate::api::{InsecureSettingsError, ListenAddress, Settings};

/// Maximum length of the path of a Unix socket in Linux, in bytes (`sockaddr_un`, without the final NUL).
const SOCKET_PATH_BYTES_MAX: usize = 107;

const LISTEN: Text<ListenAddress> =
    Text::new(
        "an IP address and a port, \"127.0.0.1:8080\" (port 0: any free port), or a socket, \
     \"unix:/run/evenkeel/api.sock\"",
        |text| match text.strip_prefix("unix:") {
            Some(path) if path.len() > SOCKET_PATH_BYTES_MAX => {
                Err(ValueError::new(format!("the path of a socket can have at most {SOCKET_PATH_BYTES_MAX} bytes")))
            }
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
        /// A person or program that may use the API. Without users, everybody who can connect to the API from this
        /// machine has full access. `/health` and `/api/openapi.json` never require a login.
        user: Vec<User> = list(read_user).at_most(API_USERS_MAX),
    }
}

pub(super) fn read_api(s: &mut SectionReader<'_>) -> Option<Settings> {
    let ApiKeys { listen, tls, user } = ApiKeys::read(s)?;
    if let ListenAddress::Unix(socket) = &listen
        && let Some(obstacle) = Obstacle::check_new_entry(socket)
    {
        obstacle.warn(s, "listen", "the peer does not start");
    }
    if tls.as_ref().is_some_and(|tls| tls.server.certificates().next().is_none()) {
        let hint = "write certificates = { certificate_file = \"api.pem\", key_file = \"api.key\" }";
        return s.reject("tls.certificates", "it is missing", hint);
    }
    Settings::new(listen, tls, UserList::of(user))
        .map_err(|error| {
            let hint = match error {
                InsecureSettingsError::NoUser => {
                    "add the [[api.user]] that `evenkeel passwd` prints, or listen on 127.0.0.1"
                }
                InsecureSettingsError::NoTls => {
                    "add [api.tls] with certificates = { certificate_file = \"/etc/evenkeel/api.pem\", key_file = \
                     \"/etc/evenkeel/api.key\" }, or listen on 127.0.0.1"
                }
                InsecureSettingsError::TlsOfSocket => "remove [api.tls]",
            };
            s.error("listen", error.to_string(), hint);
        })
        .ok()
}
