//! Replaces the export in builds without the feature `otlp`. Settings that enable traces are rejected before this is
//! used.

use std::io;

use evenkeel_core::model::{Member, NodeAddress};

use super::SpanCounts;
use super::span::Span;

#[derive(Debug)]
pub(super) enum TraceExporter {}

impl TraceExporter {
    pub(super) fn start(_to: &NodeAddress, _own: &Member) -> io::Result<Self> {
        Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "this evenkeel was built without the feature otlp",
        ))
    }

    pub(super) fn queue_spans(&self, _spans: Vec<Span>) {
        match *self {}
    }

    pub(super) async fn flush(&self) {
        match *self {}
    }

    pub(super) fn counts(&self) -> &SpanCounts {
        match *self {}
    }
}
