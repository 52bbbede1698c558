//! Refuses the writes that add a hazard to the catalog, and shows the stored hazards as problems.
//!
//! The peer that receives a write checks it, and not the leader: hazards depend on its listeners and folders. A hazard
//! that arises only at another peer, or from two writes at the same time, is a problem in `health`.

use std::collections::HashSet;
use std::sync::Arc;

use evenkeel_cluster::catalog::{AppliedCatalog, CatalogChange, CatalogWriteError, InvalidSetting};
use evenkeel_control::problems::Problem;
use evenkeel_core::model::{Catalog, Hazard};
use evenkeel_core::settings::{ValueOrigin, Warning};

use crate::api::operation::write::write_error;
use crate::api::operation::{ApiError, run_blocking};
use crate::config::{find_hazards, first_at_each_place};
use crate::peer::Handles;

/// Returns an error if a change adds a hazard. Other errors are left to the leader.
pub(crate) async fn check_change(
    handles: &Handles,
    applied: &Arc<AppliedCatalog>,
    change: &CatalogChange,
) -> Result<(), ApiError> {
    let handles = handles.clone();
    let applied = Arc::clone(applied);
    let change = change.clone();
    let check = move || {
        let desired = applied.newly_written(&change);
        match desired.and_then(|desired| applied.check(&desired).ok()) {
            Some(read) => reject_new(&handles, &applied, &find(&handles, &read.catalog)),
            None => Ok(()),
        }
    };
    run_blocking(check).await?.map_err(write_error)
}

/// Returns the hazards that a catalog has at this peer. Blocks.
pub(super) fn find(handles: &Handles, catalog: &Catalog) -> Vec<Hazard> {
    let status = handles.settings.load_full();
    let catalog = catalog.with_imported_names(&handles.certificates.imports().site_names());
    status.map_or_else(Vec::new, |status| find_hazards(&status.with_catalog(&catalog)))
}

/// Returns an error if the `applied` catalog lacks one of the hazards of a new one. Blocks.
pub(super) fn reject_new(
    handles: &Handles,
    applied: &AppliedCatalog,
    hazards: &[Hazard],
) -> Result<(), CatalogWriteError> {
    if hazards.is_empty() {
        return Ok(());
    }

    // Both catalogs are compared as they are written, without the nodes that have moved or registered since.
    let written = applied.check(applied.desired());
    let stored = find(
        handles,
        written.as_ref().map_or(&*applied.catalog, |read| &read.catalog),
    );
    let known: HashSet<_> = stored.iter().map(|hazard| (hazard.code, &hazard.identity)).collect();
    let new = hazards
        .iter()
        .filter(|hazard| !known.contains(&(hazard.code, &hazard.identity)));

    let faults: Vec<InvalidSetting> = first_at_each_place(new).into_iter().map(to_fault).collect();
    if faults.is_empty() {
        Ok(())
    } else {
        Err(CatalogWriteError::Invalid { faults })
    }
}

fn to_fault(hazard: &Hazard) -> InvalidSetting {
    InvalidSetting {
        key: hazard.key.clone(),
        found: None,
        wrong: hazard.wrong.clone(),
        allowed: None,
        hint: Some(hazard.hint.clone()),
    }
}

/// Formats the hazards that a write keeps.
pub(super) fn format_warnings(hazards: &[Hazard]) -> Vec<String> {
    let to_warning = |hazard: &Hazard| Warning {
        origin: ValueOrigin::Catalog,
        key: hazard.key.clone(),
        message: format!("{}; {}", hazard.wrong, hazard.hint),
    };
    let shown = first_at_each_place(hazards).into_iter();
    shown.map(|hazard| to_warning(hazard).to_string()).collect()
}

/// Returns the hazards of the catalog in use as problems.
pub(crate) fn find_problems(handles: &Handles, catalog: &Arc<Catalog>) -> Vec<Problem> {
    let hazards = handles.catalog_hazards(catalog, find_hazards);
    first_at_each_place(&*hazards).into_iter().map(to_problem).collect()
}

fn to_problem(hazard: &Hazard) -> Problem {
    let message = format!("In the catalog, {}: {}.", hazard.key, hazard.wrong);
    let mut advice = format!("{}.", hazard.hint);
    if let Some(first_letter) = advice.get_mut(..1) {
        first_letter.make_ascii_uppercase();
    }
    Problem::new(hazard.code, message, advice).named(hazard.key.replace('"', ""))
}
