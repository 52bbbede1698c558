//! Common part of all writes: the author, conditions, the idempotency key, and the response.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode, header};
use evenkeel_cluster::catalog::{
    self, AppliedCatalog, Author, CatalogChange, CatalogSource, CatalogWrite, CatalogWriteError, EditCondition, Etag,
    JsonError, JsonObject, PutMode, ResourceKind, SavedRuntimeState, TextChange, TextHash, WriteReceipt,
};
use evenkeel_cluster::election::IdempotencyId;
use evenkeel_core::model::Revision;
use evenkeel_core::model::bounds::VALUE_BODY_BYTES_MAX;
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::view::View;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::error::{ApiError, ServerErrorCode};
use crate::api::access::{ApiClient, Caller};
use crate::api::catalog::hazards;
use crate::api::catalog::visible::{required_etag, visible_etag};
use crate::api::problems::own::{describe_missing_pool, describe_missing_role_check};
use crate::peer::Handles;

/// Header with the idempotency key, which makes repeated requests take effect only once.
pub(crate) const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// Header with the name of the author. It is used only if the API has no users.
pub(crate) const USER: &str = "evenkeel-user";
/// Header with the user who ran a command with `sudo`. Only the command socket accepts it.
pub(crate) const SUDO_USER: &str = "evenkeel-sudo-user";

/// Hint for changes of traffic shifts that are not possible.
const SHIFTS_HINT: &str = "`evenkeel failover` or GET /api/v1/failover lists the shifted regions. `evenkeel failover \
    restore REGION` or DELETE /api/v1/regions/{region}/shift ends a shift.";

/// Longest time that a write waits until the view of this peer reflects the applied catalog. This usually takes
/// milliseconds.
const VIEW_WAIT: Duration = Duration::from_secs(1);

/// Author, conditions and idempotency key of a write, from the headers of the request.
#[derive(Debug)]
pub(crate) struct WriteHeaders {
    pub(crate) by: Author,
    /// User who ran the command with `sudo`.
    pub(crate) sudo_user: Option<Author>,
    id: IdempotencyId,
    /// True if the client sent the idempotency key.
    pub(crate) is_keyed: bool,
    if_match: Option<Etag>,
    /// True if the author may read the passwords in the catalog.
    sees_secrets: bool,
    /// Condition of a `PUT` request: none, only create, or only replace.
    pub(crate) mode: PutMode,
    text: TextChange,
    edit: Option<EditCondition>,
    /// True if the write restores a backup, which is never refused for its hazards.
    is_restore: bool,
    restored: Option<Box<SavedRuntimeState>>,
}

impl WriteHeaders {
    /// Reads the headers of a write. The author is the authenticated user, or else the name in the header `USER`, or
    /// else the address of the client.
    pub(crate) fn from_headers(
        headers: &HeaderMap,
        caller: Option<&Caller>,
        client: ApiClient,
    ) -> Result<Self, ApiError> {
        // The name can be blank, because the command line client removes characters that are invalid in a header.
        let claimed_name = single_header(headers, USER)?.filter(|name| !name.trim().is_empty());
        let user = caller.and_then(|caller| caller.user.as_ref());
        let by = match (user, claimed_name) {
            (Some(user), _) => Author::new(user.as_str()),
            (None, Some(name)) => Author::new(name),
            (None, None) => Author::new(&client.to_string()),
        };

        // Any other client could put its change under the name of a colleague.
        let sudo_name = match client {
            ApiClient::Owner => single_header(headers, SUDO_USER)?,
            _ => None,
        };
        let sudo_user = sudo_name.filter(|name| !name.trim().is_empty()).map(Author::new);

        let key = single_header(headers, IDEMPOTENCY_KEY)?;
        let is_keyed = key.is_some();
        let id = match key {
            None => IdempotencyId::random(&mut Rng::new()),
            Some(key) => key
                .parse()
                .map_err(|error: evenkeel_cluster::election::IdempotencyIdError| {
                    ApiError::bad_header(IDEMPOTENCY_KEY, error.to_string(), "Use a UUID, for example.")
                })?,
        };

        let (if_match, mode) = Self::read_conditions(headers)?;
        Ok(Self {
            by,
            sudo_user,
            id,
            is_keyed,
            if_match,
            sees_secrets: Caller::can_see_secrets(caller),
            mode,
            text: TextChange::Keep,
            edit: None,
            is_restore: false,
            restored: None,
        })
    }

