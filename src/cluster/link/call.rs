//! Typed requests to other peers.

use std::time::Duration;

use bytes::Bytes;
use evenkeel_core::model::PeerId;
use evenkeel_core::sys::spawn_blocking;
use evenkeel_core::view::RebalanceScope;
use serde::de::DeserializeOwned;

use super::{Link, PeerRequestError};
use crate::wire::{Kind, Query, QueryResponse, WireError};

/// The longest response, in bytes, that is decoded on the thread of the caller. A longer one would delay its timers.
const DECODED_AT_ONCE_MAX: usize = 64 * 1024;

/// A request to a peer, with the type of its response.
pub trait PeerCall {
    /// The response of the peer.
    type Response: DeserializeOwned + Send + 'static;

    /// Returns the message with the request.
    fn query(&self) -> serde_json::Result<Query>;

    /// Reads the response, which is JSON for most requests. Returns `None` if it is of another type.
    fn read_response(response: QueryResponse) -> Option<Self::Response> {
        match response {
            QueryResponse::Outcome(json) => serde_json::from_slice(&json).ok(),
            QueryResponse::Bytes(_) | QueryResponse::Drain(_) => None,
        }
    }
}

/// A request for the leader that another peer forwards, because this peer has no contact with the leader.
pub struct Forwarded<'a, C>(pub &'a C);

impl<C: PeerCall> PeerCall for Forwarded<'_, C> {
    type Response = C::Response;

    fn query(&self) -> serde_json::Result<Query> {
        let request = self.0.query()?.encode();
        request.map(Query::Forward).map_err(serde::de::Error::custom)
    }

    fn read_response(response: QueryResponse) -> Option<Self::Response> {
        C::read_response(response)
    }
}

/// A request that another peer carries, because this peer has no link to its receiver.
pub struct Relayed<'a, C> {
    /// This peer.
    pub from: &'a PeerId,
    /// The receiver.
    pub to: &'a PeerId,
    /// The request.
    pub request: &'a C,
}

impl<C: PeerCall> PeerCall for Relayed<'_, C> {
    type Response = C::Response;

    fn query(&self) -> serde_json::Result<Query> {
        let query = self.request.query()?.encode().map_err(serde::de::Error::custom)?;
        Ok(Query::Relay {
            from: self.from.clone(),
            to: self.to.clone(),
            query,
        })
    }

    fn read_response(response: QueryResponse) -> Option<Self::Response> {
        C::read_response(response)
    }
}

impl PeerCall for RebalanceScope {
    /// Number of connections that closed in the rebalance.
    type Response = u32;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Rebalance)
    }
}

/// The reason why a request has no response.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum CallError {
    /// The request is for the leader, and there is none.
    #[error("there is no leader")]
    NoLeader,
    /// The request cannot be encoded or is too long. It was not sent.
    #[error(transparent)]
    Request(WireError),
    /// The link did not deliver the request, or no response.
    #[error(transparent)]
    Link(#[from] PeerRequestError),
    /// The response cannot be decoded.
    #[error(transparent)]
    Response(WireError),
}

impl CallError {
    /// Returns true if the peer certainly did not execute the request.
    pub fn had_no_effect(&self) -> bool {
        match self {
            Self::NoLeader | Self::Request(_) => true,
            Self::Link(error) => {
                matches!(
                    error,
                    PeerRequestError::NotLinked | PeerRequestError::NotTaken | PeerRequestError::TooLong
                )
            }
            Self::Response(_) => false,
        }
    }
}

impl dyn Link + '_ {
    /// Sends a request to a linked peer and returns its response. See [`Link::ask`].
    pub async fn call<C: PeerCall>(
        &self,
        peer: &PeerId,
        request: &C,
        limit: Duration,
    ) -> Result<C::Response, CallError> {
        let query = request
            .query()
            .map_err(|error| CallError::Request(WireError::Unreadable(error.to_string())))?;
        let bytes = Bytes::from(query.encode().map_err(CallError::Request)?);

        // The peer can respond to the listed queries immediately, so they must not queue behind slow requests.
        let response = match query {
            Query::Value(_)
            | Query::Desired(_)
            | Query::Drain(_)
            | Query::Speed(_)
            | Query::Addresses(_)
            | Query::Discovery(_)
            | Query::Limits(_) => self.ask_at_once(peer.clone(), bytes, limit),
            _ => self.ask(peer.clone(), bytes, limit),
        };
        let response = response.await?;

        if response.len() <= DECODED_AT_ONCE_MAX {
            return decode_response::<C>(&response);
        }
        let decoded = spawn_blocking(move || decode_response::<C>(&response)).await;
        decoded.unwrap_or_else(|error| Err(CallError::Response(WireError::Unreadable(error.to_string()))))
    }
}

fn decode_response<C: PeerCall>(response: &[u8]) -> Result<C::Response, CallError> {
    let response = QueryResponse::decode(response).map_err(CallError::Response)?;
    C::read_response(response).ok_or(CallError::Response(WireError::KindUnexpected(Kind::QueryAnswer)))
}
