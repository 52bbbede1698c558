//! The process that replaces this one.

use std::ffi::{OsStr, OsString};
use std::mem::ManuallyDrop;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};
use std::{env, io};

use evenkeel_core::sys::{self, FILES_PER_MESSAGE_MAX, SharedSockets, create_message_channel};
use evenkeel_core::view::ViewCell;
use rustix::io::Errno;
use rustix::process::{Signal, pidfd_send_signal};
use tokio::time::{sleep, timeout, timeout_at};

use super::handover::{HandoverChannel, HandoverMessage, HandoverStep};
use super::launcher::start_through_launcher;
use crate::peer::count_active_requests;

/// Time for a killed process to end.
const END_MAX: Duration = Duration::from_secs(2);
/// Interval at which this process reports its active requests to the new one.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// A new process, which is about to replace this one.
#[derive(Debug)]
pub(crate) struct Successor {
    id: u32,
    /// Refers to the process, also when it has ended and another one has its id.
    process: OwnedFd,
    channel: HandoverChannel,
    started: Instant,
    /// The address of its API; `None` until it has checked its settings.
    api: Option<String>,
}

impl Successor {
    /// Starts the program by which this process was started, which may have been replaced since. It gets the same
    /// arguments, environment and working folder. The caller has to [kill](Self::kill) the process if it does not
    /// replace this one.
    pub(crate) async fn start() -> Result<Self, String> {
        let started = sys::now();
        let mut arguments = env::args_os();
        let program = arguments.next().ok_or("the path of the program is unknown")?;

        let launch = start_program(&program, arguments);
        let Ok(response) = timeout(HandoverStep::Check.time_limit(), launch).await else {
            return Err(no_response_message(HandoverStep::Check));
        };
        let (channel, message, mut files) =
            response.map_err(|error| format!("no other process can be started: {error}"))?;

        let process_descriptor = files.pop();
        match (message, process_descriptor) {
            (HandoverMessage::Started { process: id }, Some(process)) => Ok(Self {
                id,
                process,
                channel,
                started,
                api: None,
            }),
            (HandoverMessage::Failed { reason }, _) => Err(reason),
            (other, _) => Err(format!("an unexpected message came before the new process: {other:?}")),
        }
    }

    /// Returns the id of the process.
    pub(crate) fn id(&self) -> u32 {
        self.id
    }

    /// Returns the address of the process's API; `None` until it has checked its settings.
    pub(crate) fn api(&self) -> Option<&str> {
        self.api.as_deref()
    }

    /// Passes copies of the listening sockets on, and waits until the process has checked its settings. The error is
    /// the reason why it cannot replace this one.
    pub(crate) async fn check_settings(&mut self, sockets: &SharedSockets) -> Result<(), String> {
        let request = send_sockets(&self.channel, sockets);
        self.api = self.take_step(HandoverStep::Check, self.started, request).await?;
        Ok(())
    }

    /// Reports that the data folder is released, and waits until the process is ready to accept connections.
    pub(crate) async fn start_peer(&self) -> Result<(), String> {
        let released = self.channel.send(&HandoverMessage::Released, &[]);
        self.take_step(HandoverStep::Start, sys::now(), released).await?;
        Ok(())
    }

    /// Sends the request for a step, and waits until the process has finished it. Returns the address of its API if it
    /// reports that. The time limit begins at `began`.
    async fn take_step(
        &self,
        step: HandoverStep,
        began: Instant,
        request: impl Future<Output = io::Result<()>>,
    ) -> Result<Option<String>, String> {
        let response = async {
            // Sending fails if the process has ended, which `receive` reports too.
            let _ = request.await;
            self.channel.receive().await
        };

        let deadline = began + step.time_limit();
        let Ok(received) = timeout_at(deadline.into(), response).await else {
            return Err(no_response_message(step));
        };
        match received {
            Ok((message, _files)) => step.check_end(message),
            Err(error) if has_ended(&error) => {
                Err("the new process ended early; its output is in the log of the peer".to_owned())
            }
            Err(error) => Err(format!("the new process sent no valid message: {error}")),
        }
    }

    /// Lets the process read its settings again, as after SIGHUP.
    pub(crate) fn reload_settings(&self) {
        if let Err(error) = pidfd_send_signal(&self.process, Signal::HUP) {
            tracing::error!(%error, process = self.id, "Cannot pass SIGHUP on to the new process");
        }
    }

    /// Reports that the process is the main process now. It waits for the end of this one before it ends itself.
    /// Returns the channel to it, which stays open until then.
    pub(crate) async fn report_replaced(self) -> ManuallyDrop<HandoverChannel> {
        // Without this message, the process waits a moment longer.
        let _ = self.channel.send(&HandoverMessage::Replaced, &[]).await;
        // The system closes the channel when this process has ended, which tells the new one.
        ManuallyDrop::new(self.channel)
    }

    /// Ends the process, and waits until it has closed its files, such as the data folder.
    pub(crate) async fn kill(self) {
        let Self {
            id, process, channel, ..
        } = self;
        match pidfd_send_signal(&process, Signal::KILL) {
            // It has ended by itself.
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => tracing::error!(%error, process = id, "Cannot end the new process"),
        }
        if timeout(END_MAX, channel.wait_closed()).await.is_err() {
            tracing::error!(process = id, "The new process does not end");
        }
    }
}

/// Reports the active requests of this process to the new one, until that one has ended. `view`: the last view of the
/// released peer.
pub(crate) async fn report_active_requests(channel: &HandoverChannel, view: &ViewCell) {
    let mut had_any = false;
    loop {
        let requests = count_active_requests(view);
        let has_any = !requests.is_empty();
        if has_any || had_any {
            for message in HandoverMessage::active_requests(&requests) {
                if channel.send(&message, &[]).await.is_err() {
                    return;
                }
            }
        }
        had_any = has_any;
        sleep(REPORT_INTERVAL).await;
    }
}

/// Starts a program with one end of a channel. Returns the other end, and the first message with its files.
async fn start_program(
    program: &OsStr,
    arguments: impl Iterator<Item = OsString>,
) -> io::Result<(HandoverChannel, HandoverMessage, Vec<OwnedFd>)> {
    let (own, other) = create_message_channel()?;
    let channel = HandoverChannel::new(own)?;
    start_through_launcher(program, arguments, other).await?;
    let (message, files) = channel.receive().await?;
    Ok((channel, message, files))
}

/// Returns true if the error means that the other process has closed its end of the channel.
fn has_ended(error: &io::Error) -> bool {
    // The second one is for messages that it has not read.
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
    )
}

fn no_response_message(step: HandoverStep) -> String {
    format!(
        "the new process did not respond within {} s",
        step.time_limit().as_secs()
    )
}

async fn send_sockets(channel: &HandoverChannel, sockets: &SharedSockets) -> io::Result<()> {
    let sockets: Vec<(&str, BorrowedFd<'_>)> = sockets.iter().collect();
    for sockets in sockets.chunks(FILES_PER_MESSAGE_MAX) {
        let purposes = sockets.iter().map(|(purpose, _)| (*purpose).to_owned()).collect();
        let files: Vec<BorrowedFd<'_>> = sockets.iter().map(|(_, socket)| *socket).collect();
        channel.send(&HandoverMessage::Sockets { purposes }, &files).await?;
    }
    channel.send(&HandoverMessage::Check, &[]).await
}
