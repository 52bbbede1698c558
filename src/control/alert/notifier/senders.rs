//! Sends a notification through a peer that has the receiver. A receiver that this peer cannot reach may be
//! reachable from another one, so each try goes through the next peer.

use std::time::Duration;

use evenkeel_core::model::{Member, Members, PeerId, ReceiverName};
use evenkeel_core::sys::command::TIMEOUT_MAX;

use crate::alert::handle::{AlertHandle, NoticeOutcome, NoticeRequest};
use crate::alert::notification::Notice;

/// The timeout of a notification that another peer sends. It is longer than that of any receiver: a command that takes
/// long must not run again and again. A peer that fails closes the link much sooner.
const REMOTE_DELIVERY_TIMEOUT: Duration = Duration::from_secs(TIMEOUT_MAX.as_secs() + 30);

/// The reason why a notification was not sent.
#[derive(Debug, thiserror::Error)]
pub(in crate::alert) enum DeliveryError {
    /// The receiver did not accept the notification, or the peer did not respond.
    #[error("{why}")]
    Failed {
        /// The peer that tried to send the notification.
        sender: PeerId,
        /// The reason in words, without secrets.
        why: String,
    },
    /// No reachable peer has the receiver.
    #[error("no reachable peer has a [[shared.webhook]], [[webhook]] or [[command]] with this name")]
    UnknownReceiver,
}

/// Sends a notice through the first reachable peer whose settings define the receiver, and returns the result of
/// that one attempt. `last_failed_sender` is the last choice.
pub(super) async fn deliver_notice(
    handle: &AlertHandle,
    last_failed_sender: Option<&PeerId>,
    receiver: &ReceiverName,
    notice: Notice,
) -> Result<(), DeliveryError> {
    let senders = list_senders(&handle.context().state.load().members, last_failed_sender);
    let request = NoticeRequest {
        receiver: receiver.clone(),
        notice,
        wants_reply: false,
    };

    for sender in senders {
        let attempt = if sender == handle.context().own.id {
            send_from_this_peer(handle, &request).await
        } else {
            send_through_peer(handle, &sender, &request).await
        };
        match attempt {
            Attempt::Delivered => return Ok(()),
            Attempt::Failed(why) => return Err(DeliveryError::Failed { sender, why }),
            Attempt::TryNextPeer => {}
        }
    }
    Err(DeliveryError::UnknownReceiver)
}

/// The result of asking one peer to send a notice.
enum Attempt {
    Delivered,
    Failed(String),
    /// The peer is unreachable, or does not have the receiver.
    TryNextPeer,
}

async fn send_from_this_peer(handle: &AlertHandle, request: &NoticeRequest) -> Attempt {
    if !handle.notifier.has(&request.receiver) {
        return Attempt::TryNextPeer;
    }
    match handle.notifier.notify(&request.receiver, &request.notice).await {
        Ok(()) => Attempt::Delivered,
        Err(why) => Attempt::Failed(why),
    }
}

async fn send_through_peer(handle: &AlertHandle, sender: &PeerId, request: &NoticeRequest) -> Attempt {
    let Some(link) = &handle.context().link else {
        return Attempt::TryNextPeer;
    };
    match link.call(sender, request, REMOTE_DELIVERY_TIMEOUT).await {
        Ok(NoticeOutcome::Taken) => Attempt::Delivered,
        Ok(NoticeOutcome::Refused(why)) => Attempt::Failed(format!("peer {sender}: {why}")),
        Ok(NoticeOutcome::NotHere | NoticeOutcome::Answered(_)) => Attempt::TryNextPeer,
        Err(error) if error.had_no_effect() => Attempt::TryNextPeer,
        // The peer may have sent the notice, so asking the next peer now could send it twice.
        Err(error) => Attempt::Failed(format!("peer {sender}: {error}")),
    }
}

/// Returns all living peers in the order in which they are asked to send a notification: this peer, those in other
/// regions, and those in its own region, which probably reach the same receivers. The order begins after `failed`.
fn list_senders(members: &Members, failed: Option<&PeerId>) -> Vec<PeerId> {
    let own = members.own();
    let mut senders: Vec<&Member> = members.iter().collect();
    senders.sort_by_key(|member| (member.id != own.id, member.region == own.region));
    let next = senders
        .iter()
        .position(|member| Some(&member.id) == failed)
        .map_or(0, |at| at + 1);
    senders.rotate_left(next);
    senders.into_iter().map(|member| member.id.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_try_begins_with_the_next_peer_and_other_regions_come_first() {
        let member = |id: &str, region: &str| Member {
            id: id.parse().unwrap(),
            region: region.parse().unwrap(),
        };
        let others = [
            member("ams-1", "eu"),
            member("ams-3", "eu"),
            member("nyc-1", "us"),
            member("sgp-1", "ap"),
        ];
        let members = Members::new(member("ams-2", "eu"), others);
        let senders = |failed: Option<&str>| {
            let failed: Option<PeerId> = failed.map(|peer| peer.parse().unwrap());
            let senders = list_senders(&members, failed.as_ref());
            senders
                .iter()
                .map(|peer| peer.as_str().to_owned())
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(senders(None), "ams-2 nyc-1 sgp-1 ams-1 ams-3");
        assert_eq!(senders(Some("ams-2")), "nyc-1 sgp-1 ams-1 ams-3 ams-2");
        assert_eq!(senders(Some("sgp-1")), "ams-1 ams-3 ams-2 nyc-1 sgp-1");
        assert_eq!(senders(Some("ams-3")), "ams-2 nyc-1 sgp-1 ams-1 ams-3");
        assert_eq!(senders(Some("gone")), "ams-2 nyc-1 sgp-1 ams-1 ams-3");
    }
}
