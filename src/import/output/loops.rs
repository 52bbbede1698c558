//! Finds nodes that are listeners of the same configuration. A peer rejects most of them.

use std::net::SocketAddr;

use evenkeel_core::sys::receives_at;

use super::addresses::loopback_address;
use super::table::TomlTable;
use crate::findings::{ImportReport, Note, RequestGroup};
use crate::source::Directive;

/// A node with a loopback address.
pub(super) struct LoopbackNode {
    address: SocketAddr,
    gets_proxy_header: bool,
    /// The finding for the case that it is a listener.
    note: Note,
}

impl LoopbackNode {
    /// Returns `None` for other nodes. `pool` has the keys of its pool, which comes from `directive`.
    pub(super) fn new(node: &TomlTable, pool: &TomlTable, directive: &Directive) -> Option<Self> {
        let message = "The node is a listener of this configuration, and a peer sends no requests to itself. Write \
                       the nodes or the files of that listener in its place.";
        Some(Self {
            address: loopback_address(node)?,
            gets_proxy_header: pool.has("proxy_protocol"),
            note: Note::unsupported(directive, message).any_change("*"),
        })
    }

    fn is_loop_through(&self, listener: &TomlTable) -> bool {
        let address = listener.text("listen").and_then(|text| text.parse::<SocketAddr>().ok());
        let is_listener = address.is_some_and(|address| {
            address.port() == self.address.port() && receives_at(address.ip(), self.address.ip())
        });

        // A TCP listener may pass connections on to one for HTTP, with a PROXY header.
        let is_http = !listener.has("protocol");
        let is_permitted = is_http && self.gets_proxy_header && listener.has("proxy_protocol");
        is_listener && !is_permitted
    }
}

pub(super) fn report_loops(nodes: &[LoopbackNode], listeners: &[TomlTable], report: &mut ImportReport) {
    report.requests = RequestGroup::default();
    for node in nodes {
        if listeners.iter().any(|listener| node.is_loop_through(listener)) {
            report.add(node.note.clone());
        }
    }
}
