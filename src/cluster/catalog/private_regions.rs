//! The regions that `evenkeel join` has made private. Pure.
//!
//! They are in the managed state, so that a file which does not mention them leaves them private. A written `private`
//! always wins.

use evenkeel_core::model::bounds::REGIONS_MAX;
use evenkeel_core::model::{Catalog, PeerId, RegionName};

use super::json::JsonObject;
use super::managed::ManagedState;
use super::resource::{ResourceKind, ResourceName, find_resource};
use super::write::CatalogWriteError;
use crate::state::State;

/// Checks that a region is private, or can become private for the peer `joiner`. Changes nothing.
///
/// The error is a [`CatalogWriteError::Conflict`] whose message includes the remedy.
pub(super) fn check_private_region(
    state: &State,
    region: &RegionName,
    joiner: &PeerId,
) -> Result<(), CatalogWriteError> {
    if state.applied.catalog.is_private(region) {
        return Ok(());
    }

    let own = state.members.own();
    let has_this_peer = own.id != *joiner && own.region == *region;
    let has_other_peer = state
        .peers
        .iter()
        .any(|row| row.id != *joiner && row.region.as_ref() == Some(region));
    if has_this_peer || has_other_peer || is_in_use(&state.applied.catalog, region) {
        return Err(public_region_error(&state.applied.catalog, region));
    }
    Ok(())
}

impl ManagedState {
    /// Records a region as private. It has to be new, or private in `catalog`.
    pub(super) fn add_private_region(
        &mut self,
        region: &RegionName,
        catalog: &Catalog,
    ) -> Result<(), CatalogWriteError> {
        if !catalog.is_private(region) {
            if is_in_use(catalog, region) {
                return Err(public_region_error(catalog, region));
            }
            check_region_count(catalog.regions().len() + 1)?;
        }

        self.private_regions.insert(region.clone());
        Ok(())
    }

    /// Makes the recorded regions private in `catalog`, unless its document `desired` has the key itself.
    pub(super) fn apply_private_regions(&self, desired: &JsonObject, catalog: &mut Catalog) {
        for region in &self.private_regions {
            if written_privacy(desired, region).is_none() {
                catalog.make_private(region);
            }
        }
    }

    /// Forgets the regions whose `private = false` a user removes, so that they stay public. Until then, the record
    /// has no effect, but lets a rollback make the region private again.
    pub(super) fn forget_public_regions(&mut self, before: &JsonObject, after: &JsonObject) {
        self.private_regions.retain(|region| {
            written_privacy(before, region) != Some(false) || written_privacy(after, region).is_some()
        });
    }
}

/// Checks the number of written and recorded regions together.
pub(super) fn check_region_count(count: usize) -> Result<(), CatalogWriteError> {
    if count > REGIONS_MAX {
        let message = format!(
            "{count} regions, including those that `evenkeel join` has made private, exceed the limit of \
             {REGIONS_MAX}; remove some"
        );
        return Err(CatalogWriteError::Conflict { message });
    }
    Ok(())
}

/// Returns the key `private` of a region, if the document has it.
fn written_privacy(desired: &JsonObject, region: &RegionName) -> Option<bool> {
    let name = ResourceName {
        kind: ResourceKind::Region,
        id: region.to_string(),
    };
    let (_, keys) = find_resource(desired, &name)?;
    keys.get("private")?.as_bool()
}

fn is_in_use(catalog: &Catalog, region: &RegionName) -> bool {
    catalog.has_region(region) || catalog.servers().iter().any(|server| server.region == *region)
}

fn public_region_error(catalog: &Catalog, region: &RegionName) -> CatalogWriteError {
    let has_nodes = catalog.nodes().any(|(_, node)| node.region.as_ref() == Some(region));
    let reason = if has_nodes {
        ": a site or pool has nodes in it, to which all peers connect directly"
    } else {
        ""
    };

    let message = format!(
        "region \"{region}\" exists and is not private{reason}. To make it private, apply the catalog with a \
         [[region]] that has name = \"{region}\" and private = true. If it must stay public, choose another --region"
    );
    CatalogWriteError::Conflict { message }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_core::model::Member;
    use evenkeel_core::sys;

    use super::*;
    use crate::catalog::AppliedCatalog;
    use crate::gossip::PeerRow;
    use crate::state::StateCell;

    #[test]
    fn a_region_becomes_private_only_without_other_peers_in_it() {
        for (region, joiner, expected) in [
            ("home", "nas", None),
            ("eu", "ams", None),
            ("us", "nyc", None),
            ("eu", "nas", Some("region \"eu\" exists")),
            ("us", "nas", Some("region \"us\" exists")),
        ] {
            let own = Member {
                id: "ams".parse().unwrap(),
                region: "eu".parse().unwrap(),
            };
            let rows = vec![PeerRow {
                region: Some("us".parse().unwrap()),
                ..PeerRow::new("nyc".parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), sys::now())
            }];
            let cell = StateCell::new(own, AppliedCatalog::default());
            cell.update(|state| state.peers = Arc::new(rows));

            let result = check_private_region(&cell.load(), &region.parse().unwrap(), &joiner.parse().unwrap());
            match expected {
                Some(start) => assert!(result.unwrap_err().to_string().starts_with(start), "{region}"),
                None => assert_eq!(result, Ok(()), "{region}"),
            }
        }
    }
}
