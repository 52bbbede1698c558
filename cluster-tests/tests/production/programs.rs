//! Programs with embedded peers: two serve a site, and a third calls them and the node at home.

use std::collections::VecDeque;
use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use cluster_tests::wait::pause_async;
use evenkeel::{Peer, PoolService, Registration, sys};
use tokio::runtime::Runtime;

use super::ledger::Ledger;
use super::page::{EVERYBODY, Page};
use super::servers::Server;
use super::sites::{API, PHOTOS};

/// The pool in which the services register.
pub(super) const POOL: &str = "api";
const SERVICES: usize = 2;
const CALL_INTERVAL: Duration = Duration::from_millis(500);

/// When this is dropped, the programs end without a word.
pub(super) struct Programs {
    services: VecDeque<(Peer, Registration, Server)>,
    /// The number of peers so far, of which each has another id.
    started: usize,
    office: IpAddr,
    seeds: Vec<SocketAddr>,
    key: String,
    ledger: Arc<Ledger>,
    caller: Option<Peer>,
    runtime: Runtime,
}

impl Programs {
    pub(super) fn start(office: IpAddr, seeds: Vec<SocketAddr>, key: String, ledger: &Arc<Ledger>) -> Self {
        let mut programs = Self {
            services: VecDeque::new(),
            started: 0,
            office,
            seeds,
            key,
            ledger: Arc::clone(ledger),
            caller: None,
            runtime: Runtime::new().expect("a runtime"),
        };
        for _ in 0..SERVICES {
            programs.start_service();
        }
        programs
    }

    fn start_peer(&mut self) -> Peer {
        self.started += 1;
        let builder = Peer::builder(format!("program-{}", self.started))
            .listen(SocketAddr::new(self.office, 0))
            .seeds(self.seeds.clone())
            .key(&self.key);
        self.runtime.block_on(builder.start()).expect("the peer starts")
    }

    fn start_service(&mut self) {
        let peer = self.start_peer();
        let server = Server::start_node(SocketAddr::new(self.office, 0), API, &self.ledger);
        let registration = self
            .runtime
            .block_on(async { peer.register(POOL, server.port()).await });
        self.services
            .push_back((peer, registration.expect("the service is valid"), server));
    }

    /// Starts a new service, and stops the oldest one as the manual says.
    pub(super) fn replace_service(&mut self) {
        self.start_service();
        let (peer, _registration, _server) = self.services.pop_front().expect("a service");
        if !self.runtime.block_on(peer.stop()) {
            self.ledger.lock().add_violation("a service was not drained".to_owned());
        }
    }

    pub(super) fn start_caller(&mut self) {
        let peer = self.start_peer();
        for (site, pool) in [(API, POOL), (PHOTOS, PHOTOS)] {
            let service = peer.pool(pool).http();
            let ledger = Arc::clone(&self.ledger);
            self.runtime.spawn(async move {
                loop {
                    pause_async(CALL_INTERVAL).await;
                    let began_at = sys::now();
                    let result = call(&service, site, &ledger).await.map_err(|error| error.to_string());
                    ledger.lock().add_visit((site, "a program"), began_at, result);
                }
            });
        }
        self.caller = Some(peer);
    }
}

async fn call(service: &PoolService, site: &str, ledger: &Ledger) -> Result<(), Box<dyn Error + Send + Sync>> {
    let page = Page {
        site,
        target: "/page/3",
        person: EVERYBODY,
    };
    let response = service.send(Request::get(page.target).body(Body::empty())?).await?;
    let body = to_bytes(Body::new(response.into_body()), usize::MAX).await?;

    if let Err(wrong) = page.version_of(&body) {
        ledger.lock().add_violation(format!("a call: {wrong}"));
    }
    Ok(())
}
