//! `evenkeel pools`: the pools with their state and load.

use super::{GetPool, ListPools, PoolResponse};
use crate::api::client::{CliError, Column, PoolArgs, format_list};

/// Runs `evenkeel pools`.
pub(crate) async fn pools(args: &PoolArgs, color: bool) -> Result<(), CliError> {
    let mut list = args.request.api.call(&ListPools {}).await?;
    if let Some(name) = &selected_pool(args).await {
        require_pool(&list.read()?.items, name)?;
        list.retain(|pool| pool.name.as_str() == name);
    }
    args.request.print_reply(&list, |list| pools_table(&list.items, color))
}

/// Returns the name of the pool that `--pool` selects, which may be a host of its site. An unknown name is unchanged.
pub(crate) async fn selected_pool(args: &PoolArgs) -> Option<String> {
    let text = args.pool.clone()?;
    let reply = args.request.api.call(&GetPool { pool: text.clone() }).await;

    Some(
        reply
            .and_then(|reply| reply.read())
            .map_or(text, |pool| pool.shown.name.to_string()),
    )
}

const COLUMNS: [Column<PoolResponse>; 11] = [
    ("POOL", |pool| pool.name.to_string()),
    ("STRATEGY", |pool| pool.strategy.to_string()),
    ("~CHECK", |pool| pool.check.to_string()),
    (">NODES", |pool| pool.nodes.total.to_string()),
    (">UP", |pool| pool.nodes.up.to_string()),
    (">DEGRADED", |pool| pool.nodes.degraded.to_string()),
    (">DOWN", |pool| pool.nodes.down.to_string()),
    ("~>UNKNOWN", |pool| pool.nodes.unknown.to_string()),
    (">IN FLIGHT", |pool| pool.in_flight.to_string()),
    ("~>WAITING", |pool| pool.waiting.to_string()),
    ("~>RETRIES", |pool| pool.retries_total.to_string()),
];

/// Formats pools as a table, or says that there are none.
pub(crate) fn pools_table(pools: &[PoolResponse], color: bool) -> String {
    format_list(&COLUMNS, pools, "No pools", color)
}

/// Returns an error unless a list has a pool with this name.
pub(crate) fn require_pool(pools: &[PoolResponse], name: &str) -> Result<(), CliError> {
    /// Maximum number of pool names in a hint.
    const NAMES_SHOWN_MAX: usize = 20;
    if pools.iter().any(|pool| pool.name.as_str() == name) {
        return Ok(());
    }

    let names: Vec<String> = pools.iter().map(|pool| pool.name.to_string()).collect();
    let hint = match names.len() {
        0 => "This peer has no pools.".to_owned(),
        1..=NAMES_SHOWN_MAX => format!("Pools of this peer: {}", names.join(", ")),
        many => {
            let first = names[..NAMES_SHOWN_MAX].join(", ");
            format!("`evenkeel pools` lists all {many} pools, starting with {first}")
        }
    };
    Err(CliError::new(
        format_args!("Pool {name:?} does not exist on this peer"),
        hint,
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;
    use serde_json::Value;

    #[test]
    fn the_error_about_an_unknown_pool_lists_the_existing_ones() {
        let pools: Vec<PoolResponse> =
            complete(&json!([{"name": "api", "in_flight": 1}, {"name": "web", "in_flight": 2}]));
        let Err(CliError::Failed { message, hint }) = require_pool(&pools, "nope") else {
            panic!("an unknown pool was accepted")
        };
        assert_eq!(
            (message.as_str(), hint.as_str()),
            (
                "Pool \"nope\" does not exist on this peer",
                "Pools of this peer: api, web"
            )
        );
        require_pool(&pools, "web").unwrap();

        let many: Vec<PoolResponse> = complete(&Value::Array(
            (0..30).map(|n| json!({"name": format!("p{n}")})).collect(),
        ));
        let Err(CliError::Failed { hint, .. }) = require_pool(&many, "nope") else {
            panic!("an unknown pool was accepted")
        };
        assert!(
            hint.starts_with("`evenkeel pools` lists all 30 pools, starting with p0, ") && !hint.contains("p20"),
            "{hint}"
        );
    }
}