    /// Reads `If-Match` and `If-None-Match`.
    fn read_conditions(fields: &HeaderMap) -> Result<(Option<Etag>, PutMode), ApiError> {
        let if_none_match = single_header(fields, header::IF_NONE_MATCH.as_str())?.map(str::trim);
        let if_match = single_header(fields, header::IF_MATCH.as_str())?.map(str::trim);

        let conditions = match (if_match, if_none_match) {
            (None, None) => (None, PutMode::Put),
            (None, Some("*")) => (None, PutMode::Create),
            (Some("*"), None) => (None, PutMode::Replace),
            // RFC 9110 section 13.1.1 requires a strong comparison, in which a weak ETag matches nothing. The status is
            // not 412, because clients respond to that with another GET, whose ETag is weak again.
            (Some(etag), None) if etag.starts_with("W/") => {
                return Err(ApiError::bad_header(
                    "if-match",
                    "the ETag is weak, as W/ shows. A proxy marks ETags in this way when it compresses responses",
                    "Send the ETag without W/, or send the GET request with `Accept-Encoding: identity`.",
                ));
            }
            (Some(etag), None) => {
                let etag = etag.parse().map_err(|error: catalog::EtagError| {
                    ApiError::bad_header(
                        "if-match",
                        error.to_string(),
                        "Use the ETag of a GET response; only one is allowed.",
                    )
                })?;
                (Some(etag), PutMode::Replace)
            }
            (None, Some(_)) => {
                return Err(ApiError::bad_header(
                    "if-none-match",
                    "only * is supported",
                    "Use *, or omit the header.",
                ));
            }
            (Some(_), Some(_)) => {
                return Err(ApiError::bad_header(
                    "if-match",
                    "it cannot be combined with if-none-match",
                    "Remove one of them.",
                ));
            }
        };
        Ok(conditions)
    }

    /// Checks the headers of a change to a part of the catalog. It supports no conditions, because the part has no
    /// ETag, and no idempotency key, because each request makes a new change.
    pub(crate) fn reject_conditions_and_key(self) -> Result<Self, ApiError> {
        if self.is_keyed {
            let hint = "Remove the header. Check with GET whether an earlier request made the change.";
            return Err(ApiError::bad_header(
                IDEMPOTENCY_KEY,
                "this request does not support it, because each request makes a new change",
                hint,
            ));
        }
        self.reject_conditions()
    }

    fn reject_conditions(self) -> Result<Self, ApiError> {
        if self.if_match.is_none() && self.mode == PutMode::Put {
            return Ok(self);
        }
        Err(ApiError::bad_header(
            "if-match, if-none-match",
            "this request does not support conditions",
            "Remove the header.",
        ))
    }

    /// Returns the headers for another write by the same author, which replaces the version of the catalog with this
    /// ETag.
    pub(crate) fn with_if_match(&self, if_match: Etag) -> Self {
        Self {
            by: self.by.clone(),
            sudo_user: self.sudo_user.clone(),
            id: IdempotencyId::random(&mut Rng::new()),
            is_keyed: false,
            if_match: Some(if_match),
            sees_secrets: self.sees_secrets,
            mode: PutMode::Replace,
            text: self.text.clone(),
            edit: self.edit,
            is_restore: self.is_restore,
            restored: self.restored.clone(),
        }
    }

    /// Makes the write set or remove the stored text of the catalog.
    pub(crate) fn with_text(self, text: TextChange) -> Self {
        Self { text, ..self }
    }

    /// Says whether the write restores a backup.
    pub(crate) fn restoring(self, is_restore: bool) -> Self {
        Self { is_restore, ..self }
    }

    /// Makes the write add the moves and drains of a backup.
    pub(crate) fn with_runtime_state(self, restored: Option<Box<SavedRuntimeState>>) -> Self {
        Self { restored, ..self }
    }

