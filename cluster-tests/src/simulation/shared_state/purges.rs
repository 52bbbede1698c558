//! Editors change pages and purge them at random peers, while clients fill the caches with slow fetches. A peer that
//! has confirmed a purge never has the old page again, and the others drop it once they hear of any such peer.

use std::time::Duration;

use evenkeel_proxy::SimulatedFetch;
use serde_json::{Value, json};
use tokio::sync::oneshot::error::TryRecvError;

use super::{Subject, World};
use crate::simulation::process::{PendingResponse, Process};
use crate::simulation::setup::peer_id;
use crate::simulation::{choose, random_time};

const HOST: &str = "shop.test";
const PAGES: usize = 4;
/// Shortest and longest time that a node needs for a page.
const FETCH_MS: (usize, usize) = (20, 3_000);

/// A fetch that has read a version of a page at the node.
struct RunningFetch {
    peer: usize,
    page: usize,
    version: u64,
    ends: Duration,
    /// It belongs to the cache of one process, so it changes nothing after a restart.
    fetch: SimulatedFetch,
}

/// The purge of the versions of a page before this one.
struct SentPurge {
    page: usize,
    version: u64,
    began: Duration,
    /// `None` once the response has come, or is lost.
    response: Option<PendingResponse>,
    confirmed_by: Vec<usize>,
    /// The peer that was asked.
    peer: usize,
}

#[derive(Default)]
pub(super) struct Purges {
    versions: [u64; PAGES],
    fetches: Vec<RunningFetch>,
    purges: Vec<SentPurge>,
}

fn target(page: usize) -> String {
    format!("/products/{page}/details")
}

fn stored_version(process: &Process, page: usize) -> Option<u64> {
    let body = process.enter(|parts| parts.cache.read_simulated(HOST, &target(page)))?;
    Some(u64::from_be_bytes(body.try_into().expect("the body is a version")))
}

impl SentPurge {
    fn check_at(&self, peer: usize, process: &Process) -> Result<(), String> {
        match stored_version(process, self.page) {
            Some(stored) if stored < self.version => Err(format!(
                "p{peer:02} has version {stored} of page {} after the purge for version {}",
                self.page, self.version
            )),
            _ => Ok(()),
        }
    }
}

impl Purges {
    fn begin_fetch(&mut self, world: &mut World<'_>, peer: usize) {
        let page = world.rng.below(PAGES);
        let ends = world.peers.elapsed() + random_time(&mut world.rng, FETCH_MS);
        let process = world.peers.process(peer);
        let begin = |process: &Process| process.enter(|parts| parts.cache.begin_simulated_fetch(HOST, &target(page)));

        if let Some(fetch) = process.and_then(begin) {
            self.fetches.push(RunningFetch {
                peer,
                page,
                version: self.versions[page],
                ends,
                fetch,
            });
        }
    }

    fn finish_fetches(&mut self, world: &World<'_>) {
        let now = world.peers.elapsed();
        for running in self.fetches.extract_if(.., |running| running.ends <= now) {
            if let Some(process) = world.peers.process(running.peer) {
                let tag = format!("product-{}", running.page);
                process.enter(|_| running.fetch.finish(&running.version.to_be_bytes(), &tag));
            }
        }
    }

    fn change_and_purge(&mut self, world: &mut World<'_>, peer: usize) {
        let page = world.rng.below(PAGES);
        let bodies = [
            json!({ "urls": [format!("https://{HOST}{}", target(page))] }),
            json!({ "urls": [format!("https://{HOST}/products/{page}/*")] }),
            json!({ "tags": [format!("product-{page}")] }),
        ];
        let body = choose(&mut world.rng, &bodies.each_ref()).expect("there are bodies");
        let Some(process) = world.peers.process(peer) else {
            return;
        };

        self.versions[page] += 1;
        self.purges.push(SentPurge {
            page,
            version: self.versions[page],
            began: world.peers.elapsed(),
            response: Some(process.call("POST", "/api/v1/cache/purge", body)),
            confirmed_by: Vec::new(),
            peer,
        });
        world.note(&format_args!("p{peer:02}: purge {body}"));
    }

    fn read_responses(&mut self, world: &mut World<'_>) -> Result<(), String> {
        for purge in &mut self.purges {
            let Some(mut response) = purge.response.take() else {
                continue;
            };
            let (status, body) = match response.try_recv() {
                Ok(response) => response,
                Err(TryRecvError::Empty) => {
                    purge.response = Some(response);
                    continue;
                }
                Err(TryRecvError::Closed) => continue,
            };

            world.note(&format_args!("purge of page {}: {status} {body}", purge.page));
            let lists = |key: &str, peer: usize| {
                let id = Value::from(peer_id(peer).as_str());
                body[key].as_array().is_some_and(|peers| peers.contains(&id))
            };
            purge.confirmed_by = match status {
                // A complete success is a promise for all peers, also for those that it does not name.
                200 => (0..world.peers.count()).collect(),
                202 => (0..world.peers.count()).filter(|peer| lists("purged", *peer)).collect(),
                408 | 503.. => Vec::new(),
                _ => return Err(format!("a purge was refused: {body}")),
            };
        }
        Ok(())
    }
}

impl Subject for Purges {
    fn name(&self) -> &'static str {
        "purges"
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        if world.is_due(100)
            && let Some(peer) = world.pick_peer()
        {
            self.begin_fetch(world, peer);
        }
        if world.is_due(2_000)
            && let Some(peer) = world.pick_peer()
        {
            self.change_and_purge(world, peer);
        }
        self.finish_fetches(world);
        self.read_responses(world)?;

        for purge in &self.purges {
            for &peer in &purge.confirmed_by {
                if let Some(process) = world.peers.process(peer) {
                    purge.check_at(peer, process)?;
                }
            }
        }
        Ok(())
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        if !self.fetches.is_empty() || self.purges.iter().any(|purge| purge.response.is_some()) {
            return Err("a request has no response".to_owned());
        }

        for purge in self.purges.iter().filter(|purge| !purge.confirmed_by.is_empty()) {
            // A purge is lost if all peers that had it have lost their disks, or could not write to them.
            let has_it = |peer: usize| peer == purge.peer && !world.peers.has_started_since(peer, purge.began);
            if world.connected().any(|(peer, _)| has_it(peer)) {
                for (peer, process) in world.serving() {
                    purge.check_at(peer, process)?;
                }
            }
        }
        Ok(())
    }

    fn begin_round(&mut self, _world: &mut World<'_>) {
        self.purges.clear();
    }
}
