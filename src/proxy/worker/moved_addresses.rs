//! Ends the connections to a floating address that another peer has taken. Their packets do not arrive here any more,
//! so without a reset their clients and nodes could wait for each other for hours.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;

use tokio::task::{self, AbortHandle};

use super::Worker;

/// The tasks of the client connections of a worker, each with the address to which its client has connected. Empty if
/// the peer has no floating addresses.
#[derive(Default)]
pub(super) struct ConnectionTasks(RefCell<HashMap<task::Id, (IpAddr, AbortHandle)>>);

impl ConnectionTasks {
    pub(super) fn add(&self, address: IpAddr, task: AbortHandle) {
        self.0.borrow_mut().insert(task.id(), (address.to_canonical(), task));
    }

    /// Forgets the current task, which ends.
    pub(super) fn remove_current(&self) {
        let mut tasks = self.0.borrow_mut();
        if !tasks.is_empty() {
            task::try_id().and_then(|id| tasks.remove(&id));
        }
    }
}

/// Ends the connections to each address that moves, for as long as the worker runs.
pub(super) async fn end_moved_connections(worker: Rc<Worker>) {
    let Some(mut moves) = worker.shared.moved_addresses.clone() else { return };
    while moves.changed().await.is_ok() {
        let (moved, mut tasks) = (moves.borrow_and_update(), worker.connection_tasks.0.borrow_mut());
        tasks.extract_if(|_, (address, _)| moved.contains(address)).for_each(|(_, (_, task))| task.abort());
    }
}
