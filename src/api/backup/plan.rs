//! Decides which users, certificates and bans of a backup a cluster gets. Nothing is removed, and no certificate is
//! replaced by one that ends earlier. Pure.

use std::collections::{HashMap, HashSet};

use evenkeel_cluster::shared_entries::{BOUND_NAME_PREFIX, USER_PREFIX};
use evenkeel_control::certificates::{CERTIFICATE_PREFIX, ImportedCertificate};
use evenkeel_core::model::{RegionName, sanitize_line};
use serde::Serialize;

use super::{Backup, BackupBan, BackupSecret};

/// The entries that a restore writes, and their description. Only the description is serialized.
#[derive(Default, Serialize)]
pub(super) struct RestorePlan {
    #[serde(skip)]
    pub(super) secrets: Vec<BackupSecret>,
    #[serde(skip)]
    pub(super) bans: Vec<BackupBan>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) private_regions: Vec<RegionName>,
    added_users: Vec<String>,
    /// Users who were removed after the backup, and come back.
    removed_users: Vec<String>,
    /// Users whose password becomes that of the backup.
    changed_users: Vec<String>,
    /// The first names of the imported certificates that were removed after the backup, and come back.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    removed_imports: Vec<String>,
    certificates: usize,
    /// The number of names that are bound to their accounts at OpenID providers again.
    bound_names: usize,
    #[serde(rename = "bans")]
    ban_count: usize,
}

impl RestorePlan {
    /// Selects the secrets and bans of a backup that have to be written, given the `current` state of the cluster.
    pub(super) fn new(backup: &Backup, current: &Backup, now_ms: u64) -> Self {
        let current_secrets: HashMap<&str, &BackupSecret> = current
            .secrets
            .iter()
            .map(|secret| (secret.name.as_str(), secret))
            .collect();

        let current_imports = Vec::from_iter(current.secrets.iter().filter_map(BackupSecret::import));

        let mut plan = Self::default();
        for secret in &backup.secrets {
            let is_removed_or_expired = secret.value.is_empty() || secret.expires_ms <= now_ms;
            if is_removed_or_expired {
                continue;
            }

            let existing = current_secrets.get(secret.name.as_str()).copied();
            if let Some(removal) = existing.filter(|existing| existing.value.is_empty())
                && let Some(import) = secret.import()
            {
                if !import.is_replaced_by(&current_imports) {
                    plan.add_removed_import(&import, secret, removal);
                }
                continue;
            }
            match secret.user_name() {
                Some(user) => plan.add_user_if_different(user, secret, existing),
                None if secret.name.starts_with(BOUND_NAME_PREFIX) => plan.add_name_if_unknown(secret, existing),
                None => plan.add_secret_if_preferred(secret, existing),
            }
        }
        plan.added_users.sort();
        plan.removed_users.sort();
        plan.changed_users.sort();

        let banned: HashSet<_> = current.bans.iter().map(|ban| ban.client).collect();
        plan.bans = backup
            .bans
            .iter()
            .filter(|ban| now_ms < ban.until_ms && !banned.contains(&ban.client))
            .cloned()
            .collect();
        plan.ban_count = plan.bans.len();

        plan.private_regions.clone_from(&backup.private_regions);
        plan.private_regions
            .retain(|region| !current.private_regions.contains(region));
        plan
    }

    /// Plans to restore a user, unless the cluster has that user with the same password.
    fn add_user_if_different(&mut self, user: String, secret: &BackupSecret, existing: Option<&BackupSecret>) {
        match existing {
            None => self.added_users.push(user),
            // The entry of an active user never expires. Removing the user leaves an entry that does.
            Some(existing) if existing.expires_ms < secret.expires_ms => self.removed_users.push(user),
            Some(existing) if existing.value != secret.value => self.changed_users.push(user),
            Some(_) => return,
        }
        self.secrets.push(secret.clone());
    }

    /// Plans to bind a name again. One that was released since, or has another owner, stays as it is.
    fn add_name_if_unknown(&mut self, secret: &BackupSecret, existing: Option<&BackupSecret>) {
        if existing.is_none() {
            self.bound_names += 1;
            self.secrets.push(secret.clone());
        }
    }

    /// Plans to restore an imported certificate in place of its removal. Nothing else can bring it back, while an
    /// ordered one is removed only when it is revoked or unused.
    fn add_removed_import(&mut self, import: &ImportedCertificate, secret: &BackupSecret, removal: &BackupSecret) {
        if secret.name.starts_with(CERTIFICATE_PREFIX) {
            self.certificates += 1;
            self.removed_imports
                .extend(import.names.first().map(|name| sanitize_line(name)));
        }

        // The entry must outlast the removal, or a peer that was offline would bring that back.
        self.secrets.push(BackupSecret {
            expires_ms: secret.expires_ms.max(removal.expires_ms),
            ..secret.clone()
        });
    }

    /// Plans to restore a certificate or an account, if the cluster lacks it or has a version of lower precedence.
    fn add_secret_if_preferred(&mut self, secret: &BackupSecret, existing: Option<&BackupSecret>) {
        let is_backup_preferred = existing.is_none_or(|existing| existing.precedence < secret.precedence);
        if !is_backup_preferred {
            return;
        }
        if secret.name.starts_with(CERTIFICATE_PREFIX) {
            self.certificates += 1;
        }
        self.secrets.push(secret.clone());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.secrets.is_empty() && self.bans.is_empty() && self.private_regions.is_empty()
    }

