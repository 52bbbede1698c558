//! Backups: what all peers share, without votes, history and tokens. The operations work only at the command socket.
//!
//! `file.rs` has the format, `plan.rs` and `runtime_plan.rs` decide what a cluster lacks, and `command.rs` has `backup`
//! and `restore`.

#[cfg(feature = "cli")]
pub(crate) mod command;
#[cfg(feature = "cli")]
mod file;
#[cfg(feature = "cli")]
mod plan;
#[cfg(feature = "cli")]
mod runtime_plan;

use std::time::Duration;

use axum::http::StatusCode;
use evenkeel_cluster::catalog::{
    Author, CatalogChange, CatalogWriteError, JsonObject, ManagedState, SavedRuntimeState,
};
use evenkeel_cluster::shared_entries::{BOUND_NAME_PREFIX, EntryChange, EntryScope, USER_PREFIX};
use evenkeel_control::certificates::is_lasting_entry;
use evenkeel_core::model::{Cidr, PeerId, RegionName};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::access::RequiredAccess::CommandSocket;
use super::operation::write::write_error;
use super::operation::{Admin, ApiError, ApiRoute, Call, Endpoint, Operation, endpoints_of, join_values, now_rfc3339};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![GetBackup, RestoreEntries]
}

/// The content of a backup. It has no `Debug`, because it has private keys.
#[derive(Deserialize, JsonSchema, Serialize)]
struct Backup {
    at: String,
    peer: PeerId,
    /// The files that only the machine of this peer has. Their content is not in the backup.
    files: Vec<String>,
    catalog: JsonObject,
    /// The text that people wrote for the catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    source_text: Option<String>,
    /// The regions that `evenkeel join` has made private.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    private_regions: Vec<RegionName>,
    /// The id of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    /// Moves, drains and other changes on top of the catalog. A peer of 0.3 neither saves nor restores them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<JsonObject>")]
    runtime_state: Option<SavedRuntimeState>,
    /// Users, certificates and their accounts. A removed user has an empty value.
    secrets: Vec<BackupSecret>,
    bans: Vec<BackupBan>,
}

/// An entry of the shared secrets, without its history.
#[derive(Clone, Deserialize, JsonSchema, Serialize)]
struct BackupSecret {
    name: String,
    value: String,
    is_public: bool,
    expires_ms: u64,
    precedence: u64,
}

#[derive(Clone, Deserialize, JsonSchema, Serialize)]
struct BackupBan {
    #[schemars(with = "String")]
    client: Cidr,
    until_ms: u64,
    reason: String,
}

/// Tokens do not belong in a backup, because a restore would bring back those that were revoked since.
fn belongs_in_backup(name: &str) -> bool {
    name.starts_with(USER_PREFIX) || name.starts_with(BOUND_NAME_PREFIX) || is_lasting_entry(name)
}

fn require_secrets(handles: &Handles) -> Result<(), ApiError> {
    let message = "This peer has no listeners, so it keeps no users and certificates";
    let error = || {
        ApiError::new(
            StatusCode::CONFLICT,
            "no_listeners",
            message,
            "Use a machine that has listeners.",
        )
    };
    handles.shared_entries.is_kept_here().then_some(()).ok_or_else(error)
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct GetBackup {}

/// A backup, and the reasons why it may be incomplete.
#[derive(Deserialize, JsonSchema, Serialize)]
struct BackupResponse {
    backup: Backup,
    warnings: Vec<String>,
}

impl Operation for GetBackup {
    const ROUTE: ApiRoute =
        ApiRoute::get("/api/v1/backup", "Get the catalog, users, certificates and bans").with_access(CommandSocket);
    type Response = BackupResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = &call.handles;
        require_secrets(handles)?;

        // A peer that has just started may not have all users and certificates yet.
        handles.shared_entries.exchange_with_all().await;
        let state = handles.state();
        let stored_text = state.applied.text().cloned();
        let source_text = sys::spawn_blocking(move || stored_text?.read()).await.ok().flatten();
        let table = handles.shared_entries.table();

        let secrets = table
            .with_prefix("")
            .filter(|(name, secret)| belongs_in_backup(name) && secret.scope != EntryScope::Memory);
        let secrets = secrets.map(|(name, secret)| BackupSecret {
            name: name.to_owned(),
            value: secret.value.to_string(),
            is_public: secret.scope == EntryScope::Public,
            expires_ms: secret.expires_ms,
            precedence: secret.precedence(),
        });

        let bans = handles.limits.bans().into_iter().map(|ban| BackupBan {
            client: ban.client,
            until_ms: ban.until_ms,
            reason: ban.reason,
        });
        let backup = Backup {
            at: now_rfc3339(),
            peer: handles.id.clone(),
            files: settings_file_paths(handles),
            catalog: JsonObject::clone(state.applied.desired()),
            source_text,
            private_regions: state.applied.regions_made_private(),
            cluster: state.election.cluster.map(|id| id.to_string()),
            runtime_state: Some(state.applied.managed().map(ManagedState::save).unwrap_or_default()),
            secrets: secrets.collect(),
            bans: bans.collect(),
        };

        let lacks_secrets =
            !handles.users.missing_passwords().is_empty() || !handles.shared_entries.unreadable_files().is_empty();
        let mut warnings = Vec::new();
        if state.leader().is_none() {
            warnings.push("There is no leader, so the catalog of this peer may be outdated.".to_owned());
        }
        if state.applied.behind.is_some() {
            warnings.push("This peer cannot use the latest catalog, so it has an earlier one.".to_owned());
        }
        if lacks_secrets {
            warnings.push("This peer lacks some passwords or certificates; `evenkeel health` says why.".to_owned());
        }

        tracing::info!("Read the users and private keys for a backup or a restore");
        Ok(BackupResponse { backup, warnings })
    }
}

