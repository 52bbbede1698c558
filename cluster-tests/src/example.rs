//! Runs the settings files in `deploy/examples`. Paths and addresses are replaced with those of the test machine. A
//! replacement fails if its text is missing, so that a test uses the same file as users.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use evenkeel_core::keys::ClusterKey;
use tempfile::TempDir;

use crate::certificates::Authority;
use crate::peer::Peer;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/examples");

const LOCATIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../src/core/geo/fixture.mmdb");

/// The replacement for a file or folder that an example names.
#[derive(Clone, Copy, Debug)]
enum Replacement {
    /// A certificate for this name. Its private key is in the file of [`Replacement::Key`].
    Certificate(&'static str),
    /// The private key of the preceding certificate.
    Key,
    /// A certificate for this name and its private key.
    Both(&'static str),
    /// An HTML page that contains its file name.
    Page,
    /// An empty folder.
    Folder,
    /// Nothing: the peer creates the file.
    Written,
    /// A new cluster key.
    ClusterKey,
    /// A small GeoIP file; `src/core/geo/fixture.md` lists its ranges.
    Locations,
}

/// The files and folders in the examples: example, path, replacement.
const REPLACEMENTS: [(&str, &str, Replacement); 23] = [
    (
        "nginx-app-with-api.toml",
        "/etc/nginx/ssl/portal.crt",
        Replacement::Certificate("portal.example.com"),
    ),
    ("nginx-app-with-api.toml", "/etc/nginx/ssl/portal.key", Replacement::Key),
    ("nginx-app-with-api.toml", "/var/www/portal/static", Replacement::Folder),
    (
        "nginx-app-with-api.toml",
        "/var/log/evenkeel/access.log",
        Replacement::Written,
    ),
    (
        "haproxy-app-with-api.toml",
        "/etc/ssl/certs/portal.pem",
        Replacement::Both("portal.example.com"),
    ),
    (
        "nginx-web-app.toml",
        "/etc/nginx/ssl/shop.crt",
        Replacement::Certificate("shop.example.com"),
    ),
    ("nginx-web-app.toml", "/etc/nginx/ssl/shop.key", Replacement::Key),
    ("nginx-web-app.toml", "/var/www/shop/static", Replacement::Folder),
    ("nginx-web-app.toml", "/var/www/shop/media", Replacement::Folder),
    (
        "nginx-web-app.toml",
        "/var/log/evenkeel/access.log",
        Replacement::Written,
    ),
    (
        "haproxy-web-app.toml",
        "/etc/haproxy/certs/shop.pem",
        Replacement::Both("shop.example.com"),
    ),
    (
        "haproxy-web-app.toml",
        "/etc/evenkeel/errors/400.html",
        Replacement::Page,
    ),
    (
        "haproxy-web-app.toml",
        "/etc/evenkeel/errors/403.html",
        Replacement::Page,
    ),
    (
        "haproxy-web-app.toml",
        "/etc/evenkeel/errors/408.html",
        Replacement::Page,
    ),
    (
        "haproxy-web-app.toml",
        "/etc/evenkeel/errors/500.html",
        Replacement::Page,
    ),
    (
        "haproxy-web-app.toml",
        "/etc/evenkeel/errors/502.html",
        Replacement::Page,
    ),
    (
        "haproxy-web-app.toml",
        "/etc/evenkeel/errors/503.html",
        Replacement::Page,
    ),
    (
        "haproxy-web-app.toml",
        "/etc/evenkeel/errors/504.html",
        Replacement::Page,
    ),
    (
        "aws-alb.toml",
        "/etc/evenkeel/shop.pem",
        Replacement::Certificate("shop.example.com"),
    ),
    ("aws-alb.toml", "/etc/evenkeel/shop.key", Replacement::Key),
    ("regions-dns.toml", "/etc/evenkeel/cluster.key", Replacement::ClusterKey),
    (
        "regions-dns.toml",
        "/var/lib/GeoIP/GeoLite2-Country.mmdb",
        Replacement::Locations,
    ),
    (
        "mqtt-dns.toml",
        "/var/lib/GeoIP/GeoLite2-Country.mmdb",
        Replacement::Locations,
    ),
];

/// An example adapted to the test machine.
#[derive(Debug)]
pub struct Example {
    name: String,
    text: String,
    machine: Machine,
}

/// The temporary files of an example.
#[derive(Debug)]
pub struct Machine {
    folder: TempDir,
    /// The authority that issued the certificates.
    pub authority: Authority,
}

/// A peer with the settings of an example.
#[derive(Debug)]
pub struct Running {
    /// The peer.
    pub peer: Peer,
    /// The temporary files of the example.
    pub machine: Machine,
}

impl Example {
    /// Returns the names of all examples.
    pub fn names() -> Vec<String> {
        let entries = std::fs::read_dir(FOLDER).expect("the folder of the examples");
        let mut names: Vec<String> = entries
            .map(|entry| {
                entry
                    .expect("can read the folder")
                    .file_name()
                    .to_string_lossy()
                    .into_owned()
            })
            .collect();
        names.sort();
        names
    }

    /// Reads an example and creates the files and folders that it names.
    #[track_caller]
    pub fn of(name: &str) -> Self {
        let text = std::fs::read_to_string(Path::new(FOLDER).join(name)).unwrap_or_else(|e| panic!("{name}: {e}"));
        let machine = Machine {
            folder: tempfile::tempdir().expect("can create a temporary folder"),
            authority: Authority::new(),
        };
        let mut example = Self {
            name: name.to_owned(),
            text,
            machine,
        };
        let mut key = String::new();
        for (_, path, made) in REPLACEMENTS.iter().filter(|(of, ..)| *of == name) {
            key = example.machine.make(path, *made, key);
            let replacement = example.machine.path(path);
            example = example.put(path, &replacement.display().to_string());
        }
        let foreign = example
            .settings()
            .find(|line| line.contains("\"/") || line.contains("file:/"));
        let foreign = foreign.filter(|line| !line.contains(&example.machine.folder.path().display().to_string()));
        assert!(
            foreign.is_none_or(is_request_path),
            "{name}: {foreign:?} contains a path outside the test folder"
        );
        example
    }

    /// Replaces all occurrences of a text; panics if there are none.
    #[track_caller]
    pub fn put(mut self, from: &str, to: &str) -> Self {
        assert!(self.text.contains(from), "{} has no {from}", self.name);
        self.text = self.text.replace(from, to);
        self
    }

    /// Lets the site of the example, if it has one, also serve the host `test`, which the clients of tests send.
    pub fn with_test_host(mut self) -> Self {
        for host in ["shop.example.com", "telemetry.example.com"] {
            // That of the site, and those of routes.
            for key in ["\nhost = ", "{ host = "] {
                self.text = self
                    .text
                    .replace(&format!("{key}{host:?}"), &format!("{key}[{host:?}, \"test\"]"));
            }
        }
        self
    }

    /// Replaces the address of a node everywhere.
    #[track_caller]
    pub fn node(mut self, address: &str, replacement: SocketAddr) -> Self {
        let quoted = format!("\"{replacement}\"");
        self = self.put(&format!("\"{address}\""), &quoted);
        // In `nodes`, the same address twice would be the same id twice.
        self.text = self.text.replace(&format!("{quoted}, {quoted}"), &quoted);
        self
    }

    /// Returns the addresses of all nodes and servers.
    pub fn addresses(&self) -> BTreeSet<String> {
        let mut addresses = BTreeSet::new();
        for line in self.settings() {
            if let Some((list, _)) = line.strip_prefix("nodes = [").and_then(|rest| rest.split_once(']')) {
                addresses.extend(list.split('"').skip(1).step_by(2).map(str::to_owned));
            } else if let Some((_, rest)) = line.split_once("address = \"") {
                addresses.extend(rest.split('"').next().map(str::to_owned));
            }
        }
        addresses
    }

    /// Returns the settings.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Writes the example to the temporary folder.
    pub fn write(&self) -> PathBuf {
        let file = self.machine.folder.path().join(&self.name);
        std::fs::write(&file, &self.text).expect("can write to the temporary folder");
        file
    }

    /// Starts a peer with listeners on free loopback ports and frequent health checks, so that tests do not have to
    /// wait.
    #[track_caller]
    pub fn start(mut self) -> Running {
        let mut listens: Vec<String> = self
            .settings()
            .filter(|line| line.starts_with("listen = "))
            .map(str::to_owned)
            .collect();
        listens.dedup();
        for line in listens.iter().filter(|line| !line.contains("127.0.0.1")) {
            let written = line.split('"').nth(1).expect("an address in quotes").to_owned();
            self = self.put(&format!("listen = \"{written}\""), "listen = \"127.0.0.1:0\"");
        }
        let foreign = self
            .addresses()
            .into_iter()
            .find(|address| !address.starts_with("127.0.0.1:"));
        assert!(
            foreign.is_none(),
            "{}: {foreign:?} is not the address of a test node",
            self.name
        );
        let mut variables = vec![("HEALTH_CHECK_INTERVAL", "250ms")];
        if !self.text.contains("[api]") {
            variables.push(("EVENKEEL_API_LISTEN", "127.0.0.1:0"));
        }
        Running {
            peer: Peer::start_file(&self.text, &variables),
            machine: self.machine,
        }
    }

    /// Returns the lines without comments and indentation.
    fn settings(&self) -> impl Iterator<Item = &str> {
        self.text
            .lines()
            .map(str::trim_start)
            .filter(|line| !line.starts_with('#'))
    }
}

/// Returns whether a line contains the path of a request, and not of a file.
fn is_request_path(line: &str) -> bool {
    ["path", "health", "when", "then"]
        .iter()
        .any(|key| line.starts_with(key))
        || line.contains("when.path")
}

impl Machine {
    /// Returns the replacement for a path in the example.
    pub fn path(&self, path: &str) -> PathBuf {
        self.folder.path().join(path.trim_start_matches('/'))
    }

    /// Creates a file or folder and its parent folder. Returns the private key of the last certificate.
    fn make(&self, path: &str, made: Replacement, key: String) -> String {
        let replacement = self.path(path);
        std::fs::create_dir_all(replacement.parent().expect("a path below a folder"))
            .expect("can create a folder in the temporary folder");
        let write = |text: &str| {
            std::fs::write(&replacement, text).expect("can write to the temporary folder");
            std::fs::set_permissions(&replacement, std::fs::Permissions::from_mode(0o600))
                .expect("can set the mode of the file");
        };
        match made {
            Replacement::Certificate(name) => {
                let (certificate, key) = self.authority.issue(&[name]);
                write(&certificate);
                return key;
            }
            Replacement::Key => write(&key),
            Replacement::Both(name) => {
                let (certificate, key) = self.authority.issue(&[name]);
                write(&format!("{certificate}{key}"));
            }
            Replacement::Page => {
                write(&format!(
                    "<p>{}</p>",
                    replacement.file_name().expect("the name is valid").display()
                ));
            }
            Replacement::Folder => {
                std::fs::create_dir(&replacement).expect("can create a folder in the temporary folder");
            }
            Replacement::Written => {}
            Replacement::ClusterKey => {
                write(&ClusterKey::generate().expect("can generate a cluster key").to_text());
            }
            Replacement::Locations => {
                std::fs::copy(LOCATIONS, &replacement).expect("can write to the temporary folder");
            }
        }
        key
    }
}
