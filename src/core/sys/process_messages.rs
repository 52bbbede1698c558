//! Messages between a process and the one that replaces it, or its service manager. A message can carry open files,
//! such as listening sockets.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::cmsg_space;
use rustix::net::sockopt::socket_type;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
};

/// Maximum number of files in one message. The kernel allows 253.
pub const FILES_PER_MESSAGE_MAX: usize = 64;
/// Maximum size of the text of a message.
const MESSAGE_BYTES_MAX: usize = 32 * 1024;

/// A received message: its text, and the files that it carried.
pub type ProcessMessage = (Vec<u8>, Vec<OwnedFd>);

/// Creates two connected sockets, one for each process. They keep the borders of messages, and do not block.
pub fn create_message_channel() -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?)
}

/// Returns true if a file may be an end of a [message channel](create_message_channel).
pub fn is_message_channel(file: impl AsFd) -> bool {
    socket_type(file).is_ok_and(|kind| kind == SocketType::SEQPACKET)
}

/// Sends a message with up to [`FILES_PER_MESSAGE_MAX`] files. The receiver gets copies of them.
pub fn send_message(socket: impl AsFd, text: &[u8], files: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(FILES_PER_MESSAGE_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let fits =
        text.len() <= MESSAGE_BYTES_MAX && (files.is_empty() || control.push(SendAncillaryMessage::ScmRights(files)));
    if !fits {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the message is too long"));
    }
    sendmsg(socket, &[IoSlice::new(text)], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Receives a message. Returns `None` if the other process has ended or closed its socket, and the error `WouldBlock`
/// if there is no message yet.
pub fn receive_message(socket: impl AsFd) -> io::Result<Option<ProcessMessage>> {
    let mut text = vec![0; MESSAGE_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(FILES_PER_MESSAGE_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut text)],
        &mut control,
        RecvFlags::CMSG_CLOEXEC,
    )?;

    let mut files = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(carried) = message {
            files.extend(carried);
        }
    }

    text.truncate(received.bytes);
    Ok((!text.is_empty()).then_some((text, files)))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn messages_keep_their_borders_and_carry_sockets() {
        let (own, other) = create_message_channel().unwrap();
        assert_eq!(receive_message(&own).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(is_message_channel(&own) && !is_message_channel(&listener));
        let files = vec![listener.as_fd(); FILES_PER_MESSAGE_MAX];
        send_message(&other, b"sockets", &files).unwrap();
        send_message(&other, b"end", &[]).unwrap();
        let (text, files) = receive_message(&own).unwrap().unwrap();
        assert_eq!((&text[..], files.len()), (&b"sockets"[..], FILES_PER_MESSAGE_MAX));
        let copy = TcpListener::from(files.into_iter().next().unwrap());
        assert_eq!(copy.local_addr().unwrap(), listener.local_addr().unwrap());
        let (text, files) = receive_message(&own).unwrap().unwrap();
        assert_eq!((&text[..], files.len()), (&b"end"[..], 0));
        drop(other);
        assert!(receive_message(&own).unwrap().is_none());
    }
}
