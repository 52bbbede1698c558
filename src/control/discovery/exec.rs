//! The source that runs a command, which prints nodes or servers as a JSON array. An output that breaks off is no JSON.

use std::time::Duration;

use evenkeel_core::model::{CommandName, NodeId, PoolName, RegionName};
use evenkeel_core::settings::{Bool, SectionReader, SettingType, duration, section};
use evenkeel_core::sys;
use evenkeel_core::sys::command::Commands;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::handle::DiscoveryHandle;
use super::instance::{ListedInstance, Listing, Place, Source, read_parts, to_name};

/// The keys that a node in the output may have.
const NODE_KEYS: [&str; 4] = ["id", "address", "weight", "region"];

section! {
    /// The keys of a source that runs a command.
    #[derive(Clone, Debug, PartialEq)]
    pub struct ExecSource {
        /// The `[[command]]` that prints the list as a JSON array. If it fails, the last list stays. Of the lists of
        /// several peers with a command of this name, the newest counts, in each private region apart.
        command: CommandName = CommandName::SETTING.required("instances").refers_to(&["command"]),
        /// The pool that gets the nodes: `[{"address": "10.0.0.1:8000"}]`, optionally with `id`, `weight` and `region`.
        pool: Option<PoolName> = PoolName::SETTING.optional("none").refers_to(&["pool"]),
        /// The command prints servers instead of nodes, with the keys of `[[server]]`.
        servers: bool = Bool.default(false),
        /// Time from the end of one run of the command to the next.
        interval: Duration = duration("1s", "24h").default("30s"),
    }
}

impl ExecSource {
    pub(super) fn check(&self, s: &mut SectionReader<'_>) {
        if self.pool.is_some() == self.servers {
            s.error(
                "pool",
                "a command prints either nodes or servers",
                "write either `pool`, or servers = true",
            );
        }
    }

    pub(super) async fn run(self, source: Source, handle: DiscoveryHandle, commands: Commands) {
        loop {
            let output = self.run_command(&commands).await;
            let listing = output.and_then(|output| self.read_output(&source, handle.private_region(), &output));
            let listing = match listing {
                // An API that has lost its login may well respond with an empty list.
                Ok(listing) if listing.size() == 0 && has_working_entries(&listing, &handle) => Err(
                    "it has printed an empty list, although its last one has entries that may still work".to_owned(),
                ),
                result => result,
            };

            handle.publish(&source, listing);
            sleep(self.interval).await;
        }
    }

    async fn run_command(&self, commands: &Commands) -> Result<Vec<u8>, String> {
        let program = commands
            .get(self.command.as_str())
            .ok_or("the settings no longer have this [[command]]")?;
        let result = program.run_with(Vec::new(), &[]).await?;
        if result.status.success() {
            return Ok(result.stdout);
        }
        Err(format!("{}; {}", result.status, result.last_stderr_line())
            .trim_end_matches("; ")
            .to_owned())
    }

    fn read_output(&self, source: &Source, region: Option<&RegionName>, output: &[u8]) -> Result<Listing, String> {
        let without_bom = output.strip_prefix(b"\xef\xbb\xbf").unwrap_or(output);
        let entries: Vec<Value> = serde_json::from_slice(without_bom)
            .map_err(|error| format!("its output is not a complete JSON array ({error})"))?;

        let listing = Listing::new(source.clone(), Vec::new(), sys::wall_now_ms());
        let listing = Listing {
            private_region: region.cloned(),
            ..listing
        };

        let Some(pool) = &self.pool else {
            // Without a pool, the entries are servers. They are parsed here only to reject invalid ones.
            read_parts(json!({ "server": entries }))?;
            return Ok(Listing {
                servers: entries,
                ..listing
            });
        };

        let nodes: Result<Vec<Value>, String> = entries
            .into_iter()
            .map(|entry| complete_node(pool, region, entry))
            .collect();
        let catalog = read_parts(json!({ "pool": [{ "name": pool, "node": nodes? }] }))?;
        let instances = catalog.nodes().map(|(_, node)| {
            let place = Place::new(pool.clone(), Some(node.address.clone()), node.region.clone());
            ListedInstance {
                id: node.id.clone(),
                place: Ok(Place {
                    weight: node.weight.get(),
                    ..place
                }),
            }
        });
        let mut instances: Vec<ListedInstance> = instances.collect();
        instances.sort_unstable_by(|a, b| a.id.cmp(&b.id));
        Ok(Listing { instances, ..listing })
    }
}

