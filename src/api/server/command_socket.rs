//! The Unix socket that commands on this machine use first. Root and the user that runs the peer need no login there,
//! so TLS and users of the API do not lock them out.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener as StdUnixListener;
use std::path::{Path, PathBuf};

use evenkeel_core::sys::DataFolder;
use tokio::net::{UnixListener, UnixStream};

use crate::config::COMMAND_SOCKET;

/// The socket for commands.
#[derive(Debug)]
pub(crate) struct CommandSocket {
    listener: StdUnixListener,
    path: PathBuf,
    /// Inode of the file, which is removed with the socket; `None`: it stays. If the file has another inode, it belongs
    /// to a process that has replaced this one.
    inode: Option<u64>,
}

impl CommandSocket {
    /// Creates the socket at this path, in place of that of an earlier process.
    pub(crate) fn bind(path: PathBuf) -> io::Result<Self> {
        // `sys::connect_to_node` recognizes the socket by this name, which the kernel remembers.
        let new = path.with_extension(std::process::id().to_string());
        // A process with the same id may have been killed here.
        let _ = fs::remove_file(&new);
        let listener = StdUnixListener::bind(&new)?;
        let inode = Some(fs::symlink_metadata(&new)?.ino());
        let mut socket = Self {
            listener,
            path: new,
            inode,
        };

        socket.listener.set_nonblocking(true)?;
        fs::set_permissions(&socket.path, Permissions::from_mode(0o600))?;
        fs::rename(&socket.path, &path)?;
        socket.path = path;
        Ok(socket)
    }

    /// Creates the socket in a data folder that no peer uses. Blocks.
    pub(crate) fn bind_in_data_folder(path: &Path) -> io::Result<Self> {
        // Without the lock, a peer that is started twice would take the socket from its first process.
        let _locked = DataFolder::open_and_lock(path).map_err(io::Error::other)?;
        let mut socket = Self::bind(path.join(COMMAND_SOCKET))?;
        // The file stays, because a disk that hangs must not keep the process from ending.
        socket.inode = None;
        Ok(socket)
    }

    /// Creates a listener for the socket on the current runtime.
    pub(crate) fn to_listener(&self) -> io::Result<UnixListener> {
        UnixListener::from_std(self.listener.try_clone()?)
    }
}

impl Drop for CommandSocket {
    fn drop(&mut self) {
        if let Some(inode) = self.inode
            && fs::symlink_metadata(&self.path).is_ok_and(|found| found.ino() == inode)
        {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Accepts the connection of a command, and closes those of other users. The kernel says who runs the command.
pub(crate) async fn accept_command(listener: &UnixListener) -> io::Result<UnixStream> {
    loop {
        let (stream, _) = listener.accept().await?;
        let user = stream.peer_cred()?.uid();
        if user == 0 || user == rustix::process::geteuid().as_raw() {
            return Ok(stream);
        }
    }
}
