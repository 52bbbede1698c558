//! Nodes that are proxies, and the login at them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::settings::{
    Choice, SectionReader, SettingType, Text, ValueError, check_printable, defaults, duration, inline, parse_secret,
    quote, section,
};

/// Setting type for the name of a user. SOCKS5 limits it to 255 bytes (RFC 1929), like the password.
const USER: Text<Arc<str>> = Text::new(
    "a string of 1 to 255 bytes without a colon",
    |text| {
        if text.contains(':') {
            Err(ValueError::new("it contains a colon"))
        } else {
            Ok(check_printable(text, 1, 255)?.into())
        }
    },
    quote,
);
const PASSWORD: Text<Arc<[u8]>> = Text::secret("a string of 1 to 255 bytes", |text| parse_secret(text, 1, 255));

/// The protocol of an exit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ExitProtocol {
    /// An HTTP proxy.
    Http,
    /// A SOCKS5 proxy.
    Socks5,
}

const PROTOCOL: Choice<ExitProtocol> = Choice::new(&[("http", ExitProtocol::Http), ("socks5", ExitProtocol::Socks5)]);

section! {
    /// The way in which proxy listeners use the nodes of a pool.
    #[derive(Clone, Debug, PartialEq)]
    pub struct ExitSettings {
        /// Protocol that the nodes speak, whichever the client uses.
        protocol: ExitProtocol = PROTOCOL.default("http"),
        /// The login at the nodes, if they need one.
        login: Option<ProxyLogin> = inline(read_login),
        /// Time that a node may take to reach the destination, while another one is left to try.
        timeout: Duration = duration("10ms", "5m").default("5s"),
    }
}

impl Default for ExitSettings {
    fn default() -> Self {
        defaults(Self::read)
    }
}

section! {
    /// The keys for the login at a node that is a proxy.
    struct LoginKeys {
        /// User name for the proxy.
        user: Option<Arc<str>> = USER.optional("none"),
        /// Password for the proxy.
        password: Option<Arc<[u8]>> = PASSWORD.optional("none"),
    }
}

pub(super) fn read_login(s: &mut SectionReader<'_>) -> Option<Option<ProxyLogin>> {
    match LoginKeys::read(s)? {
        LoginKeys {
            user: None,
            password: Some(_),
        } => s.reject("password", "a password needs a user name", "add user = \"...\""),
        LoginKeys { user, password } => Some(user.map(|user| ProxyLogin {
            user,
            password: password.unwrap_or_default(),
        })),
    }
}

/// A login for a proxy.
#[derive(Clone, Eq, PartialEq)]
pub struct ProxyLogin {
    /// User name for the login at the proxy.
    pub user: Arc<str>,
    /// Password for the login at the proxy.
    pub password: Arc<[u8]>,
}

/// Formats the login without its password.
impl fmt::Debug for ProxyLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProxyLogin")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}
