//! Notifications to systemd, by the protocol of `sd_notify(3)`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::time::Duration;

use socket2::{SockRef, Type};

use super::process_messages::{FILES_PER_MESSAGE_MAX, send_message};
use super::shared_sockets::SharedSockets;

/// Maximum time to wait for a systemd that receives nothing.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The notification socket of systemd.
#[derive(Clone, Debug)]
pub struct ServiceManager {
    address: UnixAddress,
    /// Names of the sockets that systemd has stored for this service.
    stored: BTreeSet<String>,
}

impl ServiceManager {
    /// Creates it from the value of `NOTIFY_SOCKET`: a path, or `@` and an abstract name. `inherited` has the sockets
    /// that systemd or the previous process has passed to this one.
    pub fn new(variable: &str, inherited: &SharedSockets) -> io::Result<Self> {
        let address = match variable.strip_prefix('@') {
            Some(name) => UnixAddress::from_abstract_name(name)?,
            None => UnixAddress::from_pathname(variable)?,
        };
        Ok(Self {
            address,
            stored: stored_names(inherited),
        })
    }

    /// Reports that this process is the main process of the service from now on. Only the current main process can
    /// report that.
    pub fn set_main_process(&self, id: u32) -> io::Result<()> {
        self.send(&format!("MAINPID={id}"), &[])
    }

    /// Stores the listening sockets of this process, which systemd passes to the next process of the service. Until
    /// then, connections wait instead of being refused. Removes stored sockets at other addresses.
    pub fn store_sockets(&mut self, sockets: &SharedSockets) -> io::Result<()> {
        let names = stored_names(sockets);
        for name in self.stored.difference(&names) {
            self.send(&format!("FDSTOREREMOVE=1\nFDNAME={name}"), &[])?;
        }
        self.stored = names;

        // systemd ignores sockets that it has already.
        let mut by_name: BTreeMap<String, Vec<BorrowedFd<'_>>> = BTreeMap::new();
        for (_, socket) in sockets.iter() {
            if let Some(name) = stored_name(&socket) {
                by_name.entry(name).or_default().push(socket);
            }
        }

        for (name, files) in &by_name {
            for files in files.chunks(FILES_PER_MESSAGE_MAX) {
                self.send(&format!("FDSTORE=1\nFDNAME={name}"), files)?;
            }
        }
        Ok(())
    }

    /// Lets systemd close stored sockets. It does that a moment later.
    pub fn remove_sockets(&mut self, sockets: &SharedSockets) -> io::Result<()> {
        for name in stored_names(sockets) {
            self.send(&format!("FDSTOREREMOVE=1\nFDNAME={name}"), &[])?;
            self.stored.remove(&name);
        }
        Ok(())
    }

    fn send(&self, text: &str, files: &[BorrowedFd<'_>]) -> io::Result<()> {
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        socket.connect_addr(&self.address)?;
        send_message(&socket, text.as_bytes(), files)
    }
}

fn stored_names(sockets: &SharedSockets) -> BTreeSet<String> {
    sockets.iter().filter_map(|(_, socket)| stored_name(&socket)).collect()
}

/// Returns the name under which systemd stores a socket: `tcp 0.0.0.0 80`. `None`: it is no IP socket. The folder of a
/// Unix socket is removed when the service stops, so storing it would not help.
fn stored_name(socket: &impl AsFd) -> Option<String> {
    let socket = SockRef::from(socket);
    let kind = if socket.r#type().ok()? == Type::DGRAM {
        "udp"
    } else {
        "tcp"
    };
    Some(format_stored_name(kind, socket.local_addr().ok()?.as_socket()?))
}

/// Formats the name of a stored socket. systemd does not allow colons in it.
fn format_stored_name(kind: &str, address: SocketAddr) -> String {
    format!(
        "{kind} {} {}",
        address.ip().to_string().replace(':', "."),
        address.port()
    )
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::super::process_messages::receive_message;
    use super::*;

    #[test]
    fn names_of_stored_sockets_have_no_colon() {
        for (address, expected) in [
            ("0.0.0.0:80", "tcp 0.0.0.0 80"),
            ("[2001:db8::1]:443", "tcp 2001.db8..1 443"),
        ] {
            assert_eq!(format_stored_name("tcp", address.parse().unwrap()), expected);
        }
    }

    #[test]
    fn sockets_are_stored_and_others_removed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let systemd = UnixDatagram::bind(&path).unwrap();
        let [(old, old_name), (listener, name)] = [(); 2].map(|()| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let port = listener.local_addr().unwrap().port();
            (listener, format!("tcp 127.0.0.1 {port}"))
        });
        let (mut inherited, mut sockets) = (SharedSockets::default(), SharedSockets::default());
        inherited.add("", old);
        sockets.add("listener web", listener.try_clone().unwrap());
        sockets.add("listener web", listener);
        let mut manager = ServiceManager::new(path.to_str().unwrap(), &inherited).unwrap();
        manager.store_sockets(&sockets).unwrap();
        manager.set_main_process(7).unwrap();
        manager.remove_sockets(&sockets).unwrap();
        let received = [(); 4].map(|()| {
            let (text, files) = receive_message(&systemd).unwrap().unwrap();
            (String::from_utf8(text).unwrap(), files.len())
        });
        let expected = [
            (format!("FDSTOREREMOVE=1\nFDNAME={old_name}"), 0),
            (format!("FDSTORE=1\nFDNAME={name}"), 2),
            ("MAINPID=7".to_owned(), 0),
            (format!("FDSTOREREMOVE=1\nFDNAME={name}"), 0),
        ];
        assert_eq!(received, expected);
    }
}
