//! All commands. `help.rs` has their groups. Those for a running peer are in the folders of their subjects, in `api/`.

use clap::Subcommand;

use super::check::{self, CheckArgs};
use super::completions::{self, CompletionsArgs};
use super::dashboard_setup::{self, DashboardSetupArgs};
use super::demo::{self, DemoArgs};
use super::import::{self, ImportArgs};
use super::keygen::{self, KeygenArgs};
use super::man::{self, ManualArgs};
use super::passwd::{self, PasswdArgs};
use super::run::{self, RunArgs};
use super::token::{self, TokenArgs};
use crate::api::client::any_request::{ApiArgs, api};
use crate::api::client::contexts::{ContextArgs, context};
use crate::api::client::error::CliError;
use crate::api::client::transport::block_on;
use crate::api::client::{OperationArgs, PoolArgs, RequestArgs};
use crate::api::{
    addresses, alerts, backup, bans, cache, catalog, certificates, election, events, explain, failover, health,
    history, instances, maintenance, membership, nodes, peers, pools, reload, reports, requests, restart, retirement,
    settings, sites, speed_tests, tokens, users,
};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Command {
    /// Run one peer until SIGTERM or Ctrl-C
    Run(RunArgs),
    /// Reload the settings file of a peer, and show the result
    Reload(reload::command::ReloadArgs),
    /// Restart a peer without downtime, such as after an upgrade
    #[command(after_help = "\
Starts the installed program, which may be a new version. It first checks its settings. If it cannot start, the old \
process goes on. Waits up to 10 minutes while another peer of the cluster restarts.
Not for containers: replace the container instead.")]
    Restart(OperationArgs<restart::Restart>),
    /// Check a settings file and list its errors, with line and key
    Check(CheckArgs),
    /// Translate a configuration of nginx or HAProxy, and list what will differ
    Import(ImportArgs),
    /// Show the settings in effect at each peer, with the source of each value
    Settings(settings::command::PeerSettingsArgs),
    /// Show the status of a peer: listeners, pools and internal components
    Status(PoolArgs),
    /// List sites with their nodes, certificate and maintenance
    Sites(RequestArgs),
    /// List pools (groups of nodes) with their state and load
    Pools(PoolArgs),
    /// List nodes (upstream servers) with their state and load
    Nodes(PoolArgs),
    /// List the peers of the cluster with their state, and why connections were rejected
    Peers(RequestArgs),
    /// Show how a request would be routed, and why: routes, limits, regions and nodes
    Explain(explain::command::ExplainArgs),
    /// List the latest failed and slow requests of all peers, with their causes
    Requests(requests::command::RequestsArgs),
    /// Update the nodes of a pool one after the other, without a failed request
    Deploy(nodes::deploy::DeployArgs),
    /// Let a site respond with 503 and a maintenance page for some time
    Maintenance(maintenance::command::MaintenanceArgs),
    /// Show the hits and misses of the cache, or purge it at all peers
    Cache(cache::command::CacheArgs),
    /// Save the catalog, users, certificates and bans in one file
    Backup(backup::command::BackupArgs),
    /// Restore a backup: show the changes, then ask for confirmation
    Restore(backup::command::RestoreArgs),
    /// Print an invitation with which other machines join the cluster of this one
    Invite(membership::invite::InviteArgs),
    /// Join a cluster with an invitation
    Join(membership::join::JoinArgs),
    /// Take this machine out of its cluster, and delete its key and secrets
    Leave(membership::leave::LeaveArgs),
    /// Move the duties and the history of a machine to other peers, before or after it goes
    Retire(retirement::command::RetireArgs),
    /// Give the peer on this machine another id, to make a new peer of a copy
    Rename(membership::rename::RenameArgs),
    /// Show the leader and the electors, or why there is no leader
    Leader(RequestArgs),
    /// List, add or remove electors, the peers that elect the leader
    Electors(election::command::ElectorsArgs),
    /// Update the catalog from a file: show the changes, then ask for confirmation
    Apply(catalog::apply_command::ApplyArgs),
    /// Change the catalog in your editor: show the changes, then ask for confirmation
    Edit(catalog::edit_command::EditArgs),
    /// Show, compare or roll back the catalog: the pools, nodes and routes of the cluster
    #[command(subcommand)]
    Catalog(catalog::command::CatalogCommand),
    /// List certificates with their next step, or add, check and renew those that the cluster orders
    Certificates(certificates::command::CertificatesArgs),
    /// List floating addresses with their holders, move one, or allow them here
    Addresses(addresses::command::AddressesArgs),
    /// List banned clients, or add or remove a ban
    Bans(bans::command::BansArgs),
    /// List the users of sites or proxies, or set, import or remove them
    Users(users::command::UsersArgs),
    /// Run the health checks of a node now, and show the time of each step
    CheckNode(nodes::check_command::CheckNodeArgs),
    /// Drain a node: stop new requests and wait for active ones to finish on every peer
    Drain(nodes::drain_command::DrainArgs),
    /// Send requests to a drained node again
    Undrain(OperationArgs<nodes::drain::UndrainNode>),
    /// Keep an app on this machine registered as a node, and drain it before it stops
    Register(instances::command::RegisterArgs),
    /// Show the failover status, or move nodes, shift traffic and scale pools manually
    Failover(failover::command::FailoverArgs),
    /// Measure the speed of nodes and of links between peers, or show earlier results
    #[command(subcommand)]
    SpeedTest(speed_tests::command::SpeedTestCommand),
    /// Show a live view of the cluster and its nodes
    #[cfg(feature = "top")]
    Top(crate::api::top::TopArgs),
    /// Send a request to any path of the API
    Api(ApiArgs),
    /// Report the health of a peer and its cluster, with an exit code for scripts
    Health(health::command::HealthArgs),
    /// List the best nodes for a client, those of its region first
    Endpoints(OperationArgs<nodes::endpoints::ListEndpoints>),
    /// Close long-lived connections on overloaded nodes so that clients reconnect elsewhere
    #[command(after_help = "\
Closes only WebSocket and TCP connections, on nodes that have more than their share, by weight. Skips pools \
that use sticky sessions, hashing or PostgreSQL checks.")]
    Rebalance(OperationArgs<nodes::rebalance::Rebalance>),
    /// Show active alerts, send test messages to receivers, and manage silences
    Alerts(alerts::command::AlertsArgs),
    /// List recent events of the cluster
    Events(events::command::EventsArgs),
    /// Show past events, metrics of nodes and speed tests
    #[command(subcommand)]
    History(history::command::HistoryCommand),
    /// Summarize recent traffic and errors, with recommendations
    Report(OperationArgs<reports::GetReport>),
    /// Forecast the load of a region
    Forecast(OperationArgs<reports::forecast::GetForecast>),
    /// Generate a cluster key, the shared secret of all peers
    Keygen(KeygenArgs),
    /// Create an API user with a password, and print the settings for it
    Passwd(PasswdArgs),
    /// Create an API token for a program, and print the settings for it
    Token(TokenArgs),
    /// List, create or revoke the API tokens that all peers share
    Tokens(tokens::command::TokensArgs),
    /// Create a certificate and a login for the dashboard, and print the settings for them
    DashboardSetup(DashboardSetupArgs),
    /// List or change contexts: saved API addresses and logins of clusters
    Context(ContextArgs),
    /// Print a completion script for your shell
    Completions(CompletionsArgs),
    /// Print the manual page, or write a page for each command
    Man(ManualArgs),
    /// Run a demo cluster in one process, with speed tests and failover
    Demo(DemoArgs),
}

