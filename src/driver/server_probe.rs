//! Finds out whether a server to which a node could move accepts TCP connections.

use std::fmt::{self, Display};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::http_client::{self, HostConnectError};
use evenkeel_core::model::{Host, ServerAddress, sanitize_line};
use evenkeel_core::sys::NameResolver;
use tokio::time::timeout;

use crate::effect::{EffectError, EffectResult, EffectServer};

/// Maximum time to resolve the name of a server and to connect to it.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Decides whether a probe may connect to a host at an address. The error is the reason why it may not.
pub type ProbeGuard = dyn Fn(&Host, SocketAddr) -> Result<(), String> + Send + Sync;

/// Probes servers for a driver.
pub(crate) struct ServerProber {
    names: NameResolver,
    guard: Arc<ProbeGuard>,
}

enum ProbeOutcome {
    Connected,
    NotPermitted(String),
}

impl ServerProber {
    /// Creates a prober that may connect to any address.
    pub(crate) fn new(names: NameResolver) -> Self {
        Self {
            names,
            guard: Arc::new(|_, _| Ok(())),
        }
    }

    pub(crate) fn set_guard(&mut self, guard: Arc<ProbeGuard>) {
        self.guard = guard;
    }

    /// Connects to a server. One that cannot be probed passes: the checks of the node decide after the move.
    pub(crate) async fn probe(
        &self,
        server: Option<&EffectServer>,
        limit: Duration,
    ) -> Result<EffectResult, EffectError> {
        let pass = |note: &str| {
            Ok(EffectResult {
                address: None,
                note: sanitize_line(note),
            })
        };
        let Some(EffectServer { id, address, .. }) = server else {
            return pass("not probed: the plan has no server");
        };

        let failure = |reason: &dyn Display| {
            EffectError::new(sanitize_line(&format!(
                "cannot connect to server {id} at {address}: {reason}"
            )))
        };
        let parsed: ServerAddress = address.parse().map_err(|error| failure(&error))?;
        let Some(port) = parsed.port else {
            return pass(&format!("not probed: {address} has no port to connect to"));
        };

        match timeout(limit, self.connect(&parsed.host, port.get())).await {
            Ok(Ok(ProbeOutcome::Connected)) => pass(&format!("server {id} accepts connections at {address}")),
            Ok(Ok(ProbeOutcome::NotPermitted(reason))) => pass(&format!("not probed: {reason}")),
            Ok(Err(error)) => Err(failure(&error)),
            Err(_) => Err(failure(&format!("no response within {} s", limit.as_secs()))),
        }
    }

    async fn connect(&self, host: &Host, port: u16) -> Result<ProbeOutcome, HostConnectError> {
        let mut permitted = Vec::new();
        let mut refusal = None;
        for ip in http_client::resolve(host, &self.names).await? {
            match (self.guard)(host, SocketAddr::new(ip, port)) {
                Ok(()) => permitted.push(ip),
                Err(reason) => refusal = Some(reason),
            }
        }

        if permitted.is_empty()
            && let Some(reason) = refusal
        {
            return Ok(ProbeOutcome::NotPermitted(reason));
        }

        http_client::test_port_of_any(permitted, port).await?;
        Ok(ProbeOutcome::Connected)
    }
}

impl fmt::Debug for ServerProber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerProber").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_program_at_a_probed_server_gets_no_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();

        let prober = ServerProber::new(NameResolver::from_system_files());
        let outcome = prober.connect(&Host::Ip(address.ip()), address.port()).await;
        assert!(matches!(outcome, Ok(ProbeOutcome::Connected)));
        assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }
}
