//! Connections to the certificate authority, and the account there.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use evenkeel_cluster::shared_entries::{EntryScope, EntryTable};
use evenkeel_core::http_client::{self, BoxError};
use evenkeel_core::model::{AcmeAuthority, NodeAddress, Transport};
use evenkeel_core::sys::{self, NameResolver};
use evenkeel_core::tls::{InnerProtocol, NodeTls};
use http_body_util::{BodyExt, Full};
use hyper::header::{HOST, RETRY_AFTER, USER_AGENT};
use hyper::{Request, Response};
use instant_acme::{
    Account, AccountCredentials, BodyWrapper, BytesResponse, Error, ExternalAccountKey, HttpClient, NewAccount, Problem,
};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::handle::CertificateHandle;
use super::simulation::SimulatedAuthority;
use super::store::{self, AccountBinding};

/// Time that the authority has for each response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response. The largest is the chain of a certificate.
const RESPONSE_BYTES_MAX: usize = 48 * 1024;

/// The part of the stored credentials that tells one account from another.
#[derive(Deserialize)]
struct AccountId {
    id: String,
}

/// Sends requests to the authority, each over a connection of its own.
#[derive(Clone)]
pub(super) struct AuthorityClient {
    acme: Arc<AcmeAuthority>,
    tls: Arc<NodeTls>,
    names: NameResolver,
    /// The time in `Retry-After` of the last error response, in milliseconds since 1970.
    not_before_ms: Arc<AtomicU64>,
    /// The error in the last response, if it had one.
    last_problem: Arc<ArcSwapOption<Problem>>,
}

impl AuthorityClient {
    pub(super) fn new(handle: &CertificateHandle, acme: &AcmeAuthority) -> Self {
        Self {
            acme: Arc::new(acme.clone()),
            tls: handle.tls.load(),
            names: NameResolver::from_system_files(),
            not_before_ms: Arc::default(),
            last_problem: Arc::default(),
        }
    }

    /// Returns the time before which the authority wants no further request, in milliseconds since 1970.
    pub(super) fn not_before_ms(&self) -> u64 {
        self.not_before_ms.load(Relaxed)
    }

    /// Returns the account of the cluster, and creates it if there is none.
    pub(super) async fn account(&self, handle: &CertificateHandle) -> Result<Account, Error> {
        let shared_entries = &handle.shared_entries;
        let creation_guard = handle.account_lock.lock().await;

        let table = shared_entries.table();
        let name = store::account_name(&self.acme.directory);
        let builder = Account::builder_with_http(Box::new(self.clone()));
        if let Some(credentials) = store::read::<AccountCredentials>(&table, &name) {
            drop(creation_guard);
            return builder.from_credentials(credentials).await;
        }

        let contact = self.acme.email.as_ref().map(|email| format!("mailto:{email}"));
        let contact = Vec::from_iter(contact.as_deref());
        let new_account = NewAccount {
            contact: &contact,
            terms_of_service_agreed: true,
            only_return_existing: false,
        };

        let binding = self.required_binding(&table).await?;
        let (account, credentials) = builder
            .create(&new_account, self.acme.directory.to_string(), binding.as_ref())
            .await?;
        let never_expires = u64::MAX;
        store::write(shared_entries, &name, &credentials, EntryScope::Saved, never_expires).await;
        Ok(account)
    }

    /// Returns the stored external account binding, but only if the authority requires a binding. The stored key may be
    /// from another authority, and this authority may reject it.
    async fn required_binding(&self, table: &EntryTable) -> Result<Option<ExternalAccountKey>, Error> {
        let is_required = self.description().await?["externalAccountRequired"] == true;
        if !is_required {
            return Ok(None);
        }

        let binding = store::read::<AccountBinding>(table, store::BINDING);
        Ok(binding.map(|binding| ExternalAccountKey::new(binding.key_id, &binding.key)))
    }

    /// Forgets an account that the authority no longer knows, so that the next order creates one.
    pub(super) async fn forget_account(&self, handle: &CertificateHandle, account: &Account) {
        let _creation = handle.account_lock.lock().await;
        let name = store::account_name(&self.acme.directory);

        // Another order may have created the next account already.
        let stored = store::read::<AccountId>(&handle.shared_entries.table(), &name);
        if stored.is_some_and(|stored| stored.id == account.id()) {
            store::write(&handle.shared_entries, &name, &(), EntryScope::Saved, u64::MAX).await;
        }
    }

