//! `evenkeel run`: runs a peer until a signal stops it.

use std::path::PathBuf;

use clap::Args;

use crate::api::client::error::CliError;
use crate::config::{SettingsFlags, SettingsSources};
use crate::process;

#[derive(Clone, Debug, Args)]
#[command(after_help = RUN_HELP)]
pub(super) struct RunArgs {
    /// The settings file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    over_file: SettingsFlags,
}

const RUN_HELP: &str = "\
Flags override environment variables, such as EVENKEEL_API_LISTEN for api.listen, and these override the file.
SIGTERM or Ctrl-C shuts down gracefully, with exit code 0.
Send the signal again after at least one second to exit immediately, with exit code 1.
SIGHUP, or a change of the file, reloads the settings; the log names changes that need a restart.
SIGUSR1 reopens access logs. SIGUSR2 restarts the peer in a new process, as `evenkeel restart` does.
In a cluster, change the catalog (pools, nodes, routes) with `evenkeel apply`: it is reloaded from the file only if \
catalog.follow_file is true.

Examples:
  evenkeel run --config evenkeel.toml
  evenkeel run --config evenkeel.toml --id ams-1 --region eu-west --key-file cluster.key \\
    --cluster-listen 10.0.0.1:7940 --seeds 10.0.0.1:7940,10.0.0.2:7940,10.0.0.3:7940
  evenkeel run --listen 0.0.0.0:8000 --data-dir data --key-file cluster.key \\
    --cluster-listen 0.0.0.0:7940 --seeds 10.0.0.1:7940        # the same on every machine
  evenkeel run --listen 0.0.0.0:8000 --data-dir data --key-file cluster.key \\
    --region eu --preset wan --cluster-listen 0.0.0.0:7940 --seeds 10.0.0.1,10.1.0.1,10.2.0.1
  REGIONAL_ENDPOINTS=us:https://us.example.com evenkeel run    # without a file";

/// Runs `evenkeel run`.
pub(super) fn run(args: RunArgs) -> Result<(), CliError> {
    process::run(SettingsSources::of_process(args.config, args.over_file))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args;
    use crate::cli::commands::Command;
    use crate::config;

    #[test]
    fn flags_of_run_are_parsed() {
        let line = "evenkeel run --config a.toml --id ams-1 --api-listen 127.0.0.1:1 --log-level debug";
        let parsed = args::parse(line.split_whitespace().map(Into::into).collect()).unwrap();
        let Command::Run(run) = parsed.command else {
            panic!("the command was not parsed")
        };
        assert_eq!(run.config, Some(PathBuf::from("a.toml")));
        let overrides = run.over_file;
        assert_eq!(overrides.id.as_deref(), Some("ams-1"));
        assert_eq!(overrides.region, None);
        assert_eq!(overrides.api_listen.as_deref(), Some("127.0.0.1:1"));
        assert_eq!(overrides.log_level.as_deref(), Some("debug"));
    }

    #[test]
    fn the_example_of_regional_endpoints_in_the_help_is_valid() {
        let example = RUN_HELP
            .lines()
            .find_map(|line| line.trim().strip_prefix("REGIONAL_ENDPOINTS="))
            .unwrap();
        let value = example.split_once(" evenkeel run").unwrap().0;
        let environment = [("REGIONAL_ENDPOINTS", value)].into_iter().collect();
        let loaded = config::load(&SettingsSources {
            environment,
            ..SettingsSources::default()
        })
        .unwrap();
        let nodes = loaded
            .settings
            .peer
            .catalog
            .nodes()
            .map(|(_, node)| node.address.to_string())
            .collect::<Vec<_>>();
        assert_eq!(nodes, ["https://us.example.com:443"]);
    }
}
