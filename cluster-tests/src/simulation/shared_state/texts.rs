//! Operators apply catalogs with their texts. A peer always has the text that was written with its catalog, and all
//! peers have the same text at one revision.

use std::collections::{BTreeMap, BTreeSet};

use evenkeel_cluster::catalog::{AppliedCatalog, CatalogSource, CatalogText, TEXT_NOT_STORED, TextHash};
use evenkeel_core::model::Revision;
use serde_json::json;
use tokio::sync::oneshot::error::TryRecvError;

use super::{Subject, World};
use crate::simulation::process::PendingResponse;

/// Each apply adds a route whose name is this prefix and the number of the apply.
const ROUTE_PREFIX: &str = "applied-";
/// A priority above those of the routes of other clients.
const FIRST_PRIORITY: usize = 30_000;

#[derive(Default)]
pub(super) struct AppliedTexts {
    count: usize,
    pending: Vec<(usize, PendingResponse)>,
    /// The applies whose texts were stored, according to their responses.
    confirmed: BTreeSet<usize>,
    /// The text that the first peer at each revision had.
    seen: BTreeMap<Revision, Option<TextHash>>,
}

fn text_of_apply(number: usize) -> String {
    format!(
        "[[route]]\n# Apply {number}\nname = '{ROUTE_PREFIX}{number}'\nwhen.host = 'a{number}.test'\n\
         then.answer.body = 'applied'\n"
    )
}

/// Returns the number of the latest apply in a catalog.
fn latest_apply(applied: &AppliedCatalog) -> Option<usize> {
    let routes = applied.catalog.routes().iter();
    routes
        .filter_map(|route| route.name.as_str().strip_prefix(ROUTE_PREFIX)?.parse().ok())
        .max()
}

impl AppliedTexts {
    fn begin_apply(&mut self, world: &mut World<'_>, peer: usize) {
        let Some(process) = world.peers.process(peer) else {
            return;
        };
        let state = process.parts.context.state.load();
        let CatalogSource::Committed { etag, .. } = &state.applied.source else {
            return;
        };

        self.count += 1;
        let number = self.count;
        let mut body = json!({ "desired": state.applied.desired(), "source_text": text_of_apply(number) });
        let routes = body["desired"]["route"].as_array_mut().expect("the catalog has routes");
        routes.push(json!({
            "name": format!("{ROUTE_PREFIX}{number}"),
            "priority": FIRST_PRIORITY + number,
            "when": { "host": format!("a{number}.test") },
            "then": { "answer": { "body": "applied" } },
        }));

        // Without the condition, the apply could remove the confirmed routes of other clients.
        let condition = format!("\"{etag}\"");
        let response = process.call_with_headers("PUT", "/api/v1/catalog", &[("if-match", condition.as_str())], &body);
        self.pending.push((number, response));
        world.note(&format_args!("p{peer:02}: apply text {number}"));
    }

    fn read_responses(&mut self, world: &mut World<'_>) -> Result<(), String> {
        for (number, mut response) in std::mem::take(&mut self.pending) {
            match response.try_recv() {
                Ok((status, body)) => {
                    world.note(&format_args!("text {number}: {status}"));
                    if !matches!(status, 200 | 412 | 503) {
                        return Err(format!("text {number} was refused: {body}"));
                    }
                    if status == 200 && !body["warnings"].to_string().contains(TEXT_NOT_STORED) {
                        self.confirmed.insert(number);
                    }
                }
                Err(TryRecvError::Empty) => self.pending.push((number, response)),
                Err(TryRecvError::Closed) => {}
            }
        }
        Ok(())
    }

    fn check_revision(&mut self, applied: &AppliedCatalog) -> Result<(), String> {
        let Some(revision) = applied.revision() else {
            return Ok(());
        };
        let Some(number) = latest_apply(applied) else {
            return Ok(());
        };

        let hash = applied.text().map(CatalogText::hash);
        if hash.is_none() && self.confirmed.contains(&number) {
            return Err(format!("revision {revision} lacks text {number}"));
        }

        let is_right = match self.seen.insert(revision, hash) {
            Some(seen_hash) => seen_hash == hash,
            None => applied
                .text()
                .is_none_or(|text| text.read() == Some(text_of_apply(number))),
        };
        if !is_right {
            return Err(format!(
                "revision {revision} has another text than that of apply {number}"
            ));
        }
        Ok(())
    }
}

impl Subject for AppliedTexts {
    fn name(&self) -> &'static str {
        "texts"
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        if world.is_due(4_000)
            && let Some(peer) = world.pick_peer()
        {
            self.begin_apply(world, peer);
        }
        self.read_responses(world)?;

        for (peer, process) in world.connected() {
            let state = process.parts.context.state.load();
            self.check_revision(&state.applied)
                .map_err(|why| format!("p{peer:02}: {why}"))?;
        }
        Ok(())
    }

    fn check(&self, _: &World<'_>) -> Result<(), String> {
        Ok(())
    }
}
