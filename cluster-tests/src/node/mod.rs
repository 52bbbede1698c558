//! An upstream node for tests with configurable behavior: it can delay or freeze, close early or send invalid
//! responses. It records the requests that it receives.
//!
//! [`TestNode`] runs in the process of the test; [`NodeProcess`] runs in its own process, which can be killed.
//! [`FaultyServer`] serves an axum router, also over HTTP/2.

mod behavior;
mod control;
mod exchange;
mod faulty;
mod gate;
mod process;
mod record;
mod server;

pub use behavior::{Behavior, BodyRead, NodeResponse, Then};
pub use control::{Command, serve_control};
pub(crate) use control::{control_of, send_command};
pub use faulty::FaultyServer;
pub use gate::ResponseGate;
pub use process::NodeProcess;
pub use record::{Seen, SeenRequest};
pub use server::{Node, TestNode};
