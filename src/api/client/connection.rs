//! Connection of a command to the API: address, credentials and TLS, from flags, the environment or a context.
//!
//! Passwords and tokens are never arguments, because every process of the machine can read the command line of another.

use std::fmt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use evenkeel_core::sys::{decode_by_byte_order_mark, decode_text};
use evenkeel_core::tls::{Authorities, ClientConfigs, client_configs_with_system_roots};
use rustls::ClientConfig;
use zeroize::Zeroizing;

use super::address::ApiAddress;
use super::contexts::{SavedContext, SavedContexts};
use super::peer_choice::PeerChoice;
use super::terminal;
use crate::config;

const HEADING: &str = "API connection";

/// Options for the connection to the API
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ApiConnection {
    /// API of a peer or site: host:port, https://host or unix:/path [default: the peer on this machine]
    #[arg(long, env = "EVENKEEL_API", value_name = "ADDRESS", help_heading = HEADING)]
    api: Option<ApiAddress>,
    /// API user; the password comes from --password-file, EVENKEEL_PASSWORD or a prompt
    #[arg(long, env = "EVENKEEL_USER", value_name = "NAME", help_heading = HEADING)]
    user: Option<String>,
    /// A file with the user's password
    #[arg(long, env = "EVENKEEL_PASSWORD_FILE", value_name = "FILE", help_heading = HEADING, hide_short_help = true)]
    password_file: Option<PathBuf>,
    /// File with an API token, instead of a user; EVENKEEL_TOKEN can hold the token itself
    #[arg(long, env = "EVENKEEL_TOKEN_FILE", value_name = "FILE", help_heading = HEADING, hide_short_help = true)]
    token_file: Option<PathBuf>,
    /// PEM file with the certificate of the API or of its CA; default: the system's trusted CAs
    #[arg(long, env = "EVENKEEL_CA_FILE", value_name = "FILE", help_heading = HEADING, hide_short_help = true)]
    ca_file: Option<PathBuf>,
    /// Context to use, see `evenkeel context`; the other options override it
    #[arg(long, env = "EVENKEEL_CONTEXT", value_name = "NAME", help_heading = HEADING, hide_short_help = true)]
    context: Option<String>,
    /// Address and credentials that these options result in. They are stored, so that a password is prompted for only
    /// once.
    #[arg(skip)]
    target: Arc<OnceLock<ApiTarget>>,
    /// The command socket of the peer at that address, once a command has needed it. It takes the place of `target`.
    #[arg(skip)]
    command_socket: Arc<OnceLock<ApiTarget>>,
}

/// Address and credentials for requests to the API.
#[derive(Debug)]
pub(crate) struct ApiTarget {
    pub(crate) address: ApiAddress,
    /// Value of the `Authorization` header; `None` if the request has no credentials.
    pub(crate) authorization: Option<Zeroizing<String>>,
    /// TLS configuration for connections to the API; `None` if its address does not use TLS.
    pub(crate) tls: Option<Arc<ClientConfig>>,
    pub(super) peers: PeerChoice,
}

/// Error in the connection options, with a hint.
#[derive(Debug)]
pub(crate) struct ConnectionOptionsError {
    pub(crate) message: String,
    pub(crate) hint: String,
}

impl ConnectionOptionsError {
    pub(crate) fn new(message: impl fmt::Display, hint: &str) -> Self {
        Self {
            message: message.to_string(),
            hint: hint.to_owned(),
        }
    }
}

impl From<ApiAddress> for ApiConnection {
    fn from(api: ApiAddress) -> Self {
        Self {
            api: Some(api),
            ..Self::default()
        }
    }
}

/// Writes the address of the API.
impl fmt::Display for ApiConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.target.get(), &self.api) {
            (Some(target), _) => target.address.fmt(f),
            (None, Some(api)) => api.fmt(f),
            (None, None) => f.write_str("the API"),
        }
    }
}

impl ApiConnection {
    /// Returns the address and credentials for requests. The first call reads files, and prompts for the password if no
    /// option has it.
    pub(crate) fn load_address_and_credentials(&self) -> Result<&ApiTarget, ConnectionOptionsError> {
        if let Some(target) = self.command_socket.get().or(self.target.get()) {
            return Ok(target);
        }
        let target = self.resolve()?;
        Ok(self.target.get_or_init(|| target))
    }

    /// Sends all further requests to this command socket, if the API is on this machine and this user may connect.
    /// Returns true if it does.
    pub(super) fn switch_to_command_socket(&self, path: PathBuf) -> bool {
        let is_local = self.target.get().is_some_and(|target| target.address.is_local());
        let is_open = || UnixStream::connect(&path).is_ok();
        if !is_local || !path.ends_with(config::COMMAND_SOCKET) || !is_open() {
            return false;
        }
        let target = ApiTarget {
            address: ApiAddress::Unix(path),
            authorization: None,
            tls: None,
            peers: PeerChoice::default(),
        };
        self.command_socket.set(target).is_ok()
    }

