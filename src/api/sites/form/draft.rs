//! The content of the form, and the edit of the catalog's text that it stands for.

use evenkeel_cluster::catalog::CatalogDiff;
use evenkeel_core::model::{Catalog, parse_typed_host};
use evenkeel_core::route::matches_pattern;
use toml::{Table, Value};

use super::fields::{FIELD_BYTES_MAX, SiteField};
use crate::api::dashboard::PageError;
use crate::api::dashboard::visitor::ConfirmedForm;
use crate::config::catalog_text::{SiteEdit, edit_site, site_keys};

/// The purpose of a form. An existing site is known by its first host.
#[derive(Clone)]
pub(super) enum DraftKind {
    Add,
    Change(String),
    Remove(String),
}

/// A field that the user can change.
#[derive(Clone)]
pub(super) struct DraftField {
    pub(super) field: SiteField,
    /// The value when the form was opened.
    pub(super) original: String,
    pub(super) typed: String,
}

/// Everything that a form carries from page to page.
#[derive(Clone)]
pub(super) struct SiteDraft {
    pub(super) kind: DraftKind,
    /// The fields whose values the form can show.
    pub(super) fields: Vec<DraftField>,
}

/// The way in which the user reaches the dashboard. No edit may end it.
pub(super) struct OwnAccess {
    pub(super) host: String,
    pub(super) user: String,
}

/// The two texts from which `EditText` finds the changes and the conflicts.
pub(super) struct DraftTexts {
    /// The stored text, in which the changed fields have the values that the user saw.
    pub(super) base: String,
    pub(super) edited: String,
}

impl SiteDraft {
    /// Fills a form with the values in the stored text. Blocks.
    pub(super) fn open(kind: DraftKind, text: &str, catalog: &Catalog) -> Result<Self, PageError> {
        let keys = match &kind {
            DraftKind::Add => Table::new(),
            DraftKind::Change(site) | DraftKind::Remove(site) => {
                site_keys(text, site).ok_or_else(|| missing_site_error(site, catalog))?
            }
        };

        let mut fields = Vec::new();
        for field in SiteField::ALL {
            if let Some(original) = field.read(&keys, catalog.acme().is_some()) {
                let typed = original.clone();
                fields.push(DraftField { field, original, typed });
            }
        }
        Ok(Self { kind, fields })
    }

    pub(super) fn from_form(form: &ConfirmedForm) -> Self {
        let kind = match (form.get("site"), form.get("remove")) {
            (Some(site), _) => DraftKind::Change(site.to_owned()),
            (None, Some(site)) => DraftKind::Remove(site.to_owned()),
            (None, None) => DraftKind::Add,
        };

        let mut fields = Vec::new();
        for field in SiteField::ALL {
            if let Some(original) = form.as_sent(&field.original_name()) {
                fields.push(DraftField {
                    field,
                    original: field.normalize(original),
                    typed: field.normalize(form.get(field.key()).unwrap_or_default()),
                });
            }
        }
        Self { kind, fields }
    }

    /// Returns the name of the site before the edit.
    pub(super) fn old_name(&self) -> Option<&str> {
        match &self.kind {
            DraftKind::Add => None,
            DraftKind::Change(site) | DraftKind::Remove(site) => Some(site),
        }
    }

    /// Returns the name of the site after the edit.
    pub(super) fn new_name(&self) -> Option<String> {
        if matches!(self.kind, DraftKind::Remove(_)) {
            return None;
        }
        match self.changed(SiteField::Hosts) {
            Some(hosts) => Some(parse_typed_host(hosts.typed.lines().next()?).ok()?.to_string()),
            None => self.old_name().map(str::to_owned),
        }
    }

    /// Returns the names that the user has added to the login, without patterns.
    pub(super) fn added_users(&self) -> Vec<String> {
        let Some(users) = self.changed(SiteField::Users) else {
            return Vec::new();
        };
        let is_added = |name: &&str| !name.contains('*') && users.original.lines().all(|known| known != *name);

        let mut names: Vec<String> = users.typed.lines().filter(is_added).map(str::to_owned).collect();
        names.sort();
        names.dedup();
        names
    }

