//! The settings that a running peer uses, and what is wrong with them or with its catalog.

use std::sync::{Arc, Mutex, Weak};

use evenkeel_control::problems::Problem;
use evenkeel_core::model::{Catalog, Hazard, SiteName};
use evenkeel_core::settings::Warning;
use evenkeel_core::sys;

use super::handles::Handles;
use super::settings::PeerSettings;

/// A function that finds the warnings about the catalog in the settings of a peer.
pub(crate) type FindWarnings = fn(&PeerSettings) -> Vec<Warning>;

/// The settings in effect, as of the start or the last reload.
#[derive(Debug)]
pub(crate) struct SettingsStatus {
    /// The settings without their catalog.
    pub(crate) settings: PeerSettings,
    /// The reasons why the settings differ from their file.
    pub(crate) problems: Vec<Problem>,
    find_warnings: FindWarnings,
    checked: Mutex<CheckedCatalog<Vec<Warning>>>,
    hazards: Mutex<CheckedCatalog<Arc<[Hazard]>>>,
}

/// The catalog that was checked last, with the findings.
#[derive(Debug, Default)]
struct CheckedCatalog<T> {
    catalog: Weak<Catalog>,
    /// The names that had imported certificates then.
    imported: Vec<SiteName>,
    findings: T,
}

impl<T: Clone> CheckedCatalog<T> {
    /// Returns the findings about a catalog, in which the `imported` names count as certified. Calls `find` only if
    /// one of both has changed.
    fn get_or_find(&mut self, catalog: &Arc<Catalog>, imported: Vec<SiteName>, find: impl FnOnce(&Catalog) -> T) -> T {
        let is_cached = self.catalog.ptr_eq(&Arc::downgrade(catalog)) && self.imported == imported;
        if !is_cached {
            *self = Self {
                findings: find(&catalog.with_imported_names(&imported)),
                catalog: Arc::downgrade(catalog),
                imported,
            };
        }
        self.findings.clone()
    }
}

impl SettingsStatus {
    /// Returns the settings as if their file had this catalog.
    pub(crate) fn with_catalog(&self, catalog: &Catalog) -> PeerSettings {
        PeerSettings {
            catalog: catalog.clone(),
            ..self.settings.clone()
        }
    }
}

impl Handles {
    /// Notes the settings that are in effect now. They are read in a higher layer, which provides `find_warnings`.
    pub(crate) fn set_settings(&self, settings: &PeerSettings, problems: Vec<Problem>, find_warnings: FindWarnings) {
        // Each catalog that is checked is complete, as if it were in the file.
        let settings = PeerSettings {
            catalog: Catalog::default(),
            desired: Arc::default(),
            follow_file: true,
            ..settings.clone()
        };
        let status = SettingsStatus {
            settings,
            problems,
            find_warnings,
            checked: Mutex::default(),
            hazards: Mutex::default(),
        };
        self.settings.store(Some(Arc::new(status)));
    }

    /// Returns the hazards that `find` sees in a catalog together with the settings of this peer. Blocks, unless the
    /// catalog is the same as in the last call.
    pub(crate) fn catalog_hazards(
        &self,
        catalog: &Arc<Catalog>,
        find: fn(&PeerSettings) -> Vec<Hazard>,
    ) -> Arc<[Hazard]> {
        let Some(status) = self.settings.load_full() else {
            return Arc::default();
        };

        let imported = self.certificates.imports().site_names();
        let search = |catalog: &Catalog| Arc::<[Hazard]>::from(find(&status.with_catalog(catalog)));
        sys::lock(&status.hazards).get_or_find(catalog, imported, search)
    }

    /// Returns the warnings about a catalog that need the settings of this peer. Blocks, unless the catalog is the same
    /// as in the last call.
    pub(crate) fn catalog_warnings(&self, catalog: &Arc<Catalog>) -> Vec<Warning> {
        let Some(status) = self.settings.load_full() else {
            return Vec::new();
        };

        let imported = self.certificates.imports().site_names();
        let check = |catalog: &Catalog| (status.find_warnings)(&status.with_catalog(catalog));
        sys::lock(&status.checked).get_or_find(catalog, imported, check)
    }
}