    /// Makes the write an edit, which fails if the catalog has another text than `stored` by now.
    pub(crate) fn editing(self, stored: Option<TextHash>) -> Self {
        let edit = Some(EditCondition { stored });
        Self { edit, ..self }
    }

    /// Returns the author of a write, or an error if the request has conditions, which it does not support.
    pub(crate) fn into_unconditional_author(self) -> Result<Author, ApiError> {
        Ok(self.reject_conditions()?.by)
    }

    /// Sends a change of the catalog to the leader, and returns the result.
    pub(crate) async fn write(self, handles: &Handles, change: CatalogChange) -> Result<WriteReceipt, ApiError> {
        self.write_with_log_revision(handles, change)
            .await
            .map(|(_, written)| written)
    }

    /// Sends a change like [`WriteHeaders::write`]. Returns the internal revision in the log of the election, and the
    /// receipt, whose `revision` is the number that users see.
    pub(crate) async fn write_with_log_revision(
        self,
        handles: &Handles,
        change: CatalogChange,
    ) -> Result<(u64, WriteReceipt), ApiError> {
        let Self {
            by,
            sudo_user,
            text,
            edit,
            id,
            if_match,
            sees_secrets,
            mode,
            is_restore,
            restored,
            ..
        } = self;
        let changes_desired_state = change.is_of_desired();
        if mode == PutMode::Create && !matches!(change, CatalogChange::Put { .. }) {
            return Err(ApiError::bad_header(
                "if-none-match",
                "it is supported only to create a single resource",
                "Remove the header.",
            ));
        }

        let error_context = WriteErrorContext::new(&change, mode, sees_secrets);
        let catalog_before = handles.catalog.applied();
        let if_match = required_etag(if_match, sees_secrets, &change, &catalog_before).map_err(write_error)?;
        if changes_desired_state && !is_restore {
            hazards::check_change(handles, &catalog_before, &change).await?;
        }

        let write = CatalogWrite {
            change,
            text,
            edit,
            restored,
            if_match,
            id,
            by,
            sudo_user,
            via: handles.id.clone(),
            at_ms: sys::wall_now_ms(),
        };

        let leader_receipt = handles
            .catalog_file
            .write_after_file(write)
            .await
            .map_err(|why| error_context.to_api_error(why, handles))?;

        let log_revision = leader_receipt.revision;
        let receipt = Self::adapt_receipt(handles, leader_receipt, sees_secrets, changes_desired_state).await;
        Ok((log_revision, receipt))
    }

    /// Waits for the view of this peer to catch up. Then adapts the leader's receipt to this peer and to what the
    /// author may see.
    async fn adapt_receipt(
        handles: &Handles,
        mut receipt: WriteReceipt,
        sees_secrets: bool,
        changes_desired_state: bool,
    ) -> WriteReceipt {
        // `catalog_after` is `None` if the view of this peer did not catch up in time.
        let (view, catalog_after) = wait_for_current_view(handles).await;

        receipt.revision = match receipt.change_number.take() {
            Some(number) => number,
            None => revision_shown_to_users(&receipt, &handles.catalog.applied()),
        };
        receipt.applied = receipt.applied && catalog_after.is_some();
        if !sees_secrets && receipt.etag.is_some() {
            receipt.etag = catalog_after.as_deref().map(visible_etag);
        }

        // The leader cannot give these warnings: they depend on the listeners and the settings file of this peer.
        receipt.warnings.extend(listener_warnings(handles, &view));
        if changes_desired_state && let Some(applied) = catalog_after {
            let warnings = handles.catalog_warnings(&applied.catalog);
            receipt.warnings.extend(warnings.iter().map(ToString::to_string));
        }
        if changes_desired_state && receipt.changed {
            receipt.warnings.extend(describe_followed_file(handles));
        }

        receipt
    }
}

/// Returns the warning for a change of the catalog while a peer follows its settings file.
pub(crate) fn describe_followed_file(handles: &Handles) -> Option<String> {
    let following = handles.peer_following_file()?;
    Some(format!(
        "Peer {following} has `catalog.follow_file` enabled. This change is not written to its settings file, and \
         stays until the same keys change in that file."
    ))
}