    /// Returns the effects that the changed lines do not make obvious. `drift` leads from the catalog to its text.
    pub(super) fn warnings(&self, drift: &CatalogDiff) -> Vec<String> {
        let DraftKind::Change(site) = &self.kind else {
            return Vec::new();
        };

        let mut warnings = Vec::new();
        if self
            .changed(SiteField::Users)
            .is_some_and(|users| users.typed.is_empty())
        {
            warnings.push("Without its login, the site is open to everybody.".to_owned());
        }

        let mut changed_by_api = drift.changes.iter().filter(|change| change.site.as_ref() == Some(site));
        if let Some(change) = changed_by_api.next() {
            let more = match changed_by_api.count() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            warnings.push(format!(
                "This form does not show what was changed through the API: {}{more}. `evenkeel catalog show --source` \
                 lists it.",
                change.name
            ));
        }
        warnings
    }

    /// Applies the form to the stored text. Returns `None` if the text already has the result, as it does when a form
    /// is sent twice. Blocks.
    pub(super) fn apply(
        &self,
        text: &str,
        catalog: &Catalog,
        own: &OwnAccess,
    ) -> Result<Option<DraftTexts>, PageError> {
        self.check_lengths()?;
        let keys = self.old_name().and_then(|site| site_keys(text, site));
        if keys.is_none() && self.is_applied(text, catalog) {
            return Ok(None);
        }
        let keys = match (keys, self.old_name()) {
            (Some(keys), _) => keys,
            (None, Some(site)) => return Err(missing_site_error(site, catalog)),
            (None, None) => Table::new(),
        };

        self.check_hosts(catalog)?;
        self.check_own_access(&keys, own)?;
        self.write(text, &keys, catalog.acme().is_some())
    }

    fn write(&self, text: &str, keys: &Table, has_acme: bool) -> Result<Option<DraftTexts>, PageError> {
        let mut to_typed = Vec::new();
        let mut to_original = Vec::new();
        for DraftField { field, original, typed } in self.changes() {
            let Some(current) = field.read(keys, has_acme) else {
                let message = format!(
                    "Somebody has given \"{}\" a value that this form cannot change",
                    field.key()
                );
                return Err(PageError::bad_request(
                    &message,
                    "See the tab \"Changes\", and use `evenkeel edit`.",
                ));
            };
            if current == *typed {
                continue;
            }

            to_typed.extend(field.edits(typed, keys));
            if current != *original {
                to_original.extend(field.edits(original, keys));
            }
        }

        let mut base = text.to_owned();
        let edit = match self.kind.clone() {
            DraftKind::Add => SiteEdit::Add(to_typed),
            DraftKind::Remove(site) => SiteEdit::Remove { site },
            DraftKind::Change(_) if to_typed.is_empty() => return Ok(None),
            DraftKind::Change(site) => {
                if !to_original.is_empty() {
                    base = edit_text(
                        text,
                        &SiteEdit::Change {
                            site: site.clone(),
                            keys: to_original,
                        },
                    )?;
                }
                SiteEdit::Change { site, keys: to_typed }
            }
        };
        let edited = edit_text(text, &edit)?;
        Ok(Some(DraftTexts { base, edited }))
    }

    fn changes(&self) -> impl Iterator<Item = &DraftField> {
        self.fields.iter().filter(|input| input.typed != input.original)
    }

    fn changed(&self, field: SiteField) -> Option<&DraftField> {
        self.changes().find(|input| input.field == field)
    }

    /// Returns true if the site is already added, renamed or removed in this way.
    fn is_applied(&self, text: &str, catalog: &Catalog) -> bool {
        if let DraftKind::Remove(site) = &self.kind {
            return !has_site(catalog, site);
        }
        let Some(keys) = self.new_name().and_then(|name| site_keys(text, &name)) else {
            return false;
        };

        let has_acme = catalog.acme().is_some();
        self.fields
            .iter()
            .all(|input| input.field.read(&keys, has_acme).as_ref() == Some(&input.typed))
    }

