//! Test messages, by which operators check that a receiver accepts notifications.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::{PeerId, ReceiverName};
use evenkeel_core::sys;
use tokio::time::timeout;

use super::handle::{AlertHandle, NoticeOutcome, NoticeRequest};
use super::notification::Notice;
use super::receiver::Notifier;
use super::reply::ReceiverReply;

/// The timeout for the response of a receiver. It is short because an operator is waiting.
const RECEIVER_TIMEOUT: Duration = Duration::from_secs(7);
/// The timeout for another peer that sends the test message.
const PEER_TIMEOUT: Duration = Duration::from_secs(8);

/// The result of a test message.
#[derive(Clone, Debug, PartialEq)]
pub struct ReceiverTest {
    /// The peer that sent the message.
    pub peer: PeerId,
    /// The response of the receiver.
    pub reply: ReceiverReply,
}

/// No reachable peer has a receiver with this name.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("no reachable peer has a [[shared.webhook]], [[webhook]] or [[command]] named \"{0}\"")]
pub struct UnknownReceiverError(pub ReceiverName);

impl Notifier {
    /// Sends a test message, and closes the incident that it opens.
    pub(super) async fn send_test_message(&self, receiver: &ReceiverName, notice: &Notice) -> ReceiverReply {
        // The task continues after the timeout, because otherwise the incident would stay open.
        let notifier = self.clone();
        let to = receiver.clone();
        let notice = notice.clone();
        let testing = sys::spawn(async move { notifier.send_test_without_timeout(&to, &notice).await });
        match timeout(RECEIVER_TIMEOUT, testing).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(error)) => ReceiverReply::failed(format!("the test failed unexpectedly: {error}")),
            Err(_) => ReceiverReply::failed(format!("no response within {} s", RECEIVER_TIMEOUT.as_secs())),
        }
    }

    async fn send_test_without_timeout(&self, receiver: &ReceiverName, notice: &Notice) -> ReceiverReply {
        let reply = self.send(receiver, notice).await;
        if !reply.is_taken || !self.test_opens_incident(receiver) {
            return reply;
        }
        let closed = self
            .send(receiver, &Notice::new_test(&notice.peer, sys::wall_now_ms(), true))
            .await;
        if closed.is_taken { reply } else { closed }
    }
}

impl AlertHandle {
    /// Sends a test message from this peer, or from another one whose file has the receiver.
    pub async fn test_receiver(&self, receiver: &ReceiverName) -> Result<ReceiverTest, UnknownReceiverError> {
        let context = self.context();
        let own = &context.own.id;
        let notice = Notice::new_test(own, sys::wall_now_ms(), false);
        if self.notifier.has(receiver) {
            return Ok(ReceiverTest {
                peer: own.clone(),
                reply: self.notifier.send_test_message(receiver, &notice).await,
            });
        }

        let unknown = || UnknownReceiverError(receiver.clone());
        let request = NoticeRequest {
            receiver: receiver.clone(),
            notice,
            wants_reply: true,
        };
        let link = context.link.as_ref().ok_or_else(unknown)?;
        let members = Arc::clone(&context.state.load().members);
        for peer in members.iter().map(|member| &member.id).filter(|id| *id != own) {
            let reply = match link.call(peer, &request, PEER_TIMEOUT).await {
                Ok(NoticeOutcome::Answered(reply)) => reply,
                // Peers of the first release return no response text.
                Ok(NoticeOutcome::Taken) => ReceiverReply {
                    is_taken: true,
                    status: None,
                    text: "message accepted".to_owned(),
                },
                Ok(NoticeOutcome::Refused(why)) => ReceiverReply::failed(why),
                Ok(NoticeOutcome::NotHere) | Err(_) => continue,
            };
            return Ok(ReceiverTest {
                peer: peer.clone(),
                reply,
            });
        }
        Err(unknown())
    }
}