    /// Closes an account at the authority, which ends its proofs of names too (RFC 8555 section 7.3.6).
    pub(super) async fn deactivate(&self, credentials: AccountCredentials) -> Result<(), Error> {
        let account = Account::builder_with_http(Box::new(self.clone()))
            .from_credentials(credentials)
            .await?;
        account.deactivate().await?;

        // `instant_acme` does not look at the status of this response.
        match self.last_problem.load_full() {
            Some(problem) => Err(Problem::clone(&problem).into()),
            None => Ok(()),
        }
    }

    /// Returns what the authority says about itself: `meta` of its directory.
    pub(super) async fn description(&self) -> Result<Value, Error> {
        let request = Request::get(&*self.acme.directory).body(Bytes::new())?;
        let response = self.send(request).await.map_err(Error::Other)?;
        let directory: Value = serde_json::from_slice(response.body())?;
        Ok(directory.get("meta").cloned().unwrap_or_default())
    }

    /// Sends a request with a timeout. An ACME error response is returned as `Ok` too, and its problem and
    /// `Retry-After` are recorded.
    pub(super) async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, BoxError> {
        let response = timeout(RESPONSE_TIMEOUT, self.try_send(request)).await;
        let response = response.map_err(|_| format!("no response within {} s", RESPONSE_TIMEOUT.as_secs()))??;

        let status = response.status();
        self.last_problem.store(None);
        if status.is_client_error() || status.is_server_error() {
            let retry_after = response
                .headers()
                .get(RETRY_AFTER)
                .and_then(|value| value.to_str().ok());
            let not_before_ms = retry_after.and_then(|text| parse_retry_after(text, sys::wall_now_ms()));
            self.not_before_ms.store(not_before_ms.unwrap_or_default(), Relaxed);

            // ACME errors are JSON. Any other body comes from a proxy, or from a server that is not the authority.
            let Ok(problem) = serde_json::from_slice::<Problem>(response.body()) else {
                return Err(format!("it responded with {status}").into());
            };
            self.last_problem.store(Some(Arc::new(problem)));
        }
        Ok(response)
    }

    async fn try_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, BoxError> {
        if let Some(authority) = sys::simulation::simulated::<Arc<dyn SimulatedAuthority>>() {
            return authority.send(request).await;
        }

        let (mut head, body) = request.into_parts();
        let authority = match head.uri.authority() {
            Some(authority) if head.uri.scheme_str() == Some("https") => authority,
            _ => return Err("it names a URL without https://".into()),
        };
        let address: NodeAddress = format!("https://{authority}").parse()?;
        head.headers.insert(HOST, authority.as_str().try_into()?);
        head.headers.insert(USER_AGENT, http_client::USER_AGENT.try_into()?);
        head.uri = head.uri.path_and_query().map_or("/", |path| path.as_str()).try_into()?;

        let transport = self.acme.tls.clone().map_or(Transport::Tls, Transport::Profile);
        let (config, name) = self
            .tls
            .of(&transport, InnerProtocol::Http, &address.host)?
            .ok_or("it has no TLS")?;
        let stream = http_client::connect(&address.host, address.port, &self.names).await?;
        let stream = TlsConnector::from(config).connect(name, stream).await?;

        let response = http_client::send_request(Box::new(stream), Request::from_parts(head, Full::new(body))).await?;
        let (head, body) = response.into_parts();
        Ok(Response::from_parts(head, body.read_to_end(RESPONSE_BYTES_MAX).await?))
    }
}

impl HttpClient for AuthorityClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let response = client
                .send(Request::from_parts(head, body.to_bytes()))
                .await
                .map_err(Error::Other)?;
            let (parts, body) = response.into_parts();
            Ok(BytesResponse {
                parts,
                body: Box::new(body),
            })
        })
    }
}

/// Parses a number of seconds or a date (RFC 9110 section 10.2.3) as milliseconds since 1970.
fn parse_retry_after(text: &str, now_ms: u64) -> Option<u64> {
    if let Ok(seconds) = text.trim().parse::<u64>() {
        return Some(now_ms.saturating_add(seconds.saturating_mul(1_000)));
    }

    let date = jiff::fmt::rfc2822::parse(text).ok()?;
    date.timestamp().as_millisecond().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_names_a_duration_or_a_date() {
        for (text, expected) in [
            ("120", Some(120_005)),
            ("Thu, 01 Jan 1970 00:01:00 GMT", Some(60_000)),
            ("soon", None),
        ] {
            assert_eq!(parse_retry_after(text, 5), expected, "{text}");
        }
    }
}