    /// Returns true if neither an option nor a context names an API, and the user may not use the socket of the peer on
    /// this machine.
    pub(crate) fn needs_other_user(&self) -> bool {
        let is_default = self
            .target
            .get()
            .is_some_and(|target| target.address == ApiAddress::on_this_machine());
        self.api.is_none() && is_default && ApiAddress::needs_other_user()
    }

    /// Returns the arguments with which another command gets the same connection. They contain no secrets.
    pub(crate) fn to_arguments(&self) -> Vec<String> {
        let path_text = |path: &PathBuf| path.display().to_string();
        let options = [
            ("--api", self.api.as_ref().map(ToString::to_string)),
            ("--context", self.context.clone()),
            ("--user", self.user.clone()),
            ("--password-file", self.password_file.as_ref().map(path_text)),
            ("--token-file", self.token_file.as_ref().map(path_text)),
            ("--ca-file", self.ca_file.as_ref().map(path_text)),
        ];

        let mut arguments = Vec::new();
        for (flag, value) in options {
            if let Some(value) = value {
                arguments.push(flag.to_owned());
                arguments.push(value);
            }
        }
        arguments
    }

    /// Determines the address, credentials and TLS settings. Flags and environment variables override the context.
    fn resolve(&self) -> Result<ApiTarget, ConnectionOptionsError> {
        // A context applies only to its own cluster, not to another address on the command line.
        let context = match (&self.api, &self.context) {
            (Some(_), None) => SavedContext::default(),
            (_, name) => SavedContexts::read()?.select(name.as_deref())?,
        };
        let is_token_for_other_address = self.api.is_some() && self.api != context.api && context.has_saved_token();
        let address = self
            .api
            .clone()
            .or(context.api)
            .unwrap_or_else(ApiAddress::on_this_machine);

        // User and credentials always come from the same place: the token of a context is not valid for a user from a
        // flag.
        let has_explicit_login =
            self.user.is_some() || self.token_file.is_some() || config::secret_variable("TOKEN").is_some();
        let login = if has_explicit_login {
            LoginOptions {
                user: self.user.clone(),
                password_file: self.password_file.clone(),
                token_file: self.token_file.clone(),
            }
        } else if is_token_for_other_address {
            return Err(ConnectionOptionsError::new(
                "Refused to send the saved token of the context to another address",
                "Leave out --api and EVENKEEL_API, or name a token with --token-file.",
            ));
        } else {
            LoginOptions {
                user: context.user,
                password_file: self.password_file.clone().or(context.password_file),
                token_file: context.token_file,
            }
        };

        let ca_file = self.ca_file.as_deref().or(context.ca_file.as_deref());
        let tls = if address.is_tls() {
            Some(tls_config(ca_file)?)
        } else {
            None
        };

        let authorization = authorization_header(login, &address)?;
        if authorization.is_some() && address.is_unencrypted_remote() {
            let hint = format!(
                "Use https://{}. Except on its own machine, a peer requires TLS.",
                address.authority()
            );
            return Err(ConnectionOptionsError::new(
                "Refused to send a password or token without TLS",
                &hint,
            ));
        }

        Ok(ApiTarget {
            address,
            authorization,
            tls,
            peers: PeerChoice::default(),
        })
    }
}

/// Who logs in, and where the password or the token is stored.
struct LoginOptions {
    user: Option<String>,
    password_file: Option<PathBuf>,
    token_file: Option<PathBuf>,
}

/// Returns the value of the `Authorization` header: a token if there is one, or else the user and password. Prompts for
/// a missing password. Returns `None` if there is neither a token nor a user.
fn authorization_header(
    login: LoginOptions,
    address: &ApiAddress,
) -> Result<Option<Zeroizing<String>>, ConnectionOptionsError> {
    let token = match &login.token_file {
        Some(file) => Some(read_first_line(file)?),
        None if login.user.is_none() => config::secret_variable("TOKEN"),
        None => None,
    };
    if let Some(token) = token {
        return bearer_header(&token, login.token_file.as_deref()).map(Some);
    }

    let Some(user) = login.user else { return Ok(None) };
    let password = read_password(login.password_file.as_deref(), &user, address)?;
    let credentials = Zeroizing::new(format!("{user}:{}", *password));
    Ok(Some(Zeroizing::new(format!(
        "Basic {}",
        STANDARD.encode(credentials.as_bytes())
    ))))
}