    /// Returns true if the plan undoes no change of a user, and no removal of a certificate.
    pub(super) fn only_adds(&self) -> bool {
        self.removed_users.is_empty() && self.changed_users.is_empty() && self.removed_imports.is_empty()
    }

    /// Describes the changes, in the style of a difference of the catalog.
    pub(super) fn describe(&self) -> String {
        let lists = [
            ("+ users", &self.added_users),
            (
                "~ users whose password goes back to that of the backup",
                &self.changed_users,
            ),
            ("! users who were removed, and can log in again", &self.removed_users),
            (
                "! certificates that were removed, and are served again",
                &self.removed_imports,
            ),
        ];

        let mut text = String::new();
        for (change, names) in lists {
            if !names.is_empty() {
                text += &format!("{change}: {}\n", names.join(", "));
            }
        }
        for (kind, count) in [
            ("bound names", self.bound_names),
            ("certificates", self.certificates),
            ("bans", self.ban_count),
        ] {
            if count > 0 {
                text += &format!("+ {kind}: {count}\n");
            }
        }
        for region in &self.private_regions {
            text += &format!("+ private region {region}\n");
        }
        text
    }
}

impl BackupSecret {
    fn import(&self) -> Option<ImportedCertificate> {
        ImportedCertificate::from_entry(&self.name, &self.value)
    }

    /// Returns the name of the user; `None` if the entry has no password.
    pub(super) fn user_name(&self) -> Option<String> {
        let kind = self.name.strip_prefix(USER_PREFIX)?;
        let (name, _) = self.value.split_once(':')?;
        Some(sanitize_line(name) + if kind.starts_with("proxy.") { " (proxy)" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NOW_MS: u64 = 1_000;

    fn backup(secrets: &[(&str, &str, u64)], bans: &[(&str, u64)]) -> Backup {
        let secret = |&(name, value, expires_ms): &(&str, &str, u64)| {
            let precedence = if name.starts_with("account") { 0 } else { expires_ms };
            json!({ "name": name, "value": value, "is_public": false, "expires_ms": expires_ms, "precedence": precedence })
        };
        let ban = |&(client, until_ms): &(&str, u64)| json!({ "client": client, "until_ms": until_ms, "reason": "" });
        let (secrets, bans): (Value, Value) = (secrets.iter().map(secret).collect(), bans.iter().map(ban).collect());
        let fields = json!({ "at": "", "peer": "a", "files": [], "catalog": {}, "secrets": secrets, "bans": bans });
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn a_restore_makes_the_regions_of_joined_machines_private_again() {
        let mut saved = backup(&[], &[]);
        saved.private_regions.push("home".parse().unwrap());

        let plan = RestorePlan::new(&saved, &backup(&[], &[]), NOW_MS);
        assert_eq!(plan.describe(), "+ private region home\n");
        assert!(!plan.is_empty());
        assert!(RestorePlan::new(&saved, &saved, NOW_MS).is_empty());
    }

    #[test]
    fn a_restore_brings_users_back_and_keeps_newer_certificates() {
        let forever = u64::MAX;
        let saved = backup(
            &[
                ("account-1", "old", forever),
                ("certificate-expired", "key", NOW_MS),
                ("certificate-lost", "key", 5_000),
                ("certificate-older", "key", 5_000),
                ("certificate-renewed", "key", 5_000),
                ("user.proxy.1", "new:hash", forever),
                ("user.site.2", "eve:hash", forever),
                ("user.site.3", "ada:old", forever),
                ("user.site.4", "same:hash", forever),
                ("user.site.5", "", 9_000),
            ],
            &[("192.0.2.1", NOW_MS), ("192.0.2.2", 2_000), ("192.0.2.3", 2_000)],
        );
        let current = backup(
            &[
                ("account-1", "new", forever),
                ("certificate-older", "key", 4_000),
                ("certificate-renewed", "key", 6_000),
                ("user.site.2", "", 9_000),
                ("user.site.3", "ada:new", forever),
                ("user.site.4", "same:hash", forever),
                ("user.site.5", "added-again:hash", forever),
            ],
            &[("192.0.2.3", 9_000)],
        );
        let plan = RestorePlan::new(&saved, &current, NOW_MS);
        let written = Vec::from_iter(plan.secrets.iter().map(|secret| secret.name.as_str()));
        assert_eq!(
            written,
            [
                "certificate-lost",
                "certificate-older",
                "user.proxy.1",
                "user.site.2",
                "user.site.3"
            ]
        );
        assert_eq!(
            plan.describe(),
            "+ users: new (proxy)\n~ users whose password goes back to that of the backup: ada\n\
             ! users who were removed, and can log in again: eve\n+ certificates: 2\n+ bans: 1\n"
        );
        assert!(!json!(plan).to_string().contains("hash"));
        assert!(RestorePlan::new(&saved, &saved, NOW_MS).is_empty());
    }
}
