//! Random series in which programs delete parts of sites, and people rename these sites.

use std::collections::BTreeSet;

use evenkeel_cluster::catalog::{JsonObject, ResourceKind, list_resources};
use proptest::prelude::*;

use super::tests::EditedCatalog;

const SITES: usize = 2;

#[derive(Clone, Copy, Debug)]
enum RenamingAction {
    DeleteNode,
    DeleteLimit,
    /// Makes the second host the name of the site.
    SwapHosts,
    ReplaceFirstHost,
}

/// The hosts of each site, as numbers.
type SiteHosts = [[usize; 2]; SITES];

fn text(hosts: SiteHosts) -> String {
    let mut text = String::new();
    for (site, [first, second]) in hosts.into_iter().enumerate() {
        text += &format!(
            "[[site]]\nhost = ['h{first}.test', 'h{second}.test']\nhttps = false\n\
             nodes = ['10.0.{site}.1:80', '10.0.{site}.2:80']\nrate_limit = {{ rate = '1{site}/s', count = 'peer' }}\n"
        );
    }
    text
}

/// Returns the addresses and the limits of a catalog, which do not depend on the names of its sites.
fn parts(desired: &JsonObject) -> BTreeSet<String> {
    let mut parts = BTreeSet::new();
    for (_, _, node) in list_resources(desired, ResourceKind::Node) {
        parts.insert(node["address"].to_string());
    }
    for (_, _, route) in list_resources(desired, ResourceKind::Route) {
        parts.extend(route["then"].get("rate_limit").map(ToString::to_string));
    }
    parts
}

fn delete_if_present(catalog: &mut EditedCatalog, kind: ResourceKind, id: &str) {
    let resources = list_resources(&catalog.0.desired, kind);
    if resources.iter().any(|(known, ..)| *known == id) {
        catalog.delete(kind, id);
    }
}

fn actions() -> impl Strategy<Value = RenamingAction> {
    prop_oneof![
        1 => Just(RenamingAction::DeleteNode),
        1 => Just(RenamingAction::DeleteLimit),
        2 => Just(RenamingAction::SwapHosts),
        2 => Just(RenamingAction::ReplaceFirstHost),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(30))]

    #[test]
    fn a_renaming_has_a_conflict_exactly_if_it_brings_back_a_deleted_part(
        steps in proptest::collection::vec((actions(), 0..SITES), 1..10),
    ) {
        let mut hosts: SiteHosts = [[0, 1], [2, 3]];
        let mut catalog = EditedCatalog::new(&text(hosts));

        for (step, (action, site)) in steps.into_iter().enumerate() {
            let name = format!("h{}.test", hosts[site][0]);
            let base = text(hosts);
            match action {
                RenamingAction::DeleteNode => {
                    delete_if_present(&mut catalog, ResourceKind::Node, &format!("{name}-10.0.{site}.2-80"));
                }
                RenamingAction::DeleteLimit => {
                    delete_if_present(&mut catalog, ResourceKind::Route, &format!("{name}__rate_limit"));
                }
                RenamingAction::SwapHosts => hosts[site].reverse(),
                RenamingAction::ReplaceFirstHost => hosts[site][0] = 2 * SITES + step,
            }

            let plan = catalog.plan(&base, &text(hosts));
            prop_assert_eq!(plan.conflicts.is_empty(), parts(&plan.desired) == parts(&catalog.0.desired));
            catalog.apply(plan.desired, &plan.text);
        }
    }
}