/// The facts about a write on which the code and the hint of its error depend.
struct WriteErrorContext {
    mode: PutMode,
    is_of_silences: bool,
    is_of_regions: bool,
    /// True if the author may not see the real ETag of the whole catalog.
    hides_etag: bool,
}

impl WriteErrorContext {
    fn new(change: &CatalogChange, mode: PutMode, sees_secrets: bool) -> Self {
        Self {
            mode,
            is_of_silences: matches!(change, CatalogChange::Silence(_)),
            is_of_regions: matches!(change, CatalogChange::Shift(_) | CatalogChange::Drill(_)),
            hides_etag: !sees_secrets && change.resource().is_none(),
        }
    }

    fn to_api_error(&self, why: CatalogWriteError, handles: &Handles) -> ApiError {
        match (why, self.mode) {
            (CatalogWriteError::Changed { .. }, _) if self.hides_etag => {
                let etag = visible_etag(&handles.catalog.applied()).to_string();
                write_error(CatalogWriteError::Changed { etag })
            }
            (CatalogWriteError::Conflict { message }, _) if self.is_of_regions => {
                ApiError::new(StatusCode::CONFLICT, "refused", message, SHIFTS_HINT)
            }
            (CatalogWriteError::NotFound { message }, _) if self.is_of_regions => {
                ApiError::new(StatusCode::NOT_FOUND, "not_found", message, SHIFTS_HINT)
            }
            (CatalogWriteError::NotFound { message }, _) if self.is_of_silences => ApiError::new(
                StatusCode::NOT_FOUND,
                "unknown_silence",
                message,
                "`evenkeel alerts silences` or GET /api/v1/alerts/silences lists all silences.",
            ),
            (CatalogWriteError::Conflict { message }, _) if self.is_of_silences => ApiError::new(
                StatusCode::CONFLICT,
                "refused",
                message,
                "End a silence that is no longer needed; `evenkeel alerts silences` lists them.",
            ),
            (CatalogWriteError::Conflict { message }, PutMode::Create) => ApiError::new(
                StatusCode::PRECONDITION_FAILED,
                "exists",
                message,
                "To replace it, omit If-None-Match. Otherwise choose another name.",
            ),
            (why, _) => write_error(why),
        }
    }
}

/// Returns the text of a header that a request may have only once.
fn single_header<'h>(fields: &'h HeaderMap, name: &str) -> Result<Option<&'h str>, ApiError> {
    let mut values = fields.get_all(name).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return Err(ApiError::bad_header(name, "it is repeated", "Send it once."));
    }

    let text = value
        .to_str()
        .map_err(|_| ApiError::bad_header(name, "it is not plain text", "Use printable ASCII characters."))?;
    Ok(Some(text))
}

/// Describes the listeners of this peer that lack a pool or a role check in the view.
fn listener_warnings(handles: &Handles, view: &View) -> Vec<String> {
    let mut warnings: Vec<_> = handles
        .listeners_without_pool(view)
        .iter()
        .map(describe_missing_pool)
        .collect();

    let listeners = handles.listeners.now();
    warnings.extend(
        listeners
            .iter()
            .filter_map(|listener| describe_missing_role_check(listener, view)),
    );
    warnings
}

/// Returns the revision number that users see for a write, or the latest one if the write changed nothing. Leaders of
/// earlier releases do not send it.
fn revision_shown_to_users(written: &WriteReceipt, applied: &AppliedCatalog) -> u64 {
    let Some(revision) = Revision::new(written.revision) else {
        return written.revision;
    };
    // This peer may not have applied the change yet.
    let is_next = written.changed && applied.revision() < Some(revision);
    match applied.recorded_change_number() {
        Some(last) if is_next => last + 1,
        _ => applied.change_number_at(revision).get(),
    }
}

