//! Editors change pages and purge them at random peers, while readers fill the caches with slow fetches. A peer that
//! has confirmed a purge never serves the old page again, and the others drop it once they hear of any such peer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use evenkeel::sys::Rng;
use http::{Request, Response, StatusCode};
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::{Phase, Subject, World};
use crate::simulation::bodies::{MessageBody, whole_body};
use crate::simulation::clients::{ClientOutcome, ConnectionUse};
use crate::simulation::node_server::{Application, NodeCapacity, Performed};
use crate::simulation::process::PendingResponse;
use crate::simulation::setup::{HTTP_PORT, listener_address, peer_id};
use crate::simulation::{choose, lock, random_time};

pub(super) const HOST: &str = "cached.test";
const PAGES: usize = 4;
/// Shortest and longest time that a node needs for a page.
const FETCH_MS: (usize, usize) = (20, 3_000);
/// Time within which a peer without a fault serves a page that it has stored.
const HIT_WITHIN: Duration = Duration::from_millis(200);

/// The application of the nodes. The body of a page is its version.
#[derive(Debug)]
struct ProductPages {
    versions: Mutex<[u64; PAGES]>,
    rng: Mutex<Rng>,
}

impl Application for ProductPages {
    fn perform(&self, _: usize, _: SocketAddr, request: &Request<Bytes>) -> Performed {
        let page = (0..PAGES)
            .find(|page| target(*page) == request.uri().path())
            .expect("the page exists");
        let version = lock(&self.versions)[page];
        let response = Response::builder()
            .header("cache-control", "max-age=86400")
            .header("cache-tag", format!("product-{page}"))
            .body(whole_body(version.to_string().into()));
        Performed {
            response: response.expect("the response is valid"),
            time: Some(random_time(&mut lock(&self.rng), FETCH_MS)),
        }
    }
}

/// A request for a page that has no response yet.
struct PageRead {
    peer: usize,
    page: usize,
    began: Duration,
    /// The version that the peer had confirmed by then.
    confirmed: u64,
    outcome: oneshot::Receiver<ClientOutcome>,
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

pub(super) struct Purges {
    pages: Arc<ProductPages>,
    reads: Vec<PageRead>,
    purges: Vec<SentPurge>,
    /// For each peer and page, the version that the peer may have stored. It has no entry if it has stored none.
    stored: BTreeMap<(usize, usize), u64>,
    served_pages: usize,
}

fn target(page: usize) -> String {
    format!("/products/{page}/details")
}

fn page_request(page: usize) -> Request<MessageBody> {
    let request = Request::get(format!("http://{HOST}{}", target(page)));
    request.body(whole_body(Bytes::new())).expect("the request is valid")
}

impl Purges {
    pub(super) fn new(world: &mut World<'_>) -> Self {
        let pages = Arc::new(ProductPages {
            versions: Mutex::default(),
            rng: Mutex::new(Rng::from_seed(world.rng.bits())),
        });
        world
            .peers
            .nodes()
            .deploy(Arc::<ProductPages>::clone(&pages), |_| NodeCapacity::default());
        Self {
            pages,
            reads: Vec::new(),
            purges: Vec::new(),
            stored: BTreeMap::new(),
            served_pages: 0,
        }
    }

    fn begin_read(&mut self, world: &World<'_>, peer: usize, page: usize) {
        let confirmed = self
            .purges
            .iter()
            .filter(|purge| purge.page == page && purge.confirmed_by.contains(&peer));
        let to = listener_address(peer, HTTP_PORT);
        self.reads.push(PageRead {
            peer,
            page,
            began: world.peers.elapsed(),
            confirmed: confirmed.map(|purge| purge.version).max().unwrap_or(0),
            outcome: world.peers.clients.send(to, ConnectionUse::Once, page_request(page)),
        });
    }

    fn finish_reads(&mut self, world: &World<'_>) -> Result<(), String> {
        for mut read in std::mem::take(&mut self.reads) {
            let Ok(outcome) = read.outcome.try_recv() else {
                self.reads.push(read);
                continue;
            };
            let PageRead {
                peer, page, confirmed, ..
            } = read;
            let response = outcome
                .response
                .ok()
                .filter(|response| response.status() == StatusCode::OK);
            let Some(response) = response else {
                // During the faults, the request may not have reached the cache.
                if world.phase != Phase::Faults && outcome.took < HIT_WITHIN {
                    self.stored.remove(&(peer, page));
                }
                continue;
            };

            let version: u64 = String::from_utf8_lossy(response.body())
                .parse()
                .expect("the body is a version");
            if version < confirmed {
                return Err(format!(
                    "p{peer:02} serves version {version} of page {page} after the purge for version {confirmed}"
                ));
            }
            self.stored.insert((peer, page), version);
            self.served_pages += 1;
        }
        Ok(())
    }

    /// Asks again for the pages of which a peer has served an old version, until it shows that it has dropped them.
    fn read_old_pages(&mut self, world: &World<'_>) {
        let versions = *lock(&self.pages.versions);
        for ((peer, page), version) in self.stored.clone() {
            if version == versions[page] || world.peers.responsive(peer).is_none() {
                continue;
            }

            let last_read = self.reads.iter().rfind(|read| (read.peer, read.page) == (peer, page));
            match last_read.map(|read| world.peers.elapsed() - read.began) {
                None => self.begin_read(world, peer, page),
                // The peer waits for a node.
                Some(waited) if waited > HIT_WITHIN => _ = self.stored.remove(&(peer, page)),
                Some(_) => {}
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

        let mut versions = lock(&self.pages.versions);
        versions[page] += 1;
        self.purges.push(SentPurge {
            page,
            version: versions[page],
            began: world.peers.elapsed(),
            response: Some(process.call("POST", "/api/v1/cache/purge", body)),
            confirmed_by: Vec::new(),
            peer,
        });
        world.note(&format_args!("p{peer:02}: purge {body}"));
    }

    fn read_responses(&mut self, world: &mut World<'_>) -> Result<(), String> {
        let mut due_reads = Vec::new();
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
            due_reads.extend(purge.confirmed_by.iter().map(|peer| (*peer, purge.page)));
        }

        for (peer, page) in due_reads {
            if !world.is_witness(peer) {
                self.begin_read(world, peer, page);
            }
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
            let page = world.rng.below(PAGES);
            self.begin_read(world, peer, page);
        }
        if world.is_due(2_000)
            && let Some(peer) = world.pick_peer()
        {
            self.change_and_purge(world, peer);
        }
        self.read_responses(world)?;
        self.finish_reads(world)?;
        if world.phase != Phase::Faults {
            self.read_old_pages(world);
        }
        Ok(())
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        if self.purges.iter().any(|purge| purge.response.is_some()) {
            return Err("a purge has no response".to_owned());
        }
        if !self.purges.is_empty() && self.served_pages == 0 {
            return Err("no page was served, so the purges prove nothing".to_owned());
        }

        for purge in self.purges.iter().filter(|purge| !purge.confirmed_by.is_empty()) {
            // A purge is lost if all peers that had it have lost their disks, or could not write to them.
            let has_it = |peer: usize| peer == purge.peer && !world.peers.has_started_since(peer, purge.began);
            if world.connected().any(|(peer, _)| has_it(peer)) {
                for (peer, _) in world.serving() {
                    if self
                        .stored
                        .get(&(peer, purge.page))
                        .is_some_and(|stored| *stored < purge.version)
                    {
                        return Err(format!(
                            "p{peer:02} has page {} from before version {}",
                            purge.page, purge.version
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    fn begin_round(&mut self, _world: &mut World<'_>) {
        self.purges.clear();
    }
}
