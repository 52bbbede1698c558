//! Keys that name a section which does not exist, and sections that no key names.

use evenkeel_cluster::catalog::schema::PARTS;
use evenkeel_core::model::FailoverDriver;
use evenkeel_core::settings::{DocumentReader, Reference};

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

/// The properties of a file that decide how serious a broken reference is.
struct FileFacts {
    kind: FileKind,
    has_cluster: bool,
    follows_file: bool,
    has_pools: bool,
    has_drivers: bool,
    has_listeners: bool,
}

/// How a broken reference is reported.
enum ReferenceSeverity {
    Ignored,
    /// A warning, with the consequence of the missing section.
    Warning(&'static str),
    Error,
}

/// Reports the references to sections that this file does not have. Those from the catalog to sections of a peer are
/// warnings, because another peer may have them.
pub(super) fn report_broken_references(
    reader: &mut DocumentReader,
    kind: FileKind,
    has_cluster: bool,
    follows_file: bool,
    program_drivers: &[String],
) {
    let has_section = |section: &str| !reader.names_in(&[section]).is_empty();
    let file = FileFacts {
        kind,
        has_cluster,
        follows_file,
        has_pools: has_section("pool"),
        has_drivers: has_section("driver") || !program_drivers.is_empty(),
        has_listeners: has_section("listener"),
    };

    for reference in reader.broken_references() {
        if reference.targets[0] == "driver" && program_drivers.contains(&reference.name) {
            continue;
        }

        let shared_section = format!("shared.{}", reference.targets[0]);
        if reader.names_in(&[&shared_section]).contains(&reference.name.as_str()) {
            continue;
        }

        match severity(&reference, &file) {
            ReferenceSeverity::Ignored => {}
            ReferenceSeverity::Warning(consequence) => warn_of_reference(reader, reference, consequence),
            ReferenceSeverity::Error => reader.report_reference(&reference),
        }
    }
}

/// Decides how to report a reference to a section that the file does not have.
fn severity(reference: &Reference, file: &FileFacts) -> ReferenceSeverity {
    use ReferenceSeverity::{Error, Ignored, Warning};

    let missing_section = reference.targets[0];
    let referring_section = reference.section.as_str();

    let is_in_peer_files = matches!(
        missing_section,
        "tls" | "command" | "driver" | "webhook" | "files" | "oidc" | "jwt"
    );
    if is_in_peer_files && file.kind == FileKind::Catalog {
        return Ignored;
    }

    match (missing_section, referring_section) {
        ("tls", "pool") if file.has_cluster => Warning("this peer does not use the nodes of the pool"),
        ("tls" | "command", "pool.health") => Warning("this peer cannot check the nodes"),
        ("tls" | "command", "acme") => Warning("this peer cannot order certificates"),
        ("tls", "webhook") => Warning("no alert can be sent"),

        ("pool", _) => severity_of_missing_pool(referring_section, file),
        ("driver", _) => severity_of_missing_driver(reference, file),
        ("webhook", _) if file.has_cluster => Warning("another peer must have it"),
        ("webhook", _) => Warning("no alerts are sent to it"),
        ("files", _) => Warning("this peer responds with 404"),
        ("oidc" | "jwt", _) => Warning("this peer responds with 503"),
        ("listener", _) if file.has_listeners => Warning("no request on this peer matches it"),
        ("listener", _) => Ignored,
        _ => Error,
    }
}

/// Decides how to report a missing pool. Only a section outside the catalog, such as a listener, may name a pool that
/// arrives later with another catalog.
fn severity_of_missing_pool(referring_section: &str, file: &FileFacts) -> ReferenceSeverity {
    let is_from_catalog = referring_section
        .split('.')
        .next()
        .is_some_and(|top| PARTS.contains(&top));
    let is_file_only_source_of_pools = file.follows_file && !file.has_cluster;

    if is_from_catalog || is_file_only_source_of_pools {
        ReferenceSeverity::Error
    } else if file.has_pools {
        // The file may have only the initial catalog, to which the pool can be added later.
        ReferenceSeverity::Warning("`evenkeel apply` has to add it")
    } else {
        // A peer without pools of its own serves those of the cluster, or those that somebody applies.
        ReferenceSeverity::Ignored
    }
}

/// Decides how to report a reference to a driver that the settings of a peer do not have.
fn severity_of_missing_driver(reference: &Reference, file: &FileFacts) -> ReferenceSeverity {
    if reference.name == FailoverDriver::STATIC {
        return ReferenceSeverity::Ignored;
    }

    let is_for_health_check = reference.section.as_str() == "pool.health";
    if !file.has_cluster {
        let consequence = if is_for_health_check {
            "the nodes cannot be checked"
        } else {
            "no node is moved, started or stopped"
        };
        return ReferenceSeverity::Warning(consequence);
    }

    // In a cluster, other peers may run the driver.
    if is_for_health_check || !file.has_drivers {
        ReferenceSeverity::Ignored
    } else {
        ReferenceSeverity::Warning("another peer must have it")
    }
}

fn warn_of_reference(reader: &mut DocumentReader, reference: Reference, consequence: &str) {
    let sections = reference.targets.join("]] or [[");
    let name = &reference.name;
    let similar = reader
        .suggest_name(&reference)
        .map(|hint| format!("; {hint}"))
        .unwrap_or_default();

    let message = format!("this file has no [[{sections}]] with the name \"{name}\", so {consequence}{similar}");
    reader.warn_at(reference.origin, &reference.key, message);
}

/// Warns of sections that nothing uses. Pools are exempt if the peer `is_embedded` in a program, which may call any
/// pool.
pub(super) fn warn_of_unused_sections(reader: &mut DocumentReader, peer: &PeerSettings, is_embedded: bool) {
    if !is_embedded {
        warn_of_unused_pools(reader, peer);
    }

    // A catalog from the cluster or from `evenkeel apply` may use sections that this file does not use.
    if peer.cluster.is_some() || !peer.follow_file {
        return;
    }

    for (section, message) in USED_BY_CATALOG {
        let used = reader.referenced_in(section);
        let unused_keys: Vec<String> = reader
            .names_in(&[section])
            .into_iter()
            .filter(|name| !used.contains(*name))
            .filter(|name| needs_reference(section, name, peer))
            .map(|name| format!("{section} \"{name}\""))
            .collect();
        for key in unused_keys {
            reader.warn(&key, message);
        }
    }
}

/// Returns true if the `section` with this name has no effect unless the catalog refers to it.
fn needs_reference(section: &str, name: &str, peer: &PeerSettings) -> bool {
    if section != "driver" {
        return true;
    }

    // A driver that locates nodes is useful without a pool: it keeps track of nodes that somebody else has started.
    name.parse().is_ok_and(|driver| is_unlocated(&driver, peer))
}

fn warn_of_unused_pools(reader: &mut DocumentReader, peer: &PeerSettings) {
    let used_pools = reader.referenced_in("pool");
    let used_nodes = reader.referenced_in("pool.node");

    for pool in peer.catalog.pools() {
        let has_used_node = pool.nodes.iter().any(|node| used_nodes.contains(node.id.as_str()));
        if !used_pools.contains(pool.name.as_str()) && !has_used_node {
            let message = "no listener or route uses this pool, so its nodes are only checked";
            reader.warn(&format!("pool \"{}\"", pool.name), message);
        }
    }
}