impl Command {
    /// Runs the command. `program` is the name by which this program was called.
    pub(super) fn run(&self, color: bool, program: &str) -> Result<(), CliError> {
        match self {
            Self::Run(args) => run::run(args.clone()),
            Self::Reload(args) => block_on(reload::command::reload(args)),
            Self::Restart(args) => block_on(restart::command::restart(args)),
            Self::Check(args) => check::check(args, color),
            Self::Import(args) => import::import(args),
            Self::Settings(args) => block_on(settings::command::settings(args)),
            Self::Status(args) => block_on(health::command::status(args, color)),
            Self::Pools(args) => block_on(pools::command::pools(args, color)),
            Self::Nodes(args) => block_on(nodes::command::nodes(args, color)),
            Self::Peers(request) => block_on(peers::command::peers(request, color)),
            Self::Explain(args) => block_on(explain::command::explain(args, color)),
            Self::Sites(request) => block_on(sites::command::sites(request, color)),
            Self::Requests(args) => block_on(requests::command::requests(args)),
            Self::Cache(args) => block_on(cache::command::cache(args, color)),
            Self::Deploy(args) => block_on(nodes::deploy::deploy(args)),
            Self::Maintenance(args) => block_on(maintenance::command::maintenance(args, color)),
            Self::Backup(args) => block_on(backup::command::backup(args)),
            Self::Restore(args) => block_on(backup::command::restore(args)),
            Self::Invite(args) => block_on(membership::invite::invite(args)),
            Self::Join(args) => block_on(membership::join::join(args)),
            Self::Leave(args) => block_on(membership::leave::leave(args)),
            Self::Retire(args) => block_on(retirement::command::retire(args)),
            Self::Rename(args) => block_on(membership::rename::rename(args)),
            Self::Leader(request) => block_on(election::command::leader(request, color)),
            Self::Electors(args) => block_on(election::command::electors(args, color)),
            Self::Apply(args) => block_on(catalog::apply_command::apply(args)),
            Self::Edit(args) => block_on(catalog::edit_command::edit(args)),
            Self::Catalog(args) => block_on(catalog::command::catalog(args, color)),
            Self::Certificates(args) => block_on(certificates::command::certificates(args, color)),
            Self::Addresses(args) => block_on(addresses::command::addresses(args, color)),
            Self::Bans(args) => block_on(bans::command::bans(args, color)),
            Self::Users(args) => block_on(users::command::users(args, color)),
            Self::CheckNode(args) => block_on(nodes::check_command::check_node(args, color)),
            Self::Drain(args) => block_on(nodes::drain_command::drain(args)),
            Self::Undrain(args) => block_on(nodes::drain_command::undrain(args)),
            Self::Register(args) => block_on(instances::command::register(args)),
            Self::Failover(args) => block_on(failover::command::failover(args, color)),
            Self::SpeedTest(args) => block_on(speed_tests::command::speed_test(args, color)),
            #[cfg(feature = "top")]
            Self::Top(args) => crate::api::top::top(args, color),
            Self::Api(args) => block_on(api(args)),
            Self::Health(args) => block_on(health::command::health(args)),
            Self::Endpoints(args) => block_on(nodes::balance_commands::show_endpoints(args, color)),
            Self::Rebalance(args) => block_on(nodes::balance_commands::rebalance(args)),
            Self::Alerts(args) => block_on(alerts::command::alerts(args, color)),
            Self::Events(args) => block_on(events::command::events(args, color)),
            Self::History(args) => block_on(history::command::history(args, color)),
            Self::Report(args) => block_on(reports::command::report(args)),
            Self::Forecast(args) => block_on(reports::command::forecast(args, color)),
            Self::Keygen(args) => keygen::keygen(args),
            Self::Passwd(args) => passwd::passwd(args),
            Self::Token(args) => token::token(args),
            Self::Tokens(args) => block_on(tokens::command::tokens(args, color)),
            Self::DashboardSetup(args) => dashboard_setup::dashboard_setup(args),
            Self::Context(args) => context(args, color),
            Self::Completions(args) => completions::completions(args),
            Self::Man(args) => man::man(args),
            Self::Demo(args) => demo::demo(args, program),
        }
    }
}
