//! Runs the failover machine in virtual time, with a real catalog and simulated executors and nodes.

mod copies;
mod drills;
mod exits;
mod failed_plans;
mod fleet;
mod lost_nodes;
mod moves;
mod regions;
mod replacement;
mod scaling;
mod server_choice;
mod server_pools;
mod server_recovery;
mod shifts;
mod steady_load;
mod takeover;
mod world;
