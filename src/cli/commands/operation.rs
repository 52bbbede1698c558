//! Commands for the operation of nodes, and for what needs attention.

use clap::Subcommand;

use crate::api::alerts::command as alerts;
use crate::api::alerts::command::AlertsArgs;
use crate::api::client::any_request as api;
use crate::api::client::any_request::ApiArgs;
use crate::api::client::error::CliError;
use crate::api::failover::command as failover;
use crate::api::failover::command::FailoverArgs;
use crate::api::health::command as health;
use crate::api::health::command::HealthArgs;
use crate::api::instances::command as register;
use crate::api::instances::command::RegisterArgs;
use crate::api::nodes::check_command::CheckNodeArgs;
use crate::api::nodes::drain_command::{DrainArgs, UndrainArgs};
use crate::api::nodes::endpoints_command::EndpointsArgs;
use crate::api::nodes::rebalance_command::RebalanceArgs;
use crate::api::nodes::{
    check_command as check_node, drain_command as drain, endpoints_command as endpoints, rebalance_command as rebalance,
};
use crate::api::speed_tests::command as speed_test;
use crate::api::speed_tests::command::SpeedTestArgs;
#[cfg(feature = "top")]
use crate::api::top::{self, TopArgs};

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum OperationCommand {
    /// Run the health checks of a node now, and show the time of each step
    CheckNode(CheckNodeArgs),
    /// Drain a node: stop new requests and wait for active ones to finish on every peer
    Drain(DrainArgs),
    /// Send requests to a drained node again
    Undrain(UndrainArgs),
    /// Keep an app on this machine registered as a node, and drain it before it stops
    Register(RegisterArgs),
    /// Show the failover status, or move nodes, shift traffic and scale pools manually
    Failover(FailoverArgs),
    /// Measure the speed of nodes and of links between peers, or show earlier results
    SpeedTest(SpeedTestArgs),
    /// Show a live view of the cluster and its nodes
    #[cfg(feature = "top")]
    Top(TopArgs),
    /// Send a request to any path of the API
    Api(ApiArgs),
    /// Report the health of a peer and its cluster, with an exit code for scripts
    Health(HealthArgs),
    /// List the best nodes for a client, those of its region first
    Endpoints(EndpointsArgs),
    /// Close long-lived connections on overloaded nodes so that clients reconnect elsewhere
    Rebalance(RebalanceArgs),
    /// Show active alerts, send test messages to receivers, and manage silences
    Alerts(AlertsArgs),
}

impl OperationCommand {
    /// Runs the command.
    pub(super) fn run(&self, color: bool) -> Result<(), CliError> {
        match self {
            Self::CheckNode(args) => check_node::check_node(args, color),
            Self::Drain(args) => drain::drain(args),
            Self::Undrain(args) => drain::undrain(args),
            Self::Register(args) => register::register(args),
            Self::Failover(args) => failover::failover(args, color),
            Self::SpeedTest(args) => speed_test::speed_test(args, color),
            #[cfg(feature = "top")]
            Self::Top(args) => top::top(args, color),
            Self::Api(args) => api::api(args),
            Self::Health(args) => health::health(args),
            Self::Endpoints(args) => endpoints::endpoints(args, color),
            Self::Rebalance(args) => rebalance::rebalance(args),
            Self::Alerts(args) => alerts::alerts(args, color),
        }
    }
}