/// Turns an entry of the output, an object or only an address, into a node of the catalog, with a default id.
/// `private_region` is the region of this peer if that is private; it is then the default region of the node.
fn complete_node(pool: &PoolName, private_region: Option<&RegionName>, entry: Value) -> Result<Value, String> {
    let mut entry = if entry.is_string() {
        json!({ "address": entry })
    } else {
        entry
    };

    let (Some(object), Some(address)) = (entry.as_object(), entry["address"].as_str()) else {
        return Err("an entry of its output has no address".to_owned());
    };
    if object.keys().any(|key| !NODE_KEYS.contains(&key.as_str())) {
        return Err(format!(
            "an entry of its output has other keys than {}",
            NODE_KEYS.join(", ")
        ));
    }

    // Only a peer in a private region puts the node's region into the id, and fills it in. At any other peer, this is
    // `None`, and the entry keeps the region that it has.
    let region_in_id = private_region.map(|default| entry["region"].as_str().unwrap_or(default.as_str()).to_owned());
    if entry["id"].is_null() {
        let default_id = match &region_in_id {
            Some(region) => format!("{pool}-{region}-{address}"),
            None => format!("{pool}-{address}"),
        };
        entry["id"] = json!(to_name::<NodeId>(&default_id)?);
    }
    if let Some(region) = region_in_id {
        entry["region"] = json!(region);
    }
    Ok(entry)
}

/// Returns true if the listing that a new one replaces has servers, or nodes that are not down.
fn has_working_entries(new: &Listing, handle: &DiscoveryHandle) -> bool {
    let table = handle.lock_table();
    table
        .leases(sys::now())
        .iter()
        .map(|lease| lease.listing)
        .filter(|listing| listing.rivalry() == new.rivalry())
        .any(|listing| {
            !listing.servers.is_empty()
                || listing
                    .instances
                    .iter()
                    .any(|instance| handle.passes_checks(&instance.id))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_output_is_read_completely_or_not_at_all() {
        let (command, pool) = ("list".parse::<CommandName>().unwrap(), "web".parse().ok());
        let source = ExecSource {
            command: command.clone(),
            pool,
            servers: false,
            interval: Duration::ZERO,
        };
        for (output, expected) in [
            (
                r#"["10.0.0.2:80", {"id": "a", "address": "10.0.0.1:80", "weight": 2}]"#,
                Ok("a web-10.0.0.2-80"),
            ),
            ("\u{feff}[\"[fd00::1]:80\"]\r\n", Ok("web--fd00--1--80")),
            ("[]", Ok("")),
            ("", Err("not a complete JSON array")),
            (r#"["10.0.0.1:80", "10.0."#, Err("not a complete JSON array")),
            (r#"[{"id": "a"}]"#, Err("has no address")),
            (r#"[{"address": "10.0.0.1:80", "server": "a"}]"#, Err("other keys")),
            (r#"["10.0.0.1"]"#, Err("address")),
            (r#"[{"address": "10.0.0.1:80", "weight": 0}]"#, Err("weight")),
        ] {
            let listing = source.read_output(&Source::Exec(command.clone()), None, output.as_bytes());
            let ids = listing.map(|of| {
                of.instances
                    .iter()
                    .map(|one| one.id.as_str())
                    .collect::<Vec<_>>()
                    .join(" ")
            });
            match (ids, expected) {
                (Ok(ids), Ok(expected)) => assert_eq!(ids, expected),
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{output}: {error}"),
                (other, _) => panic!("{output}: {other:?}"),
            }
        }
    }
}