    fn check_lengths(&self) -> Result<(), PageError> {
        let is_new = matches!(self.kind, DraftKind::Add);
        for DraftField { field, original, typed } in &self.fields {
            if typed.len().max(original.len()) > FIELD_BYTES_MAX {
                let message = format!("\"{}\" has more than {FIELD_BYTES_MAX} bytes", field.key());
                return Err(PageError::bad_request(&message, "Shorten it, or use `evenkeel edit`."));
            }

            let is_required = matches!(field, SiteField::Hosts | SiteField::Nodes) && (is_new || !original.is_empty());
            if is_required && typed.is_empty() {
                return Err(PageError::bad_request(
                    "A site needs a host and a node",
                    "Fill in both fields.",
                ));
            }
        }
        Ok(())
    }

    /// Rejects the hosts of other sites. The reader of the text would miss sites that have only the long form.
    fn check_hosts(&self, catalog: &Catalog) -> Result<(), PageError> {
        let Some(input) = self.changed(SiteField::Hosts) else {
            return Ok(());
        };
        let hosts: Vec<_> = input.typed.lines().flat_map(parse_typed_host).collect();

        for route in catalog.routes() {
            if let Some(site) = &route.site
                && Some(site.as_str()) != self.old_name()
                && let Some(host) = hosts
                    .iter()
                    .find(|host| *host == site || route.when.hosts.contains(host))
            {
                let message = format!("The host {host} already belongs to the site {site}");
                return Err(PageError::bad_request(
                    &message,
                    "Choose another host, or change that site.",
                ));
            }
        }
        Ok(())
    }

    fn check_own_access(&self, keys: &Table, own: &OwnAccess) -> Result<(), PageError> {
        let covers_own_host = |host: &str| {
            parse_typed_host(host)
                .is_ok_and(|host| matches_pattern(host.as_str().as_bytes(), own.host.as_bytes(), true))
        };
        let covers_own_user = |name: &str| matches_pattern(name.as_bytes(), own.user.as_bytes(), false);
        let has_own_host = match keys.get("host") {
            Some(Value::Array(hosts)) => hosts.iter().filter_map(Value::as_str).any(covers_own_host),
            host => host.and_then(Value::as_str).is_some_and(covers_own_host),
        };

        let is_own_site = has_own_host && keys.contains_key("dashboard");
        let hint = "If you want that, use `evenkeel edit`.";

        // A low limit would also refuse the requests that undo it.
        let limit = self.changed(SiteField::Limit);
        if is_own_site && limit.is_some_and(|limit| !limit.typed.is_empty()) {
            return Err(PageError::bad_request(
                "A rate limit could lock you out of the dashboard",
                hint,
            ));
        }

        let hosts = self.changed(SiteField::Hosts);
        let users = self.changed(SiteField::Users);
        let locks_out = if is_own_site {
            matches!(self.kind, DraftKind::Remove(_))
                || hosts.is_some_and(|hosts| !hosts.typed.lines().any(covers_own_host))
                || users.is_some_and(|users| !users.typed.lines().any(covers_own_user))
        } else {
            // Another site would take the host from a dashboard that has a wildcard, or a written route.
            hosts.is_some_and(|hosts| {
                hosts
                    .typed
                    .lines()
                    .any(|host| !host.contains('*') && covers_own_host(host))
            })
        };

        if locks_out {
            return Err(PageError::bad_request(
                "This change would lock you out of the dashboard",
                hint,
            ));
        }
        Ok(())
    }
}

fn edit_text(text: &str, edit: &SiteEdit) -> Result<String, PageError> {
    edit_site(text, edit).map_err(|why| PageError::bad_request(&why, "Correct the form, or use `evenkeel edit`."))
}

fn has_site(catalog: &Catalog, name: &str) -> bool {
    catalog
        .routes()
        .iter()
        .filter_map(|route| route.site.as_ref())
        .any(|site| site.as_str() == name)
}

fn missing_site_error(name: &str, catalog: &Catalog) -> PageError {
    if has_site(catalog, name) {
        PageError::bad_request(
            &format!("The site {name} exists only in the long form, as routes and pools"),
            "Run `evenkeel apply` with the file that has its [[site]]. Then this form can change the site.",
        )
    } else {
        PageError::not_found(
            &format!("There is no site {name}"),
            "Somebody may have removed or renamed it: see the tab \"Changes\".",
        )
    }
}
