//! The process that this one replaces.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use std::{io, mem};

use evenkeel_core::model::bounds::NODES_MAX;
use evenkeel_core::sys::{SharedSockets, is_message_channel};
use tokio::time::timeout;

use super::handover::{HandoverChannel, HandoverMessage};
use crate::config::Environment;
use crate::peer::EarlierRequests;

/// Time in which the old process makes this one the main process, once this one is ready to accept connections.
const CONFIRM_MAX: Duration = Duration::from_secs(5);

/// The old process. It accepts connections until this one does.
#[derive(Clone, Debug)]
pub(crate) struct Predecessor(Arc<HandoverChannel>);

impl Predecessor {
    /// Returns the process that this one replaces; `None`: it replaces none. Needs a runtime.
    pub(crate) fn find(environment: &Environment) -> io::Result<Option<Self>> {
        let input = io::stdin();
        // The variable alone may come from a process that replaced another one and has started this one for something
        // else.
        if !environment.has_predecessor_variable() || !is_message_channel(&input) {
            return Ok(None);
        }

        let channel = HandoverChannel::new(input.as_fd().try_clone_to_owned()?)?;
        Ok(Some(Self(Arc::new(channel))))
    }

    /// Receives the listening sockets.
    pub(crate) async fn receive_sockets(&self) -> io::Result<SharedSockets> {
        let mut sockets = SharedSockets::for_running_peer();
        loop {
            match self.0.receive().await? {
                (HandoverMessage::Sockets { purposes }, files) => {
                    for (purpose, socket) in purposes.into_iter().zip(files) {
                        sockets.add(purpose, socket);
                    }
                }
                (HandoverMessage::Check, _) => return Ok(sockets),
                (other, _) => return Err(unexpected(&other)),
            }
        }
    }

    /// Reports that the settings are valid, and waits until the old process has released the data folder. `api`: the
    /// address of this process's API.
    pub(crate) async fn report_checked_and_wait(&self, api: String) -> io::Result<()> {
        self.0.send(&HandoverMessage::Checked { api: Some(api) }, &[]).await?;
        match self.0.receive().await?.0 {
            HandoverMessage::Released => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Reports that this process cannot start.
    pub(crate) async fn report_failure(self, reason: &str) {
        // The old process may have ended.
        let _ = self.0.send(&HandoverMessage::failed(reason), &[]).await;
    }

    /// Reports that this process is ready to accept connections, and waits until it is the main process. Before that,
    /// the old process may end it.
    pub(crate) async fn report_ready_and_wait(&self) {
        let confirmed = async {
            self.0.send(&HandoverMessage::Accepting, &[]).await?;
            self.0.receive().await
        };
        // If the old process has ended, this one goes on without it.
        let _ = timeout(CONFIRM_MAX, confirmed).await;
    }

    /// Keeps `requests` at the number of active requests of the old process, until it has ended.
    pub(crate) async fn track_active_requests(self, mut requests: EarlierRequests) {
        let mut nodes = Vec::new();
        while let Ok((message, _)) = self.0.receive().await {
            let HandoverMessage::ActiveRequests { nodes: part, more } = message else {
                continue;
            };
            let free = NODES_MAX.saturating_sub(nodes.len());
            nodes.extend(part.into_iter().take(free));
            if !more {
                requests.set(&mem::take(&mut nodes));
            }
        }

        drop(requests);
        // It may also have sent an invalid message.
        self.0.wait_closed().await;
    }
}

fn unexpected(message: &HandoverMessage) -> io::Error {
    io::Error::other(format!("the old process sent an unexpected message: {message:?}"))
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Catalog, Member, Members, Node, NodeId, Pool, RegionName};
    use evenkeel_core::sys::{self, create_message_channel};
    use evenkeel_core::view::{ViewCell, first_view};
    use tokio::time::sleep;

    use super::*;

    #[tokio::test]
    async fn requests_of_the_old_process_count_until_it_has_ended() {
        let id: NodeId = "web-1".parse().unwrap();
        let mut pool = Pool::new("web".parse().unwrap());
        pool.nodes.push(Node::new(id.clone(), "192.0.2.1:80".parse().unwrap()));
        let own = Member {
            id: "own".parse().unwrap(),
            region: RegionName::default(),
        };
        let members = Arc::new(Members::alone(own));
        let view = ViewCell::new(first_view(&Catalog::new(vec![pool]).unwrap(), members, sys::now()));
        let node = Arc::clone(&view.load().node(&id).unwrap().1.live);

        let (old, new) = create_message_channel().unwrap();
        let (old, new) = (HandoverChannel::new(old).unwrap(), HandoverChannel::new(new).unwrap());
        let following = tokio::spawn(Predecessor(Arc::new(new)).track_active_requests(EarlierRequests::new(view)));
        // The new process does not have the other nodes, which need several messages.
        let others = (0..600).map(|number| (format!("old-{number}").parse::<NodeId>().unwrap(), 1));
        let requests: Vec<(NodeId, u32)> = others.chain([(id, 2)]).collect();
        for (requests, count) in [(&requests[..], 2), (&requests[..0], 0), (&requests[..], 2)] {
            for message in HandoverMessage::active_requests(requests) {
                old.send(&message, &[]).await.unwrap();
            }
            let counted = async {
                while node.in_flight() != count {
                    sleep(Duration::from_millis(1)).await;
                }
            };
            timeout(Duration::from_secs(10), counted).await.unwrap();
        }
        assert_eq!(node.slots_in_use(), 0, "limits do not apply to them");
        drop(old);
        following.await.unwrap();
        assert_eq!(node.in_flight(), 0);
    }
}