/// Returns the value of the `Authorization` header for a token from `file`, or else from `EVENKEEL_TOKEN`.
fn bearer_header(token: &str, file: Option<&Path>) -> Result<Zeroizing<String>, ConnectionOptionsError> {
    let token = token.trim();
    if !token.is_ascii() || token.contains(char::is_control) {
        let source = file.map_or("EVENKEEL_TOKEN".to_owned(), |file| file.display().to_string());
        return Err(ConnectionOptionsError::new(
            format_args!("The token in {source} contains a line break or another invalid character"),
            "Copy the token again, without any other text.",
        ));
    }
    Ok(Zeroizing::new(format!("Bearer {token}")))
}

/// Reads the password of a user from the first available source: `file`, `EVENKEEL_PASSWORD`, or a prompt.
fn read_password(
    file: Option<&Path>,
    user: &str,
    address: &ApiAddress,
) -> Result<Zeroizing<String>, ConnectionOptionsError> {
    if let Some(file) = file {
        return read_first_line(file);
    }
    if let Some(password) = config::secret_variable("PASSWORD") {
        return Ok(password);
    }

    terminal::prompt_password(&format!("Password for {user} at {address}: ")).map_err(|error| {
        ConnectionOptionsError::new(
            format_args!("Cannot prompt for the password of {user}: {error}"),
            "Use --password-file, or set EVENKEEL_PASSWORD.",
        )
    })
}

fn read_first_line(file: &Path) -> Result<Zeroizing<String>, ConnectionOptionsError> {
    let unreadable = |error: &dyn fmt::Display| {
        ConnectionOptionsError::new(
            format_args!("Cannot read {}: {error}", file.display()),
            "The first line of the file must contain the password or token.",
        )
    };

    let bytes = std::fs::read(file)
        .map(Zeroizing::new)
        .map_err(|error| unreadable(&error))?;
    let bytes = decode_by_byte_order_mark(&bytes).map_or(bytes, Zeroizing::new);
    let text = decode_text(&bytes).map_err(|error| unreadable(&error))?;

    let line = text.lines().next().unwrap_or_default().trim();
    if line.is_empty() {
        return Err(unreadable(&"the first line is empty"));
    }
    Ok(Zeroizing::new(line.to_owned()))
}

fn tls_config(ca_file: Option<&Path>) -> Result<Arc<ClientConfig>, ConnectionOptionsError> {
    let configs = match ca_file {
        None => client_configs_with_system_roots(),
        Some(file) => {
            let unusable = |error: &dyn fmt::Display| {
                ConnectionOptionsError::new(
                    format_args!("Cannot use {}: {error}", file.display()),
                    "The file must contain the certificate of the API or of its CA, in PEM format.",
                )
            };
            let pem = std::fs::read(file).map_err(|error| unusable(&error))?;
            let pem = decode_by_byte_order_mark(&pem).unwrap_or(pem);
            let authorities = Authorities::from_pem(&pem).map_err(|error| unusable(&error))?;
            ClientConfigs::with_authorities(&authorities)
        }
    };

    let configs = configs.map_err(|error| {
        ConnectionOptionsError::new(error, "Set --ca-file to the certificate of the API or of its CA.")
    })?;
    Ok(configs.http)
}

#[cfg(test)]
mod tests {
    use super::*;
    use evenkeel_testing::saved_forms;

    #[test]
    fn a_token_is_trimmed_and_its_error_does_not_show_it() {
        for token in ["evk_1", "evk_1\n", "evk_1\r\n"] {
            assert_eq!(*bearer_header(token, None).unwrap(), "Bearer evk_1");
        }
        for token in ["evk_1\nevk_2", "evk_1\u{1b}", "evk_1\u{200b}"] {
            assert_eq!(
                bearer_header(token, None).unwrap_err().message,
                "The token in EVENKEEL_TOKEN contains a line break or another invalid character"
            );
        }
    }

    #[test]
    fn a_password_or_token_file_may_have_any_common_encoding() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");
        for (form, bytes) in saved_forms("größe 7\n# a comment\n") {
            std::fs::write(&path, bytes).unwrap();
            let secret = read_first_line(&path).unwrap_or_else(|error| panic!("{form}: {}", error.message));
            assert_eq!(*secret, "größe 7", "{form}");
        }
        for (bytes, cause) in [
            (&b"gr\xf6\xdfe"[..], "line 1 is not valid UTF-8"),
            (b"\n", "the first line is empty"),
        ] {
            std::fs::write(&path, bytes).unwrap();
            let error = read_first_line(&path).unwrap_err();
            assert!(error.message.contains(cause), "{}", error.message);
        }
    }
}
