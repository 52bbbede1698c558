//! The open invitations of this peer, and the response to machines that present one. Only this process knows them.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use evenkeel_core::model::PeerId;
use evenkeel_core::model::bounds::ID_BYTES_MAX;
use evenkeel_core::sys;
use quinn::Connection;
use quinn::crypto::rustls::HandshakeData;
use serde_json::Value;
use zeroize::Zeroizing;

use super::super::invitation::{Admission, Invitation, SECRET_BYTES, sha256};
use super::super::protocols::INVITATION_ALPN;
use super::super::trust::{TrustError, TrustSource};
use super::close;

/// Maximum number of open invitations.
const INVITATIONS_MAX: usize = 64;

/// Is called for each use of an invitation, with the id and the address of the machine. Returns
/// [`Admission::details`].
pub type OnAdmission = Arc<dyn Fn(&PeerId, IpAddr) -> Value + Send + Sync>;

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
}

impl GuestList {
    /// Opens an invitation for the peer at `address`.
    pub(super) fn invite(
        &mut self,
        address: SocketAddr,
        until: Instant,
        on_admission: OnAdmission,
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
        });
        Ok(invitation)
    }

    pub(super) fn remove_expired(&mut self, now: Instant) {
        self.open.retain(|invitation| now < invitation.until);
    }

    /// Admits the guest at `seen_at`, whose `request` is a secret followed by its peer id. Returns the cluster keys,
    /// one on each line, and the result of the invitation's callback; `None` unless an open invitation has the secret.
    pub(super) fn admit(&self, request: &[u8], seen_at: IpAddr) -> Option<Admission> {
        let (secret, id) = request.split_at_checked(SECRET_BYTES)?;
        let hash = sha256(secret);
        let id = std::str::from_utf8(id).ok()?.parse().ok()?;
        let invitation = self
            .open
            .iter()
            .find(|invitation| invitation.secret_hash == hash && sys::now() < invitation.until)?;

        let TrustSource::Keys(ring) = &self.trust else {
            return None;
        };
        let keys = ring
            .trusted()
            .flat_map(|key| [key.to_text().to_string(), "\n".to_owned()])
            .collect();
        Some(Admission {
            keys,
            details: (invitation.on_admission)(&id, seen_at),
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
pub(super) async fn serve_guest(connection: &Connection, admit: impl FnOnce(&[u8], IpAddr) -> Option<Admission>) {
    let exchange = async {
        let (mut to, mut from) = connection.accept_bi().await.ok()?;
        let request = Zeroizing::new(from.read_to_end(SECRET_BYTES + ID_BYTES_MAX).await.ok()?);
        let admission = admit(&request, connection.remote_address().ip().to_canonical())?;
        to.write_all(&Zeroizing::new(serde_json::to_vec(&admission).ok()?))
            .await
            .ok()?;
        to.finish().ok()?;
        // The machine closes the connection once it has read the response.
        Some(connection.closed().await)
    };
    if exchange.await.is_none() {
        connection.close(close::NOT_INVITED, b"");
    }
}
