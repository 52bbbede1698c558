//! `evenkeel cache`: shows the hits and misses of each site, and purges the caches.

use clap::{Args, Subcommand};

use super::{CacheResponse, GetCache, PeerCacheMemory, PurgeCache, PurgeResponse, format_bytes};
use crate::api::client::{
    CliError, Column, RequestArgs, format_list, format_number, format_warnings, missing_peers_text,
};
use crate::api::operation::join_values;
use crate::peer::cache_counters::SiteCacheCounters;

/// Number of reasons for misses that the list shows for a site.
const REASONS_SHOWN: usize = 3;

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
The numbers count from the start of each peer. docs/reference/cache.md explains the reasons of misses.

Examples:
  evenkeel cache
  evenkeel cache purge 'https://shop.example.com/products/*'"
)]
pub(crate) struct CacheArgs {
    #[command(flatten)]
    request: RequestArgs,
    #[command(subcommand)]
    command: Option<CacheCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum CacheCommand {
    /// Remove responses from the caches of all peers
    #[command(after_help = "\
Exits with 1 if a peer was not reached. That peer applies the purge when it is back.

Examples:
  evenkeel cache purge https://shop.example.com/ https://shop.example.com/about
  evenkeel cache purge 'https://shop.example.com/products/*'
  evenkeel cache purge --tag product-7
  evenkeel cache purge --site shop.example.com")]
    Purge {
        #[command(flatten)]
        purge: PurgeCache,
        #[command(flatten)]
        request: RequestArgs,
    },
}

const SITE_COLUMNS: [Column<(String, SiteCacheCounters)>; 5] = [
    ("SITE", |(site, _)| site.clone()),
    ("REQUESTS", |(_, counters)| counters.total().to_string()),
    ("HITS", |(_, counters)| format_number(counters.hit_percent(), "%")),
    ("SAVED", |(_, counters)| format_bytes(counters.saved_bytes)),
    ("MISSES", |(_, counters)| {
        let misses = counters.misses().into_iter().take(REASONS_SHOWN);
        join_values(misses.map(|(reason, count)| format!("{} {count}", reason.name())))
    }),
];

const PEER_COLUMNS: [Column<PeerCacheMemory>; 3] = [
    ("PEER", |memory| memory.peer.to_string()),
    ("MEMORY", |memory| format_bytes(memory.used_bytes)),
    ("LIMIT", |memory| format_bytes(memory.limit_bytes)),
];

/// Runs `evenkeel cache` and its subcommand.
pub(crate) async fn cache(args: &CacheArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        None => args.request.show(&GetCache {}, |cache| cache_text(cache, color)).await,
        Some(CacheCommand::Purge { purge, request }) => run_purge(purge, request).await,
    }
}

fn cache_text(cache: CacheResponse, color: bool) -> String {
    let sites = Vec::from_iter(cache.sites);
    let none = "No site has a cache. Add cache = true to a [[site]].";

    let mut text = format_list(&SITE_COLUMNS, &sites, none, color);
    if !cache.peers.is_empty() {
        text += "\n";
        text += &format_list(&PEER_COLUMNS, &cache.peers, "", color);
    }
    text + &missing_peers_text(&cache.missing_peers)
}

async fn run_purge(purge: &PurgeCache, request: &RequestArgs) -> Result<(), CliError> {
    let reply = request.api.call(purge).await?;
    let describe = |result: PurgeResponse| {
        format!(
            "Purged at {}\n{}",
            result.describe_peers(),
            format_warnings(&result.warnings)
        )
    };
    request.print_reply(&reply, describe)?;

    let unreached = reply.read()?.unreached;
    if unreached.is_empty() {
        return Ok(());
    }
    Err(CliError::new(
        format!(
            "Not reached, and may still serve the old responses: {}",
            join_values(&unreached)
        ),
        "A peer applies the purge when it is back, so you need not repeat it. `evenkeel peers` shows their state.",
    ))
}
