//! Words for the problems of single peers that need only their code. Other peers and receivers of alerts get these
//! instead of the message, which may quote settings or the response of a server.

use evenkeel_core::model::PeerId;
use evenkeel_core::model::bounds::ALERT_NAMES_MAX;

use super::names::join_names;
use super::problem::{Problem, ProblemCode};

/// Returns the cause of a problem that a single peer has. Returns `None` if other peers need not be told: they find the
/// problem themselves, or it passes within seconds.
pub(super) fn cause_at_peer(code: ProblemCode) -> Option<&'static str> {
    use ProblemCode as Code;
    let cause = match code {
        Code::PoolWithoutUsableNodes => "no node is usable",
        Code::NodesNotResponding => "nodes do not respond to requests",
        Code::NodesExcluded => "nodes fail requests and are excluded",
        Code::NodesOutOfReach => "nodes are up, but cannot be reached",
        Code::ListenerWithoutPool => "the pool of a listener is not in the catalog",
        Code::WriterWithoutPrimary => "a listener has no PostgreSQL primary",
        Code::PoolWithoutTls => "the settings lack the [[tls]] of a pool",
        Code::DiskFailing => "the disk cannot be written",
        Code::IdTaken => "a second machine with the id of a running peer is refused",
        Code::LinkImpossible => "an address or the MTU of a path prevents connections to other peers",
        Code::DataFolderCopied => "the data folder is a copy, and the catalog of the cluster has not arrived",
        Code::ElectorRenamed => "the data folder is that of a missing elector, which may have been renamed",
        Code::CatalogDiffers => "the catalog differs from that of the leader",
        Code::CatalogBehind => "the latest catalog cannot be used",
        Code::ChildRestarting => "a component has failed and is restarting",
        Code::ChildGivenUp => "a component has failed too often and is stopped",
        Code::PoolFull => "requests wait for a free node, or are refused",
        Code::RegionUnreachable => "the nodes of another region cannot be reached",
        Code::PathMissing => "no path leads to the nodes behind another peer",
        Code::CertificateExpired => "a certificate has expired",
        Code::CertificateMissing => "there is no valid certificate",
        Code::AddressNotHeld => "a floating address has no holder",
        Code::AddressUnusable => "a floating address cannot be used",
        Code::ListenerWithoutAddress => "the machine lacks the address of a listener",
        Code::DiscoveryFailing => "a source of nodes gives no list",
        Code::ListFailing => "a list of clients cannot be read",
        Code::ReloadRejected => "a changed settings file or key file was rejected, so the next start may fail",
        Code::RestartDue => "changed settings need a restart",
        Code::SharedSettingUnused => "a shared setting cannot be used",
        Code::SharedSettingsIgnored => "the settings file does not accept shared settings",
        Code::SecretsUnreadable => "saved users or certificates could not be read",
        Code::LoginWithoutUsers => "no user of a login has a password",
        Code::SecondWay => "clients can avoid a protection",
        Code::IdleProtection => "a protection has no effect",
        Code::PasswordsMissing => "new passwords have not arrived",
        Code::LoginWithoutProvider => "the settings lack the provider of a login",
        Code::ProviderFailing => "the provider of a login fails",
        Code::FolderMissing => "a folder is missing or closed",
        Code::RouteWithoutNodes => "none of the nodes that a strict route allows is usable",
        Code::RequestsFailing => "nodes pass their checks, but fail nearly all requests",
        Code::RegionFailing => "a region fails its requests, so they go to another one",

        Code::Starting
        | Code::Draining
        | Code::NodesMissing
        | Code::AddressesMissing
        | Code::FormerPrimary
        | Code::PeersMissing
        | Code::NobodyLeads
        | Code::FewElectors
        | Code::PresetUnsuitable
        | Code::VotesLost
        | Code::PeersOutdated
        | Code::NodesFull
        | Code::NodesDraining
        | Code::RegionDown
        | Code::RegionFull
        | Code::RegionShifted
        | Code::CertificateLate
        | Code::CatalogWarning
        | Code::LoginsIgnored
        | Code::LoginForEverybody
        | Code::Maintenance
        | Code::ListenerMissing
        | Code::ListenersDiffer
        | Code::StandbyWithoutListener
        | Code::ServerDown
        | Code::NoSpareServer
        | Code::UnclearSpare
        | Code::Alert => return None,
    };
    Some(cause)
}

/// Returns the name, pool and region of a problem, such as `pool web in region eu`; may be empty.
pub fn describe_subject(problem: &Problem) -> String {
    let name = Some(problem.name.clone()).filter(|name| !name.is_empty());
    let pool = problem.pool.as_ref().map(|pool| format!("pool {pool}"));
    let region = problem.region.as_ref().map(|region| format!("region {region}"));
    let parts: Vec<String> = [name, pool, region].into_iter().flatten().collect();
    parts.join(" in ")
}

/// Returns the message and the advice for problems that peers have with these subjects; `None` for problems of the whole
/// cluster.
pub fn describe_at_peers(code: ProblemCode, peers: &[PeerId], subjects: &[String]) -> Option<(String, String)> {
    let cause = cause_at_peer(code)?;
    let advice = format!("For details, run `evenkeel health` at {}.", peers.first()?);

    let noun = if peers.len() == 1 { "peer" } else { "peers" };
    let mut message = format!("At {noun} {}, {cause}", join_names(peers, peers.len()));
    let subjects: Vec<&String> = subjects.iter().filter(|subject| !subject.is_empty()).collect();
    if !subjects.is_empty() {
        message += &format!(": {}", join_names(&subjects, subjects.len()));
    }
    Some((message + ".", advice))
}

/// Says what is not served, and where; empty if everything is. `unserved` has the first of `count` names.
pub fn describe_unserved(peers: &[PeerId], unserved: &[String], count: usize) -> String {
    if count == 0 {
        return String::new();
    }

    let shown = &unserved[..unserved.len().min(ALERT_NAMES_MAX)];
    let names = match count.saturating_sub(shown.len()) {
        0 => shown.join(", "),
        more if shown.is_empty() => format!("{more} of the sites"),
        more => format!("{} and {more} more", shown.join(", ")),
    };
    if peers.is_empty() {
        format!("Not served: {names}.")
    } else {
        format!("Not served at {}: {names}.", join_names(peers, peers.len()))
    }
}
