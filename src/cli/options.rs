//! Options that several commands have.

use clap::Args;

use super::connection::ApiConnection;

/// Options of commands that send a request to a peer
#[derive(Clone, Debug, Args)]
pub(super) struct RequestArgs {
    #[command(flatten)]
    pub(super) api: ApiConnection,
    /// Print JSON, for scripts
    #[arg(long)]
    pub(super) json: bool,
}

/// Options of commands that list pools or nodes
#[derive(Clone, Debug, Args)]
pub(super) struct PoolArgs {
    #[command(flatten)]
    pub(super) request: RequestArgs,
    /// Only this pool
    #[arg(long)]
    pub(super) pool: Option<String>,
}

/// Parses the time between two updates of a display, in seconds.
pub(super) fn parse_interval(text: &str) -> Result<u16, String> {
    let seconds = text.parse().ok().filter(|seconds| (1..=3_600).contains(seconds));
    seconds.ok_or_else(|| "write a number of seconds from 1 to 3600".to_owned())
}
