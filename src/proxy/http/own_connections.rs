//! The connections to nodes that only one client connection can use, because their PROXY header names it.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use evenkeel_core::balance::NodeActivity;
use evenkeel_core::model::ConnectionInfo;
use evenkeel_core::view::PickedNode;

use crate::worker::Worker;

/// Maximum number of nodes and clients for which one client connection keeps idle connections. That of a trusted proxy
/// has many clients.
const HEADERS_MAX: usize = 16;

/// The PROXY headers that a client connection has used lately. Dropping this closes the idle connections with them,
/// which would otherwise occupy their nodes.
pub(crate) struct OwnConnections<'a> {
    worker: &'a Worker,
    info: &'a ConnectionInfo,
    headers: RefCell<VecDeque<UsedHeader>>,
}

struct UsedHeader {
    node: Arc<NodeActivity>,
    header: Box<[u8]>,
}

impl<'a> OwnConnections<'a> {
    pub(super) fn new(worker: &'a Worker, info: &'a ConnectionInfo) -> Self {
        Self { worker, info, headers: RefCell::default() }
    }

    /// Returns the PROXY header for a request of this client, if the picked node expects one.
    pub(super) fn proxy_header(&self, picked: &PickedNode, client: IpAddr) -> Option<Box<[u8]>> {
        let version = picked.pool().pool.proxy_protocol?;
        // `X-Forwarded-For` has no port.
        let port = if client == self.info.client.ip() { self.info.client.port() } else { 0 };
        let info = ConnectionInfo { client: SocketAddr::new(client, port), ..self.info.clone() };
        let (node, header): (_, Box<[u8]>) = (&picked.node().live, version.header(Some(&info)).into());
        let mut headers = self.headers.borrow_mut();
        if !headers.iter().any(|used| Arc::ptr_eq(&used.node, node) && used.header == header) {
            if headers.len() == HEADERS_MAX {
                headers.pop_front().iter().for_each(|oldest| self.close(oldest));
            }
            headers.push_back(UsedHeader { node: Arc::clone(node), header: header.clone() });
        }
        Some(header)
    }

    fn close(&self, UsedHeader { node, header }: &UsedHeader) {
        // It is borrowed only if this is the end of a task that panicked.
        if let Ok(mut idle) = self.worker.idle.try_borrow_mut() {
            idle.close_with_header(node, header);
        }
    }
}

impl Drop for OwnConnections<'_> {
    fn drop(&mut self) {
        self.headers.borrow().iter().for_each(|used| self.close(used));
    }
}
