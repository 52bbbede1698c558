//! Keys that name a section which does not exist, and sections that no key names.

use evenkeel_cluster::catalog::schema::PARTS;
use evenkeel_core::model::FailoverDriver;
use evenkeel_core::settings::DocumentReader;

use super::catalog_part::FileKind;
use super::node_identity::is_unlocated;
use crate::peer::PeerSettings;

/// The sections that have an effect only if the catalog uses them, each with the warning if it does not.
const USED_BY_CATALOG: [(&str, &str); 6] = [
    (
        "webhook",
        "no alert is sent to it; add its name to `notify` in [alerts]",
    ),
    (
        "command",
        "nothing runs it; add its name to `notify` in [alerts], to a health check of type \"exec\", to an \
         [[address]] or to a [[discover]]",
    ),
    (
        "driver",
        "no pool uses it; write its name in failover.driver or scaling.driver of a [[pool]]",
    ),
    ("tls", "no pool uses it; write its name in `tls` of a [[pool]]"),
    (
        "oidc",
        "nobody logs in there; write its name in then.login.oidc of a [[route]]",
    ),
    (
        "files",
        "its files are not served; write its name in then.files.folder of a [[route]]",
    ),
];

/// Reports the references to sections that this file does not have. Those from the catalog to sections of a peer are
/// warnings, because another peer may have them.
pub(super) fn report_broken_references(
    reader: &mut DocumentReader,
    kind: FileKind,
    has_cluster: bool,
    follows_file: bool,
) {
    let [has_pools, has_drivers, has_listeners] =
        ["pool", "driver", "listener"].map(|section| !reader.names_in(&[section]).is_empty());
    let is_of_catalog = |section: &str| section.split('.').next().is_some_and(|top| PARTS.contains(&top));
    for reference in reader.broken_references() {
        let consequence = match (reference.targets[0], reference.section.as_str()) {
            // A peer without pools of its own serves those of the cluster, or those that somebody applies.
            ("pool", section) if !is_of_catalog(section) && (has_cluster || !follows_file) && !has_pools => continue,
            // The pools of the file may only be those of the first catalog.
            ("pool", section) if !is_of_catalog(section) && (has_cluster || !follows_file) => {
                "`evenkeel apply` has to add it"
            }
            ("tls" | "command" | "driver" | "webhook" | "files" | "oidc" | "jwt", _) if kind == FileKind::Catalog => {
                continue;
            }
            ("tls", "pool") if has_cluster => "this peer does not use the nodes of the pool",
            ("tls" | "command", "pool.health") => "this peer cannot check the nodes",
            ("tls" | "command", "acme") => "this peer cannot order certificates",
            ("tls", "webhook") => "no alert can be sent",
            ("driver", _) if reference.name == FailoverDriver::STATIC => continue,
            ("driver", "pool.health") if !has_cluster => "the nodes cannot be checked",
            ("driver", _) if !has_cluster => "no node is moved, started or stopped",
            ("driver", section) if section == "pool.health" || !has_drivers => continue,
            ("driver" | "webhook", _) if has_cluster => "another peer must have it",
            ("webhook", _) => "no alerts are sent to it",
            ("files", _) => "this peer responds with 404",
            ("oidc" | "jwt", _) => "this peer responds with 503",
            ("listener", _) if has_listeners => "no request on this peer matches it",
            ("listener", _) => continue,
            _ => {
                reader.report_reference(&reference);
                continue;
            }
        };
        let (sections, name) = (reference.targets.join("]] or [["), &reference.name);
        let similar = reader
            .suggest_name(&reference)
            .map(|hint| format!("; {hint}"))
            .unwrap_or_default();
        let message = format!("this file has no [[{sections}]] with the name \"{name}\", so {consequence}{similar}");
        reader.warn_at(reference.origin, &reference.key, message);
    }
}

/// Warns of sections that nothing uses. `is_embedded`: a program may call any pool.
pub(super) fn warn_of_unused_sections(reader: &mut DocumentReader, peer: &PeerSettings, is_embedded: bool) {
    let (pools, nodes) = (reader.referenced_in("pool"), reader.referenced_in("pool.node"));
    for pool in peer
        .catalog
        .pools()
        .iter()
        .filter(|pool| !is_embedded && !pools.contains(pool.name.as_str()))
    {
        if !pool.nodes.iter().any(|node| nodes.contains(node.id.as_str())) {
            let message = "no listener or route uses this pool, so its nodes are only checked";
            reader.warn(&format!("pool \"{}\"", pool.name), message);
        }
    }
    // If the file does not determine the catalog, nothing is known.
    if peer.cluster.is_some() || !peer.follow_file {
        return;
    }
    // Other drivers also keep track of nodes that somebody else has started.
    let needs_pool = |name: &str| name.parse().is_ok_and(|name| is_unlocated(&name, peer));
    for (section, message) in USED_BY_CATALOG {
        let used = reader.referenced_in(section);
        let unused = reader
            .names_in(&[section])
            .into_iter()
            .filter(|name| !used.contains(*name) && (section != "driver" || needs_pool(name)));
        for key in unused.map(|name| format!("{section} \"{name}\"")).collect::<Vec<_>>() {
            reader.warn(&key, message);
        }
    }
}
