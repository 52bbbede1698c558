//! Bearer tokens of requests: their claims for routes, and their user for logins.

use evenkeel_core::login::{Identity, TokenError};
use evenkeel_core::model::ProviderName;

use super::replies;
use super::visit::Visit;
use crate::http::client_connection::ConnectionContext;
use crate::http::exchange::Exchange;
use crate::http::fields::Fields;
use crate::http::reply::Reply;
use crate::http::route_request::route_request;

/// Routes a request again, with the claims of its token. A token that is not valid has none.
pub(in crate::http) async fn route_with_claims(context: &ConnectionContext<'_>, exchange: &mut Exchange) {
    let Some(token) = bearer_token(&exchange.request.fields) else { return };
    if let Some(claims) = context.worker.shared.logins.verify_with_any_issuer(token).await {
        route_request(context, exchange, Some(&claims));
    }
}

/// Returns the user of a token, or the reply that asks for a valid one.
pub(super) async fn identify_by_token(
    visit: &Visit<'_>,
    name: &ProviderName,
    token: Option<&[u8]>,
) -> Result<Identity, Box<Reply>> {
    let issuer = visit.logins().issuer(name.as_str()).ok_or_else(|| Reply::from(replies::NO_PROVIDER))?;
    let token = token.ok_or_else(|| replies::challenge("Bearer", "a bearer token is required"))?;
    Ok(issuer.identify(token).await.map_err(|error| match error {
        TokenError::Invalid(reason) => replies::challenge("Bearer error=\"invalid_token\"", reason),
        TokenError::NoKeys => replies::PROVIDER_DOWN.into(),
    })?)
}

/// Returns the token in `Authorization`, unless there are several such fields: the node might read another one.
pub(super) fn bearer_token(fields: &Fields) -> Option<&[u8]> {
    let mut all = fields.iter().filter(|field| field.name.eq_ignore_ascii_case(b"authorization"));
    let (Some(field), None) = (all.next(), all.next()) else { return None };
    let (scheme, token) = field.value.split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| token.trim_ascii())
}
