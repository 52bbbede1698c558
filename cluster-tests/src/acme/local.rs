//! A certificate authority for a peer that another harness runs.

use std::path::PathBuf;

use tempfile::TempDir;

use super::{AcmeServer, AuthorityProxy, ServerKind, spawn_with_resolver, start_resolver, write_resolver_file};
use crate::certificates::Authority;
use crate::need;
use crate::process::Process;

/// Pebble and its resolver on a loopback interface. All names below `p1.example.com` lead to the same host.
pub struct LocalAuthority {
    /// The ACME server.
    pub server: AcmeServer,
    ca_file: PathBuf,
    _proxy: AuthorityProxy,
    _resolver: Process,
    _folder: TempDir,
}

impl LocalAuthority {
    /// Starts the servers. The calling thread must be in a network namespace of its test.
    pub fn start() -> Self {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        write_resolver_file(folder.path());
        let spawn = spawn_with_resolver("pebble", &need::program("pebble"), folder.path());
        let authority = Authority::new();

        Self {
            server: AcmeServer::start(ServerKind::Pebble(86_400), spawn, &authority),
            ca_file: authority.write(folder.path()),
            _proxy: AuthorityProxy::start(&authority),
            _resolver: start_resolver(&need::program("unbound"), ""),
            _folder: folder,
        }
    }

    /// Returns the section of the settings with which a peer trusts the server.
    pub fn settings_section(&self) -> String {
        format!("[[tls]]\nname = 'authority'\nca_file = {:?}\n", self.ca_file)
    }

    /// Returns the section of the catalog with which sites get their certificates here.
    pub fn catalog_section(&self) -> String {
        let directory = self.server.directory();
        format!("[acme]\nemail = 'ops@example.com'\ndirectory = '{directory}'\ntls = 'authority'\n")
    }
}
