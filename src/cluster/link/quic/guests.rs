//! The open invitations of this peer, and the response to machines that present one. Only this process knows them.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use evenkeel_core::model::PeerId;
use evenkeel_core::model::bounds::ID_BYTES_MAX;
use evenkeel_core::sys;
use quinn::crypto::rustls::{HandshakeData, QuicServerConfig};
use quinn::{Connection, Endpoint, EndpointConfig, ServerConfig, TokioRuntime};
use rustls::server::ResolvesServerCertUsingSni;
use serde_json::Value;
use socket2::Type;
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::super::LinkFuture;
use super::super::invitation::{Admission, Invitation, SECRET_BYTES, sha256};
use super::super::protocols::INVITATION_ALPN;
use super::super::trust::{TrustError, TrustSource};
use super::{QuicLink, close};

/// Maximum number of open invitations.
const INVITATIONS_MAX: usize = 64;
/// Maximum size of the secret, the id and a further request.
const REQUEST_BYTES_MAX: usize = SECRET_BYTES + ID_BYTES_MAX + 1_024;

/// Is called for each use of an invitation, with the id and the address of the machine. Returns
/// [`Admission::details`].
pub type OnAdmission = Arc<dyn Fn(&PeerId, IpAddr) -> Value + Send + Sync>;

/// Responds to a further request of an invited machine, which has the given id.
pub(super) type GuestRequestHandler = dyn Fn(PeerId, Value) -> LinkFuture<'static, Value> + Send + Sync;

/// The response to a machine with a valid invitation.
pub(super) enum GuestResponse {
    Admitted(Admission),
    /// The response to a further request.
    Pending(LinkFuture<'static, Value>),
}

/// The reason why a peer cannot invite.
#[derive(Debug, thiserror::Error)]
pub enum InviteError {
    /// The peers have certificates of the user's own authority.
    #[error("this cluster has `authority_file`, so a new peer needs a certificate of that authority")]
    NoKey,
    /// Too many invitations are open.
    #[error("{INVITATIONS_MAX} invitations are open already; `evenkeel invite --revoke` ends them")]
    Full,
    /// The certificates cannot be set up.
    #[error(transparent)]
    Trust(#[from] TrustError),
}

/// The keys of this peer, and those who may get them.
pub(super) struct GuestList {
    pub(super) trust: TrustSource,
    pub(super) open: Vec<OpenInvitation>,
}

pub(super) struct OpenInvitation {
    /// The time of a comparison with a hash reveals nothing about the secret.
    secret_hash: [u8; 32],
    until: Instant,
    on_admission: OnAdmission,
    /// The handler may own the link, so a strong reference would be a cycle.
    on_request: Weak<GuestRequestHandler>,
}

impl GuestList {
    /// Opens an invitation for the peer at `address`.
    pub(super) fn invite(
        &mut self,
        address: SocketAddr,
        until: Instant,
        on_admission: OnAdmission,
        on_request: Weak<GuestRequestHandler>,
    ) -> Result<Invitation, InviteError> {
        let TrustSource::Keys(ring) = &self.trust else {
            return Err(InviteError::NoKey);
        };
        if self.open.len() >= INVITATIONS_MAX {
            return Err(InviteError::Full);
        }

        let invitation = Invitation::generate(address, ring.issuing())?;
        self.open.push(OpenInvitation {
            secret_hash: sha256(invitation.secret.as_slice()),
            until,
            on_admission,
            on_request,
        });
        Ok(invitation)
    }

    pub(super) fn remove_expired(&mut self, now: Instant) {
        self.open.retain(|invitation| now < invitation.until);
    }

    /// Admits the guest at `seen_at`, whose `request` is a secret followed by its peer id. Returns the cluster keys,
    /// one on each line, and the result of the invitation's callback; `None` unless an open invitation has the secret.
    /// A second line is a further request, which goes to the invitation's handler instead.
    pub(super) fn admit(&self, request: &[u8], seen_at: IpAddr) -> Option<GuestResponse> {
        let (secret, text) = request.split_at_checked(SECRET_BYTES)?;
        let hash = sha256(secret);
        let mut lines = std::str::from_utf8(text).ok()?.lines();
        let id: PeerId = lines.next()?.parse().ok()?;
        let invitation = self
            .open
            .iter()
            .find(|invitation| invitation.secret_hash == hash && sys::now() < invitation.until)?;

        if let Some(line) = lines.next() {
            let on_request = invitation.on_request.upgrade()?;
            return Some(GuestResponse::Pending(on_request(id, serde_json::from_str(line).ok()?)));
        }

        let TrustSource::Keys(ring) = &self.trust else {
            return None;
        };
        let keys = ring
            .trusted()
            .flat_map(|key| [key.to_text().to_string(), "\n".to_owned()])
            .collect();
        Some(GuestResponse::Admitted(Admission {
            keys,
            details: (invitation.on_admission)(&id, seen_at),
        }))
    }
}

impl QuicLink {
    /// Opens a UDP port at which QUIC only negotiates versions, so that an invited machine can test the firewall. The
    /// returned future closes it after `duration`. Trunks can take the port meanwhile.
    pub fn open_test_port(address: SocketAddr, duration: Duration) -> io::Result<impl Future<Output = ()> + Send> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        let tls = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;
        let mut server = ServerConfig::with_crypto(Arc::new(tls));
        server.max_incoming(0);

        // Of sockets that share a port, the latest gets the packets.
        let socket = sys::bind_socket(address, Type::DGRAM, |socket| socket.set_reuse_address(true))?;
        let endpoint = Endpoint::new(
            EndpointConfig::default(),
            Some(server),
            socket.into(),
            Arc::new(TokioRuntime),
        )?;
        Ok(async move {
            sleep(duration).await;
            drop(endpoint);
        })
    }
}

/// Returns true if a connection was made to present an invitation.
pub(super) fn is_guest(connection: &Connection) -> bool {
    let handshake = connection
        .handshake_data()
        .and_then(|data| data.downcast::<HandshakeData>().ok());
    handshake.is_some_and(|handshake| handshake.protocol.as_deref() == Some(INVITATION_ALPN))
}

/// Answers the one request of such a connection with the function `admit`, and closes it.
pub(super) async fn serve_guest(connection: &Connection, admit: impl FnOnce(&[u8], IpAddr) -> Option<GuestResponse>) {
    let exchange = async {
        let (mut to, mut from) = connection.accept_bi().await.ok()?;
        let request = Zeroizing::new(from.read_to_end(REQUEST_BYTES_MAX).await.ok()?);
        let response = admit(&request, connection.remote_address().ip().to_canonical())?;
        let encoded = match response {
            GuestResponse::Admitted(admission) => serde_json::to_vec(&admission),
            GuestResponse::Pending(response) => serde_json::to_vec(&response.await),
        };
        to.write_all(&Zeroizing::new(encoded.ok()?)).await.ok()?;
        to.finish().ok()?;
        // The machine closes the connection once it has read the response.
        Some(connection.closed().await)
    };
    if exchange.await.is_none() {
        connection.close(close::NOT_INVITED, b"");
    }
}
