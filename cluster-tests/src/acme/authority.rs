//! Real ACME servers: Pebble, the test server of Let's Encrypt, and `acme_server` of Caddy.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use serde_json::json;

use super::proxy::PROXY_PORT;
use crate::certificates::Authority;
use crate::process::{Process, Spawn};
use crate::raw::{RawClient, TlsClient};
use crate::wait::wait_for;

pub(super) const SERVER: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 14_000));
const PEBBLE_MANAGEMENT: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 15_000));
/// Pebble first searches for RSA keys. That takes a random time, and over 20 s on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The id and the key with which [`ServerKind::PebbleWithBinding`] binds accounts.
pub const BINDING_KEY: [&str; 2] = ["kid-1", "c2VjcmV0IG9mIHRoZSBhY2NvdW50IGJpbmRpbmcgaW4gdGVzdHM"];

/// The program and the settings of an ACME server.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ServerKind {
    /// Caddy.
    Caddy,
    /// Pebble, whose certificates are valid for this many seconds. It refuses `blocked.example.com`.
    Pebble(u32),
    /// Pebble, which creates accounts only with [`BINDING_KEY`].
    PebbleWithBinding,
}

impl ServerKind {
    pub(super) fn program(self) -> &'static str {
        if self == Self::Caddy { "caddy" } else { "pebble" }
    }
}

/// A running ACME server.
pub struct AcmeServer {
    kind: ServerKind,
    /// The root of the certificates that it issues, in PEM.
    pub root: String,
    _process: Process,
}

impl AcmeServer {
    /// Starts the server with a certificate of this authority for its own address.
    pub(super) fn start(kind: ServerKind, spawn: Spawn, authority: &Authority) -> Self {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let (certificate, key) = authority.issue_to(folder.path(), "server", &["localhost"]);
        let (file, storage) = (folder.path().join("settings"), folder.path().join("storage"));
        let (settings, spawn) = if kind == ServerKind::Caddy {
            let settings = format!(
                "{{\nadmin off\nauto_https off\nskip_install_trust\nstorage file_system {storage:?}\n}}\n\
                 https://localhost:{} {{\ntls {certificate:?} {key:?}\nacme_server\n}}\n",
                SERVER.port()
            );
            let spawn = ["HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME"]
                .iter()
                .fold(spawn, |spawn, name| spawn.env(name, &storage));
            (settings, spawn.args(["run", "--adapter", "caddyfile", "--config"]))
        } else {
            let settings = json!({ "pebble": {
                "listenAddress": SERVER, "managementListenAddress": PEBBLE_MANAGEMENT,
                "certificate": certificate, "privateKey": key, "httpPort": 80, "tlsPort": 443,
                "externalAccountBindingRequired": kind == ServerKind::PebbleWithBinding,
                "externalAccountMACKeys": { BINDING_KEY[0]: BINDING_KEY[1] },
                "domainBlocklist": ["blocked.example.com"],
                "certificateValidityPeriod": if let ServerKind::Pebble(seconds) = kind { seconds } else { 86_400 },
            }});
            let spawn = spawn
                .env("PEBBLE_VA_NOSLEEP", "1")
                .env("PEBBLE_WFE_NONCEREJECT", "0")
                .env("PEBBLE_AUTHZREUSE", "0");
            (settings.to_string(), spawn.arg("-config"))
        };
        fs::write(&file, settings).expect("can write to the temporary folder");
        let process = spawn.arg(file).start(folder);
        let client = authority.client("localhost");
        let (root, _) = wait_for("the ACME server", START_TIMEOUT, || {
            RawClient::try_connect_tls(SERVER, &client).ok()?;
            match kind {
                ServerKind::Caddy => fs::read(storage.join("pki/authorities/local/root.crt")).ok(),
                _ => Some(
                    RawClient::try_connect_tls(PEBBLE_MANAGEMENT, &client)
                        .ok()?
                        .get("/roots/0")
                        .body,
                ),
            }
        });
        Self {
            kind,
            root: String::from_utf8(root).expect("the root is PEM"),
            _process: process,
        }
    }

    /// Returns the URL of its directory at the proxy.
    pub fn directory(&self) -> String {
        let path = if self.kind == ServerKind::Caddy {
            "/acme/local/directory"
        } else {
            "/dir"
        };
        format!("https://localhost:{PROXY_PORT}{path}")
    }

    /// Returns a new client for this name, which trusts only this server's certificates.
    pub fn client(&self, name: &str) -> TlsClient {
        TlsClient::trusting(&self.root, name)
    }
}
