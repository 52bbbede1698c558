//! The messages with which a process passes its work on to a new one.
//!
//! The old process starts the program again through `launcher.rs`, with one end of a [`HandoverChannel`] as its
//! standard input:
//!
//! 1. It sends its listening sockets. The new process reads its settings, binds the sockets, and reports that.
//! 2. The old process stops all parts of the peer except the workers, releases the data folder, and reports that.
//! 3. The new process starts its peer, and reports when it is ready to accept connections.
//! 4. The old process makes it the main process of the service, and reports that. The new one accepts connections from
//!    then on, and the old one finishes its active requests. Until then, it reports their number at each node, so that
//!    the drain of a node waits for them.
//! 5. The end of the channel tells the new process that the old one has ended.
//!
//! The old process accepts connections until the new one does. If the new one reports a failure, ends or hangs before,
//! the old one ends it and goes on. If the old one has to stop before step 4, it also ends the new one, which has no
//! connections yet.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::time::Duration;

use evenkeel_core::model::NodeId;
use evenkeel_core::sys::{receive_message, send_message};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::net::UnixStream;

/// Maximum length of the reason for a failure. The log has the whole text.
const REASON_CHARS_MAX: usize = 4_000;
/// Maximum number of nodes in a message. With the longest ids, it is still below the maximum size.
const NODES_PER_MESSAGE_MAX: usize = 256;

/// A message between the old and the new process. They may have different versions.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum HandoverMessage {
    /// From the launcher: it has started the new process, which has this id. The message carries a file that refers to
    /// the process.
    Started { process: u32 },
    /// From the old process: the message carries listening sockets, each with its purpose.
    Sockets { purposes: Vec<String> },
    /// From the old process: it has sent all sockets.
    Check,
    /// From the new process: its settings are valid, and it has bound their addresses.
    Checked {
        /// The address of its API.
        #[serde(default)]
        api: Option<String>,
    },
    /// From the old process: it has released the data folder.
    Released,
    /// From the new process: it is ready to accept connections.
    Accepting,
    /// From the old process: the new one is the main process now, and may accept connections.
    Replaced,
    /// From the old process: the number of its active requests and connections at each node that has any.
    ActiveRequests {
        nodes: Vec<(NodeId, u32)>,
        /// True if the next message has further nodes.
        more: bool,
    },
    /// From the new process: it cannot start.
    Failed { reason: String },
    /// A message of a later version, which this one ignores.
    #[serde(other)]
    Unknown,
}

impl HandoverMessage {
    /// Creates the report that the new process cannot start.
    pub(crate) fn failed(reason: &str) -> Self {
        Self::Failed {
            reason: reason.chars().take(REASON_CHARS_MAX).collect(),
        }
    }

    /// Creates the messages that report these numbers of active requests and connections.
    pub(crate) fn active_requests(requests: &[(NodeId, u32)]) -> Vec<Self> {
        let parts = requests.chunks(NODES_PER_MESSAGE_MAX);
        let parts = parts.map(|nodes| Self::ActiveRequests {
            nodes: nodes.to_vec(),
            more: true,
        });
        let end = Self::ActiveRequests {
            nodes: Vec::new(),
            more: false,
        };
        parts.chain([end]).collect()
    }
}

/// A step of the new process, for whose end the old one waits.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum HandoverStep {
    /// The new process reads its settings and binds the sockets.
    Check,
    /// The new process starts its peer.
    Start,
}

impl HandoverStep {
    /// Returns the time limit of the step. The API responds after the first one, or when the new process has been ended
    /// after it. Together, that must take less than the 10 s for which a command waits for a response.
    pub(crate) fn time_limit(self) -> Duration {
        match self {
            Self::Check => Duration::from_secs(6),
            Self::Start => Duration::from_secs(30),
        }
    }

    /// Returns `Ok` if a message of the new process ends this step, with the address of its API if the message has it.
    /// Otherwise, returns the reason why the restart has failed.
    pub(crate) fn check_end(self, message: HandoverMessage) -> Result<Option<String>, String> {
        match (self, message) {
            (Self::Check, HandoverMessage::Checked { api }) => Ok(api),
            (Self::Start, HandoverMessage::Accepting) => Ok(None),
            (_, HandoverMessage::Failed { reason }) => Err(format!("the new process reported: {reason}")),
            (_, other) => Err(format!("the new process sent an unexpected message: {other:?}")),
        }
    }
}

