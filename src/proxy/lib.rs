//! The data plane. Each worker is a thread with its own runtime, listeners and connections to nodes. It reads the view
//! and never waits for another thread.
//!
//! `worker/accept.rs` accepts connections, `first_bytes/` reads their PROXY header and does the TLS handshake, and then
//! `http/`, `tcp/` or `forward_proxy/` handles each request or connection as follows:
//!
//! 1. `route/` finds the matching routes, and `request_limits.rs` checks their limits.
//! 2. `upstream_target.rs` determines the destination: by the routes, or else the pool of the listener.
//! 3. `pick.rs` picks a node of the pool with `view/pick.rs`, or waits for one.
//! 4. `connect.rs` takes an idle connection from `upstream_pool.rs`, or opens one. `attempts.rs` decides whether
//!    another attempt follows a failed one.
//! 5. `copy/` moves the bytes.
//!
//! `explain/` does steps 1 to 3 with the same code, and sends nothing. `call/` does steps 3 and 4 for a program that
//! embeds the peer, on its threads.

pub mod access_log;
mod attempts;
mod buffer;
pub mod call;
mod carried;
mod client_disconnect;
mod connect;
mod copy;
mod dashboard_request;
mod deadline_timer;
mod disk_threads;
mod drains;
pub mod explain;
mod first_bytes;
mod forward_proxy;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
mod http;
mod listen;
mod listener_counters;
mod log_limit;
mod login_grant;
mod mqtt;
mod pick;
mod pick_source;
mod postgres;
mod queueing;
mod relay;
pub mod request_limits;
mod settings;
mod site_api_request;
mod splice;
mod sticky;
mod stream;
mod tcp;
mod tls_stream;
pub mod traces;
mod trunk_watch;
mod upstream_pool;
mod upstream_target;
mod worker;
mod worker_thread;

pub use dashboard_request::{DashboardQueue, DashboardRequest, DashboardRole, DashboardSenders, DashboardUser};
pub use http::buffer_disk::BufferSpace;
pub use http::cache::ResponseCache;
pub use http::compress::{Compression, CompressionAlgorithm, MediaPattern};
pub use http::error_pages::{ErrorPage, ErrorPages};
pub use listen::{BindError, Listeners, ListenersError, OpenListener, bind, bind_inherited, retire};
pub use listener_counters::{FailureCounts, ListenerCounts};
pub use settings::{
    CertificateGuard, ConnectionPoolSettings, ForwardProxySettings, HttpSettings, ListenerSettings, ListenerTls,
    Protocol, ProxySettings, StaticFolder, TcpSettings, certificate_files, warn_of_shared_groups,
};
pub use site_api_request::{REVISION_FIELD, SiteApiContent, SiteApiRequest, SiteApiUpload};
pub use sticky::{CookieKeys, CookieKeysCell};
pub use worker::context::{TrafficPhase, WorkerContext};
pub use worker_thread::start_worker;
