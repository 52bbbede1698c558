//! Commands that show the state of a peer and its cluster, and those that change the settings of the cluster.

use clap::Subcommand;

use crate::api::addresses::command as addresses;
use crate::api::addresses::command::AddressesArgs;
use crate::api::bans::command as bans;
use crate::api::bans::command::BansArgs;
use crate::api::catalog::command::{ApplyArgs, CatalogArgs};
use crate::api::catalog::{command as apply, command as catalog};
use crate::api::certificates::command as certificates;
use crate::api::certificates::command::CertificatesArgs;
use crate::api::client::error::CliError;
use crate::api::client::{PoolArgs, RequestArgs};
use crate::api::election::command::ElectorsArgs;
use crate::api::election::{command as electors, command as leader};
use crate::api::explain::command as explain;
use crate::api::explain::command::ExplainArgs;
use crate::api::health::command as status;
use crate::api::nodes::command as nodes;
use crate::api::peers::command as peers;
use crate::api::pools::command as pools;
use crate::api::users::command as users;
use crate::api::users::command::UsersArgs;

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum ClusterCommand {
    /// Show the status of a peer: listeners, pools and internal components
    Status(PoolArgs),
    /// List pools (groups of nodes) with their state and load
    Pools(PoolArgs),
    /// List nodes (upstream servers) with their state and load
    Nodes(PoolArgs),
    /// List the peers of the cluster with their state, and why connections were rejected
    Peers(RequestArgs),
    /// Show how a request would be routed, and why: routes, limits, regions and nodes
    Explain(ExplainArgs),
    /// Show the leader and the electors, or why there is no leader
    Leader(RequestArgs),
    /// List, add or remove electors, the peers that elect the leader
    Electors(ElectorsArgs),
    /// Update the catalog from a file: show the changes, then ask for confirmation
    Apply(ApplyArgs),
    /// Show, compare or roll back the catalog: the pools, nodes and routes of the cluster
    Catalog(CatalogArgs),
    /// List certificates with their next step, or add, check and renew those that the cluster orders
    Certificates(CertificatesArgs),
    /// List floating addresses with their holders, or move one to another peer
    Addresses(AddressesArgs),
    /// List banned clients, or add or remove a ban
    Bans(BansArgs),
    /// List the users of sites or proxies, or set, import or remove them
    Users(UsersArgs),
}

impl ClusterCommand {
    /// Runs the command.
    pub(super) fn run(&self, color: bool) -> Result<(), CliError> {
        match self {
            Self::Status(args) => status::status(args, color),
            Self::Pools(args) => pools::pools(args, color),
            Self::Nodes(args) => nodes::nodes(args, color),
            Self::Peers(request) => peers::peers(request, color),
            Self::Explain(args) => explain::explain(args, color),
            Self::Leader(request) => leader::leader(request, color),
            Self::Electors(args) => electors::electors(args, color),
            Self::Apply(args) => apply::apply(args),
            Self::Catalog(args) => catalog::catalog(args, color),
            Self::Certificates(args) => certificates::certificates(args, color),
            Self::Addresses(args) => addresses::addresses(args, color),
            Self::Bans(args) => bans::bans(args, color),
            Self::Users(args) => users::users(args, color),
        }
    }
}