/// Waits until the routing view of this peer reflects the applied catalog, and returns both. So a client that has made
/// a change sees it in the next response. Returns only the view if this takes longer than [`VIEW_WAIT`].
pub(crate) async fn wait_for_current_view(handles: &Handles) -> (Arc<View>, Option<Arc<AppliedCatalog>>) {
    let mut catalogs = handles.view.catalogs();
    let caught_up = async {
        loop {
            let view = handles.view.load();
            let applied = handles.catalog.applied();
            if view.is_of(&applied.catalog) {
                return Some((view, applied));
            }
            catalogs.changed().await.ok()?;
        }
    };

    match timeout(VIEW_WAIT, caught_up).await {
        Ok(Some((view, applied))) => (view, Some(applied)),
        Ok(None) | Err(_) => (handles.view.load(), None),
    }
}

/// Converts the error of a write to an error of the API.
pub(crate) fn write_error(refused: CatalogWriteError) -> ApiError {
    let message = refused.to_string();
    match refused {
        CatalogWriteError::NotFound { message } => ApiError::new(
            StatusCode::NOT_FOUND,
            "not_found",
            message,
            "Correct the name, or create the missing resource with POST. GET /api/v1/catalog lists all resources.",
        ),
        CatalogWriteError::Conflict { message } => ApiError::new(
            StatusCode::CONFLICT,
            "exists",
            message,
            "Use PUT to change it, or choose another name.",
        ),
        CatalogWriteError::Missing { message } => ApiError::new(
            StatusCode::PRECONDITION_FAILED,
            "missing",
            message,
            "To create it, omit If-Match. Otherwise choose another name.",
        ),
        CatalogWriteError::Changed { etag } => ApiError::new(
            StatusCode::PRECONDITION_FAILED,
            "changed",
            message,
            "GET it again, check what has changed, and send the request with the new ETag.",
        )
        .with_detail(
            "etag",
            if etag.is_empty() {
                Value::Null
            } else {
                Value::String(etag)
            },
        ),
        CatalogWriteError::Invalid { faults } => {
            let count = faults.len();
            let message = format!(
                "The catalog would have {count} {}. Nothing was changed.",
                if count == 1 { "error" } else { "errors" }
            );
            ApiError::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "invalid",
                message,
                "Correct the errors listed in `faults`, and send the request again.",
            )
            .with_detail("faults", serde_json::to_value(faults).unwrap_or_default())
        }
        CatalogWriteError::OtherWrite { .. } => ApiError::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "idempotency_key_reused",
            message,
            "Nothing was changed. Use a new key for each change, such as a UUID.",
        ),
        CatalogWriteError::TooLarge { .. } => too_large(message),
        CatalogWriteError::Busy => ApiError::unavailable(
            ServerErrorCode::TooManyWrites,
            message,
            "Nothing was changed. Send the request again in a second.",
        ),
        CatalogWriteError::Unavailable { message } => ApiError::no_leader(message),
        CatalogWriteError::OutcomeUnknown { id } => {
            let hint = format!(
                "Send the request again with the header Idempotency-Key: {id}. The change is then made only once."
            );
            ApiError::unavailable(ServerErrorCode::WriteOutcomeUnknown, message, hint)
                .with_detail("idempotency_key", Value::String(id.to_string()))
        }
        CatalogWriteError::NotLeading => ApiError::no_leader("There is no leader at the moment"),
    }
}

/// Parses a request body that must be a JSON object.
pub(crate) fn parse_object(body: &Bytes) -> Result<JsonObject, ApiError> {
    catalog::parse_object(body).map_err(|error| match error {
        JsonError::TooLong { .. } => too_large(error.to_string()),
        error => ApiError::bad_body(format!("Invalid request body: {error}")),
    })
}

fn too_large(message: String) -> ApiError {
    let hint = format!(
        "Nothing was changed. The limit for a catalog is {} MiB.",
        VALUE_BODY_BYTES_MAX >> 20
    );
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "catalog_too_large", message, hint)
}

