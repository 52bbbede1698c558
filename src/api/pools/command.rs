//! `evenkeel pools`: the pools with their state and load.

use serde_json::Value;

use crate::api::client::PoolArgs;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_value};
use crate::api::client::table::{Column, format_list};
use crate::api::client::transport::{block_on, get_all_pages};

/// Runs `evenkeel pools`.
pub(crate) fn pools(args: &PoolArgs, color: bool) -> Result<(), CliError> {
    let mut list = block_on(get_all_pages(&args.request.api, "/api/v1/pools", ""))?;
    if let Some(pool) = &args.pool {
        retain_pool(&mut list["items"], pool)?;
    }
    print_result(&args.request, &list, || pools_table(as_rows(&list["items"]), color))
}

const COLUMNS: [Column<Value>; 11] = [
    ("POOL", |pool| format_value(&pool["name"])),
    ("STRATEGY", |pool| format_value(&pool["strategy"])),
    ("~CHECK", |pool| format_value(&pool["check"])),
    (">NODES", |pool| format_value(&pool["nodes"]["total"])),
    (">UP", |pool| format_value(&pool["nodes"]["up"])),
    (">DEGRADED", |pool| format_value(&pool["nodes"]["degraded"])),
    (">DOWN", |pool| format_value(&pool["nodes"]["down"])),
    ("~>UNKNOWN", |pool| format_value(&pool["nodes"]["unknown"])),
    (">IN FLIGHT", |pool| format_value(&pool["in_flight"])),
    ("~>WAITING", |pool| format_value(&pool["waiting"])),
    ("~>RETRIES", |pool| format_value(&pool["retries_total"])),
];

/// Formats pools as a table, or says that there are none.
pub(crate) fn pools_table(pools: &[Value], color: bool) -> String {
    format_list(&COLUMNS, pools, "No pools", color)
}

/// Removes all pools from a list except the one with this name.
pub(crate) fn retain_pool(pools: &mut Value, name: &str) -> Result<(), CliError> {
    /// Maximum number of pool names in a hint.
    const NAMES_SHOWN_MAX: usize = 20;
    if as_rows(pools).iter().all(|pool| pool["name"] != name) {
        let names: Vec<String> = as_rows(pools).iter().map(|pool| format_value(&pool["name"])).collect();
        let hint = match names.len() {
            0 => "This peer has no pools.".to_owned(),
            1..=NAMES_SHOWN_MAX => format!("Pools of this peer: {}", names.join(", ")),
            many => {
                let first = names[..NAMES_SHOWN_MAX].join(", ");
                format!("`evenkeel pools` lists all {many} pools, starting with {first}")
            }
        };
        return Err(CliError::new(format_args!("Pool {name:?} does not exist on this peer"), hint));
    }
    if let Some(pools) = pools.as_array_mut() {
        pools.retain(|pool| pool["name"] == name);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_error_about_an_unknown_pool_lists_the_existing_ones() {
        let mut pools = json!([{"name": "api", "in_flight": 1}, {"name": "web", "in_flight": 2}]);
        let Err(CliError::Failed { message, hint }) = retain_pool(&mut pools, "nope") else {
            panic!("an unknown pool was accepted")
        };
        assert_eq!(
            (message.as_str(), hint.as_str()),
            ("Pool \"nope\" does not exist on this peer", "Pools of this peer: api, web")
        );
        retain_pool(&mut pools, "web").unwrap();
        assert_eq!(pools, json!([{"name": "web", "in_flight": 2}]));

        let mut many = Value::Array((0..30).map(|n| json!({"name": format!("p{n}")})).collect());
        let Err(CliError::Failed { hint, .. }) = retain_pool(&mut many, "nope") else {
            panic!("an unknown pool was accepted")
        };
        assert!(
            hint.starts_with("`evenkeel pools` lists all 30 pools, starting with p0, ") && !hint.contains("p20"),
            "{hint}"
        );
    }
}
