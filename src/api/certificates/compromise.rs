//! The requests after a theft: one replaces the ACME account and the certificates, the other revokes the old ones.

use axum::http::StatusCode;
use evenkeel_control::certificates::{CompromiseError, RevocationProgress, replace_account, revoke_replaced};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{delivery_warnings, require_keys};
use crate::api::operation::{Admin, ApiError, ApiRoute, Call, Operation};

#[derive(Deserialize, JsonSchema, Serialize)]
pub(super) struct ReplaceAccount {}

/// The orders that follow the end of an account.
#[derive(Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "AccountReplacement")]
pub(super) struct ReplacementResponse {
    /// Number of certificates that the cluster orders with the new account.
    pub(super) certificates: usize,
    pub(super) warnings: Vec<String>,
}

impl Operation for ReplaceAccount {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/acme/replace-account",
        Admin,
        "Replace the ACME account and all ordered certificates",
    );
    type Response = ReplacementResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = &call.handles;
        require_keys(handles)?;

        let result = replace_account(&handles.certificates).await;
        let replacement = result.map_err(|error| to_api_error("Cannot replace the account", &error))?;
        tracing::info!("The ACME account is replaced, and all certificates are ordered again");

        let mut warnings = replacement.warnings;
        warnings.extend(delivery_warnings(&replacement.delivery)?);
        Ok(ReplacementResponse {
            certificates: handles.certificates.list().len(),
            warnings,
        })
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(super) struct RevokeCertificates {}

/// The progress of the revocation.
#[derive(Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Revocation")]
pub(super) struct RevocationResponse {
    /// Number of certificates that this request has revoked.
    pub(super) revoked: usize,
    /// Number of certificates that are left. Repeat the request until it is 0.
    pub(super) remaining: usize,
}

impl Operation for RevokeCertificates {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/acme/revoke",
        Admin,
        "Revoke the certificates of a replaced ACME account",
    );
    type Response = RevocationResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        require_keys(&call.handles)?;

        let result = revoke_replaced(&call.handles.certificates).await;
        let RevocationProgress { revoked, remaining } =
            result.map_err(|error| to_api_error("Cannot revoke the old certificates", &error))?;

        tracing::info!(
            revoked,
            remaining,
            "Certificates of a replaced ACME account were revoked"
        );
        Ok(RevocationResponse { revoked, remaining })
    }
}

fn to_api_error(action: &str, error: &CompromiseError) -> ApiError {
    let (code, hint) = match error {
        CompromiseError::NoAuthority => ("no_authority", "Ask the issuers of your certificates to replace them."),
        CompromiseError::Authority(_) => (
            "authority_failed",
            "Check whether this peer reaches the authority, and run the command again.",
        ),
        CompromiseError::NothingToRevoke => (
            "nothing_to_revoke",
            "After a theft, run `evenkeel certificates replace-account` first.",
        ),
        CompromiseError::NotReplaced(_) => (
            "not_replaced",
            "`evenkeel certificates` shows the orders. Wait for them, or remove names that fail from the catalog.",
        ),
        CompromiseError::NotConfirmed(_) => (
            "not_confirmed",
            "Start these peers, and check their disks. Remove a peer that is gone with `evenkeel electors remove`.",
        ),
    };
    ApiError::new(StatusCode::CONFLICT, code, format!("{action}: {error}"), hint)
}
