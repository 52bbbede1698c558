//! The errors that prevent a peer from starting.

use std::io;

use crate::addresses::PermissionError;
use crate::dns::DnsBindError;
use crate::link::LinkStartError;
use crate::proxy::ListenersError;
use crate::proxy::traces::TraceExportError;
use crate::supervise::AddChildError;
use crate::sys::FolderError;
use crate::tls::TlsError;

/// An error that prevents a peer from starting.
#[derive(Debug, thiserror::Error)]
pub enum PeerStartError {
    /// A listener cannot be bound.
    #[error(transparent)]
    Bind(#[from] ListenersError),
    /// The DNS server cannot be bound.
    #[error(transparent)]
    Dns(#[from] DnsBindError),
    /// The process may not use floating addresses.
    #[error(transparent)]
    Addresses(#[from] PermissionError),
    /// TLS to nodes cannot be set up.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The operating system did not provide a thread or a runtime.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    /// The link to other peers cannot be started.
    #[error(transparent)]
    Link(#[from] LinkStartError),
    /// The exporter of traces cannot be opened.
    #[error(transparent)]
    Traces(#[from] TraceExportError),
    /// The data folder cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The system has no random numbers, so no key can be generated.
    #[error("the system returned no random data")]
    NoRandom,
    /// A part of the peer did not start.
    #[error(transparent)]
    Child(#[from] AddChildError),
    /// The supervisor did not start.
    #[error("the supervisor did not start: {0}")]
    Supervisor(String),
}