fn settings_file_paths(handles: &Handles) -> Vec<String> {
    let files = handles.settings_files.load();
    files.iter().map(|file| file.display().to_string()).collect()
}

/// Some entries of a backup, which replace those of the cluster.
#[derive(Default, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
struct RestoreEntries {
    /// The regions that `evenkeel join` has made private.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    private_regions: Vec<RegionName>,
    secrets: Vec<BackupSecret>,
    bans: Vec<BackupBan>,
}

impl Operation for RestoreEntries {
    const ROUTE: ApiRoute = ApiRoute::post("/api/v1/backup/entries", Admin, "Restore users, certificates and bans")
        .with_access(CommandSocket);
    /// Warnings about entries that were left out.
    type Response = Vec<String>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = &call.handles;
        require_secrets(handles)?;
        if let Some(invalid) = self.secrets.iter().find(|secret| !belongs_in_backup(&secret.name)) {
            return Err(ApiError::bad_field(
                "secrets",
                format_args!("{:?} is no user or certificate", invalid.name),
            ));
        }

        let by = call.author()?;
        let mut warnings = restore_private_regions(handles, self.private_regions, &by).await?;

        let secret_names: Vec<String> = self.secrets.iter().map(|secret| secret.name.clone()).collect();
        let changes = self.secrets.into_iter().map(to_entry_change);
        let mut delivery = handles.shared_entries.share(changes.collect()).await;

        warnings.extend(restore_bans(handles, self.bans));
        if let Err(error) = handles.limits.save().await {
            delivery.unsaved.insert(handles.id.clone(), error);
        }
        ApiError::unless_saved(&delivery.unsaved)?;

        let incomplete =
            |message: String, hint: &str| ApiError::new(StatusCode::CONFLICT, "restore_incomplete", message, hint);
        let are_all_stored = secret_names
            .iter()
            .all(|name| handles.shared_entries.table().get(name).is_some());
        if !are_all_stored {
            let message = "The cluster has no room for all users and certificates".to_owned();
            return Err(incomplete(message, "Restore into an empty cluster."));
        }
        if !delivery.silent.is_empty() {
            // A peer that has not received the restored certificates might order them again.
            let message = format!("No response from {}", join_values(&delivery.silent));
            return Err(incomplete(message, "Run the same command again."));
        }
        Ok(warnings)
    }
}

/// Makes regions private again, even if their peers have joined already. Returns a warning for each that stays public.
async fn restore_private_regions(
    handles: &Handles,
    regions: Vec<RegionName>,
    by: &Author,
) -> Result<Vec<String>, ApiError> {
    let mut warnings = Vec::new();
    for region in regions {
        let write = handles
            .catalog
            .new_write(CatalogChange::PrivateRegion(region.clone()), by.clone());
        match handles.catalog.write(write).await {
            Ok(_) => {}
            Err(CatalogWriteError::Conflict { .. }) => warnings.push(format!(
                "Region {region} is private in the backup, but stays public. Write private = true in its [[region]]."
            )),
            Err(error) => return Err(write_error(error)),
        }
    }
    Ok(warnings)
}

/// Bans each client for the remaining time of its ban. Returns a warning for each ban that fails.
fn restore_bans(handles: &Handles, bans: Vec<BackupBan>) -> Vec<String> {
    let mut warnings = Vec::new();
    for ban in bans {
        let remaining = Duration::from_millis(ban.until_ms.saturating_sub(sys::wall_now_ms()));
        if let Err(error) = handles.limits.ban(ban.client, remaining, ban.reason) {
            warnings.push(format!("{} is not banned again: {error}.", ban.client));
        }
    }
    warnings
}

fn to_entry_change(secret: BackupSecret) -> EntryChange {
    let scope = if secret.is_public {
        EntryScope::Public
    } else {
        EntryScope::Saved
    };
    // A password must not win over a removal that has not seen it.
    let is_password = secret.name.starts_with(USER_PREFIX);
    let precedence = if is_password { 0 } else { secret.precedence };

    EntryChange {
        precedence,
        ..EntryChange::new(secret.name, secret.value, scope, secret.expires_ms)
    }
}
