//! Runs real forward proxies: tinyproxy for HTTP, and microsocks for SOCKS5.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;

use rustix::process::Signal;

use crate::network::Host;
use crate::process::{Process, Spawn};
use crate::wait::WAIT_TIMEOUT;
use crate::{need, ports};

/// A running proxy.
#[derive(Debug)]
pub struct ForwardProxy {
    address: SocketAddr,
    process: Process,
}

/// The user name and password that a proxy requires, if any.
pub type Login<'l> = Option<(&'l str, &'l str)>;

impl ForwardProxy {
    /// Starts an HTTP proxy on loopback. `tunnels_to` is the only port to which it opens tunnels.
    pub fn http(login: Login<'_>, tunnels_to: Option<u16>) -> Self {
        Self::http_from(Ipv4Addr::LOCALHOST, login, tunnels_to)
    }

    /// Starts an HTTP proxy like [`Self::http`], whose connections leave from this loopback address.
    pub fn http_from(source: Ipv4Addr, login: Login<'_>, tunnels_to: Option<u16>) -> Self {
        let program = need::program("tinyproxy");
        let address = ports::free();
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let file = folder.path().join("tinyproxy.conf");
        let login = login
            .map(|(user, password)| format!("BasicAuth {user} {password}\n"))
            .unwrap_or_default();
        let port = tunnels_to
            .map(|port| format!("ConnectPort {port}\n"))
            .unwrap_or_default();
        let (ip, own) = (address.ip(), address.port());
        let text = format!(
            "Port {own}\nListen {ip}\nBind {source}\nTimeout 60\nMaxClients 64\nLogLevel Connect\n{login}{port}"
        );
        std::fs::write(&file, text).expect("can write to the temporary folder");
        let spawn = Spawn::new("tinyproxy", &program, Signal::TERM)
            .arg("-d")
            .arg("-c")
            .arg(file);
        Self::await_open(spawn.start(folder), address)
    }

    /// Starts a SOCKS5 proxy on loopback.
    pub fn socks(login: Login<'_>) -> Self {
        Self::socks_from(Ipv4Addr::LOCALHOST, login)
    }

    /// Starts a SOCKS5 proxy like [`Self::socks`], whose connections leave from this loopback address.
    pub fn socks_from(source: Ipv4Addr, login: Login<'_>) -> Self {
        let program = need::program("microsocks");
        let address = ports::free();
        let mut spawn =
            Spawn::new("microsocks", &program, Signal::TERM).args(socks_arguments(address.ip(), address.port()));
        spawn = spawn.args(["-b", &source.to_string()]);
        if let Some((user, password)) = login {
            spawn = spawn.args(["-u", user, "-P", password]);
        }
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        Self::await_open(spawn.start(folder), address)
    }

    fn await_open(mut process: Process, address: SocketAddr) -> Self {
        process.wait_log("an open port", WAIT_TIMEOUT, |_| TcpStream::connect(address).ok());
        Self { address, process }
    }

    /// Returns the address of the proxy.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }
}

/// Starts a SOCKS5 proxy on this port of a host in a test network. `program` is the path of microsocks.
pub fn socks_at(host: &Host, program: &Path, port: u16) -> Process {
    let spawn = host
        .spawn("microsocks", program, Signal::TERM)
        .args(socks_arguments(host.address(), port));
    let mut process = spawn.start(tempfile::tempdir().expect("can create a temporary folder"));
    let address = SocketAddr::new(host.address(), port);
    process.wait_log("an open port", WAIT_TIMEOUT, |_| {
        host.within(|| TcpStream::connect(address).ok())
    });
    process
}

fn socks_arguments(ip: IpAddr, port: u16) -> [String; 4] {
    ["-i".to_owned(), ip.to_string(), "-p".to_owned(), port.to_string()]
}
