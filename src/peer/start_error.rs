//! The errors that prevent a peer from starting.

use std::io;

use evenkeel_cluster::link::LinkStartError;
use evenkeel_cluster::supervise::AddChildError;
use evenkeel_control::addresses::PermissionError;
use evenkeel_control::dns::DnsBindError;
use evenkeel_core::sys::FolderError;
use evenkeel_core::tls::TlsError;
use evenkeel_proxy::ListenersError;
use evenkeel_proxy::traces::TraceExportError;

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
    Thread(#[source] io::Error),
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
