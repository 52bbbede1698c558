//! Builds the settings of a proxy. A test can start a peer with them, or nginx or HAProxy instead.

use std::fmt::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The settings of a proxy.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Settings in `[peer]`, one per line.
    pub peer: Vec<String>,
    /// The listeners.
    pub listeners: Vec<Listener>,
    /// The pools.
    pub pools: Vec<Pool>,
    /// The core to which the proxy is bound; `None` for any.
    pub core: Option<usize>,
}

/// `[[listener]]`.
#[derive(Clone, Debug)]
pub struct Listener {
    /// The name.
    pub name: String,
    /// The address to listen on; port 0 selects a free port.
    pub listen: SocketAddr,
    /// `http` or `tcp`.
    pub protocol: &'static str,
    /// The name of the pool.
    pub pool: String,
    /// Additional settings, one per line.
    pub lines: Vec<String>,
    /// A file with the certificate and private key for TLS; `None` for plain TCP.
    pub tls: Option<PathBuf>,
}

/// `[[pool]]`.
#[derive(Clone, Debug)]
pub struct Pool {
    /// The name.
    pub name: String,
    /// The value of `health`, in TOML; `None` for the default.
    pub health: Option<String>,
    /// Additional settings, one per line.
    pub lines: Vec<String>,
    /// The nodes.
    pub nodes: Vec<Node>,
}

/// `[[pool.node]]`.
#[derive(Clone, Debug)]
pub struct Node {
    /// The ID.
    pub id: String,
    /// The address.
    pub address: String,
    /// Additional settings, one per line.
    pub lines: Vec<String>,
}

impl Settings {
    /// Creates settings with a pool without health checks and a listener, both with this name. `protocol` is `http` or
    /// `tcp`.
    pub fn one(name: &str, protocol: &'static str, nodes: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self::default().serve(protocol, Pool::new(name).unchecked().nodes(nodes))
    }

    /// Adds a pool, and a listener with the same name.
    pub fn serve(mut self, protocol: &'static str, pool: Pool) -> Self {
        let (name, listen) = (pool.name.clone(), SocketAddr::from(([127, 0, 0, 1], 0)));
        self.listeners.push(Listener {
            name: name.clone(),
            listen,
            protocol,
            pool: name,
            lines: Vec::new(),
            tls: None,
        });
        self.pools.push(pool);
        self
    }

    /// Adds a line to `[peer]`.
    pub fn peer_line(mut self, line: impl Into<String>) -> Self {
        self.peer.push(line.into());
        self
    }

    /// Keeps the data folder of the peer in `folder`, so that it survives a restart.
    pub fn with_data_folder(self, folder: &Path) -> Self {
        self.peer_line(format!("data_dir = {:?}", folder.join("state")))
    }

    /// Adds a line to the last listener.
    pub fn listener_line(mut self, line: impl Into<String>) -> Self {
        self.listeners
            .last_mut()
            .expect("a listener was added")
            .lines
            .push(line.into());
        self
    }

    /// Enables TLS on the last listener. The file contains a certificate and its private key.
    pub fn over_tls(mut self, file: &Path) -> Self {
        self.listeners.last_mut().expect("a listener was added").tls = Some(file.to_owned());
        self
    }

    /// Adds a line to the last pool.
    pub fn pool_line(mut self, line: impl Into<String>) -> Self {
        self.pools.last_mut().expect("a pool was added").lines.push(line.into());
        self
    }

    /// Assigns a port to every listener with port 0. The port stays free while the proxy is down.
    pub fn with_fixed_ports(mut self) -> Self {
        for listener in &mut self.listeners {
            if listener.listen.port() == 0 {
                listener.listen = crate::ports::free();
            }
        }
        self
    }

    /// Returns the settings file of an Evenkeel peer.
    pub fn evenkeel_toml(&self) -> String {
        let mut text = String::from("[peer]\n");
        let mut add = |line: &str| writeln!(text, "{line}").expect("writing to a string cannot fail");
        // Otherwise, results would depend on the number of cores.
        if !self.peer.iter().any(|line| line.starts_with("workers")) {
            add("workers = 2");
        }
        self.peer.iter().for_each(|line| add(line));
        add(r#"[api]
listen = "127.0.0.1:0""#);
        for listener in &self.listeners {
            let Listener {
                name,
                listen,
                protocol,
                pool,
                lines,
                tls,
            } = listener;
            add(&format!(
                r#"[[listener]]
name = {name:?}
listen = "{listen}"
protocol = {protocol:?}
pool = {pool:?}"#
            ));
            lines.iter().for_each(|line| add(line));
            if let Some(file) = tls {
                add(&format!(
                    "[listener.tls]\ncertificates = {{ certificate_file = {file:?} }}"
                ));
            }
        }
        for pool in &self.pools {
            add(&format!("[[pool]]\nname = {:?}", pool.name));
            if let Some(health) = &pool.health {
                add(&format!("health = {health}"));
            }
            pool.lines.iter().for_each(|line| add(line));
            for node in &pool.nodes {
                add(&format!(
                    "[[pool.node]]\nid = {:?}\naddress = {:?}",
                    node.id, node.address
                ));
                node.lines.iter().for_each(|line| add(line));
            }
        }
        text
    }
}

impl Pool {
    /// Creates a pool with default settings.
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            health: None,
            lines: Vec::new(),
            nodes: Vec::new(),
        }
    }

    /// Disables health checks.
    pub fn unchecked(self) -> Self {
        self.checked("{ type = \"none\" }")
    }

    /// Sets the health check, in TOML.
    pub fn checked(mut self, health: &str) -> Self {
        self.health = Some(health.to_owned());
        self
    }

    /// Checks `GET /health` often, so that a test does not have to wait long. The timeout is far longer than a response
    /// takes on a busy machine.
    pub fn checked_fast(self) -> Self {
        self.checked(
            "{ type = \"http\", path = \"/health\", interval = \"250ms\", timeout = \"3s\", rise = 1, fall = 2 }",
        )
    }

    /// Adds a setting.
    pub fn line(mut self, line: impl Into<String>) -> Self {
        self.lines.push(line.into());
        self
    }

    /// Adds nodes with the IDs `<pool>-1`, `<pool>-2` and so on.
    pub fn nodes(mut self, addresses: impl IntoIterator<Item = SocketAddr>) -> Self {
        for address in addresses {
            self = self.node(&address.to_string(), &[]);
        }
        self
    }

    /// Adds a node with additional settings.
    pub fn node(mut self, address: &str, lines: &[&str]) -> Self {
        let id = format!("{}-{}", self.name, self.nodes.len() + 1);
        let lines = lines.iter().map(|&line| line.to_owned()).collect();
        self.nodes.push(Node {
            id,
            address: address.to_owned(),
            lines,
        });
        self
    }

    /// Returns whether health checks are enabled.
    pub fn is_checked(&self) -> bool {
        self.health.as_ref().is_none_or(|health| !health.contains("\"none\""))
    }
}