/// Time for which a change to the catalog is retried while other writes change the catalog first.
pub(crate) const RETRY_TIME_MAX: Duration = Duration::from_secs(5);
/// Interval at which a retry checks whether this peer has applied the writes of others.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl WriteHeaders {
    /// Applies the function `change` to the current desired state of the catalog, and writes the result. Retries if
    /// another write came first. Returns the receipt of the write, and the value that `change` returned.
    pub(crate) async fn edit_catalog<T>(
        self,
        handles: &Handles,
        change: impl Fn(&mut JsonObject) -> Result<T, ApiError>,
    ) -> Result<(WriteReceipt, T), ApiError> {
        let headers = self.reject_conditions_and_key()?;
        let deadline = sys::now() + RETRY_TIME_MAX;

        loop {
            let applied = handles.catalog.applied();
            let mut desired = applied.desired().clone();
            let result = change(&mut desired)?;
            let etag = match &applied.source {
                // Nothing is committed yet. The first commit will have the content of the file, and so the same ETag.
                CatalogSource::File { desired } => Etag::of(desired),
                CatalogSource::Committed { etag, .. } => *etag,
            };

            let attempt = headers.with_if_match(etag);
            match attempt.write(handles, CatalogChange::Apply { desired }).await {
                Err(error) if error.is_catalog_changed() => {
                    Self::wait_for_newer_catalog(handles, &applied, deadline).await?;
                }
                Err(error) => return Err(error.without_idempotency_key()),
                Ok(written) => return Ok((written, result)),
            }
        }
    }

    /// Waits until this peer has applied a newer catalog than `outdated`. Returns an error once `deadline` has passed.
    pub(crate) async fn wait_for_newer_catalog(
        handles: &Handles,
        outdated: &Arc<AppliedCatalog>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        while Arc::ptr_eq(outdated, &handles.catalog.applied()) && sys::now() < deadline {
            sleep(CHECK_INTERVAL).await;
        }
        if sys::now() >= deadline {
            let message = "The catalog kept changing during the request";
            return Err(ApiError::unavailable(
                ServerErrorCode::ChangedByOthers,
                message,
                "Nothing was changed. Send the request again in a second.",
            ));
        }
        Ok(())
    }
}

/// Returns the list of all resources of a kind in `desired`, the desired state of the catalog. It does not work for
/// nodes, which are stored in their pools.
pub(crate) fn resource_list_mut(desired: &mut JsonObject, kind: ResourceKind) -> Result<&mut Vec<Value>, ApiError> {
    let list = desired.entry(kind.key()).or_insert_with(|| Value::Array(Vec::new()));
    list.as_array_mut()
        .ok_or_else(|| ApiError::bad_body(format!("`{}` in the catalog is not a list", kind.key())))
}

/// Returns the resource with this kind and id in `desired`, the desired state of the catalog.
pub(crate) fn find_resource_mut<'d>(
    desired: &'d mut JsonObject,
    kind: ResourceKind,
    id: &str,
) -> Result<&'d mut JsonObject, ApiError> {
    let found = resource_list_mut(desired, kind)?
        .iter_mut()
        .filter_map(Value::as_object_mut)
        .find(|resource| resource.get(kind.id_key()).and_then(Value::as_str) == Some(id));
    // The caller has already found it, so this fails only if it was deleted meanwhile.
    found.ok_or_else(|| ApiError::unknown(kind.key(), id, std::iter::empty()))
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    use super::*;

    #[test]
    fn only_the_command_socket_accepts_the_user_behind_sudo() {
        for (client, name, expected) in [
            (ApiClient::Owner, "ada", Some("ada")),
            (ApiClient::Owner, "", None),
            (ApiClient::Unix, "ada", None),
            (ApiClient::LOCAL, "ada", None),
        ] {
            let field = (HeaderName::from_static(SUDO_USER), HeaderValue::from_static(name));
            let headers = WriteHeaders::from_headers(&HeaderMap::from_iter([field]), None, client).unwrap();
            assert_eq!(headers.sudo_user, expected.map(Author::new));
        }
    }

    #[test]
    fn a_change_without_the_name_of_its_author_has_the_address_of_the_client() {
        for (name, expected) in [(None, "127.0.0.1"), (Some(""), "127.0.0.1"), (Some("ada"), "ada")] {
            let field = name.map(|name| (HeaderName::from_static(USER), HeaderValue::from_static(name)));
            let headers = WriteHeaders::from_headers(&HeaderMap::from_iter(field), None, ApiClient::LOCAL).unwrap();
            assert_eq!(headers.by.as_str(), expected, "{name:?}");
        }
    }
}