/// The connection between the old and the new process.
#[derive(Debug)]
pub(crate) struct HandoverChannel(UnixStream);

impl HandoverChannel {
    /// Creates it from one end of [`create_message_channel`](evenkeel_core::sys::create_message_channel), on the
    /// current runtime.
    pub(crate) fn new(socket: OwnedFd) -> io::Result<Self> {
        UnixStream::from_std(StdUnixStream::from(socket)).map(Self)
    }

    /// Sends a message with these files.
    pub(crate) async fn send(&self, message: &HandoverMessage, files: &[BorrowedFd<'_>]) -> io::Result<()> {
        let text = serde_json::to_vec(message)?;
        self.0
            .async_io(Interest::WRITABLE, || send_message(&self.0, &text, files))
            .await
    }

    /// Waits for the next message, and returns it with its files. Fails if the other process has ended.
    pub(crate) async fn receive(&self) -> io::Result<(HandoverMessage, Vec<OwnedFd>)> {
        loop {
            let received = self.0.async_io(Interest::READABLE, || receive_message(&self.0)).await?;
            let (text, files) = received.ok_or(io::ErrorKind::UnexpectedEof)?;
            match serde_json::from_slice(&text)? {
                HandoverMessage::Unknown => {}
                message => return Ok((message, files)),
            }
        }
    }

    /// Waits until the other process has closed its end, which it has done at the latest when it has ended.
    pub(crate) async fn wait_closed(&self) {
        while let Ok(Some(_)) = self.0.async_io(Interest::READABLE, || receive_message(&self.0)).await {}
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use evenkeel_core::sys::create_message_channel;
    use evenkeel_testing::{Sample, check};

    use super::*;

    #[test]
    fn messages_stay_compatible_with_released_versions() {
        let messages = [
            HandoverMessage::Started { process: 4_711 },
            HandoverMessage::Sockets {
                purposes: vec!["api".to_owned(), "listener:web".to_owned()],
            },
            HandoverMessage::Check,
            HandoverMessage::Checked {
                api: Some("127.0.0.1:8080".to_owned()),
            },
            HandoverMessage::Released,
            HandoverMessage::Accepting,
            HandoverMessage::Replaced,
            HandoverMessage::ActiveRequests {
                nodes: vec![("web-1".parse().unwrap(), 7)],
                more: true,
            },
            HandoverMessage::failed("the port is in use"),
        ];
        let name = |message: &HandoverMessage| {
            let json = serde_json::to_value(message).unwrap();
            json["type"].as_str().unwrap().to_owned()
        };
        let samples = messages.map(|message| Sample::json(&name(&message), message));
        check(
            concat!(env!("CARGO_MANIFEST_DIR"), "/src/process/released"),
            &samples,
            &[],
        );
    }

    #[test]
    fn each_step_ends_with_its_own_message_or_the_reason_of_a_failure() {
        for (message, check, start) in [
            (HandoverMessage::Checked { api: None }, true, false),
            (HandoverMessage::Accepting, false, true),
            (HandoverMessage::Released, false, false),
        ] {
            let ends = |step: HandoverStep| step.check_end(message.clone()).is_ok();
            assert_eq!(
                (ends(HandoverStep::Check), ends(HandoverStep::Start)),
                (check, start),
                "{message:?}"
            );
        }
        for step in [HandoverStep::Check, HandoverStep::Start] {
            let error = step
                .check_end(HandoverMessage::failed("the port is in use"))
                .unwrap_err();
            assert!(error.contains("the port is in use"), "{error}");
        }
    }

    #[tokio::test]
    async fn messages_of_later_versions_are_ignored() {
        let (own, other) = create_message_channel().unwrap();
        for text in [
            r#"{"type":"later","data":[7]}"#,
            r#"{"type":"sockets","purposes":["api"],"later":7}"#,
        ] {
            send_message(&other, text.as_bytes(), &[other.as_fd()]).unwrap();
        }
        let channel = HandoverChannel::new(own).unwrap();
        let (message, files) = channel.receive().await.unwrap();
        assert_eq!(
            (message, files.len()),
            (
                HandoverMessage::Sockets {
                    purposes: vec!["api".to_owned()]
                },
                1
            )
        );
        drop((other, files));
        assert_eq!(
            channel.receive().await.unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
        channel.wait_closed().await;
    }
}
