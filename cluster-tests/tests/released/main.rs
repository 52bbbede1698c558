//! Tests that promises of released versions are kept: see `docs/internals/released.md`.

mod data_folder;
mod embedding;
mod error_codes;
mod exit_codes;
mod flags;
mod idle_cost;
mod joined_cluster;
mod json_output;
mod metrics;
mod mixed_home;
mod mixed_outages;
mod mixed_shared_state;
mod mixed_versions;
mod openapi;
mod rolling_upgrade;
mod settings;
mod shared_state;
