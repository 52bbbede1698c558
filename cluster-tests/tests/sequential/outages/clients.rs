//! Clients that keep asking every site at every peer, and follow redirects as a browser does.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use cluster_tests::certificates::Authority;
use cluster_tests::raw::{RawClient, Response, TlsClient, get_once};
use cluster_tests::wait::pause;
use evenkeel::sys;

use super::machines::{HTTP_PORT, HTTPS_PORT, SEEDS, address};

/// Pause between two visits of one site at one peer.
const VISIT_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a client gives up.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The sites and peers whose last visit has failed, each with the start of the first failed visit in a row.
pub(super) type Failures = BTreeMap<(&'static str, usize), Instant>;

/// One client for each site and peer. They stop when this is dropped.
pub(super) struct Visitors(Arc<Mutex<Failures>>);

impl Visitors {
    pub(super) fn start(sites: &[&'static str], authority: &Authority) -> Self {
        let visitors = Self(Arc::default());
        for site in sites {
            for peer in SEEDS {
                visitors.add(site, peer, authority.client(site));
            }
        }
        visitors
    }

    fn add(&self, site: &'static str, peer: usize, mut tls: TlsClient) {
        // A resumed session would hide a missing or expired certificate.
        Arc::make_mut(&mut tls.config).resumption = rustls::client::Resumption::disabled();
        self.0
            .lock()
            .expect("no client panics")
            .insert((site, peer), sys::now());

        let shared = Arc::downgrade(&self.0);
        thread::spawn(move || {
            loop {
                let began_at = sys::now();
                let is_served = visit(site, peer, &tls).is_some_and(|response| response.status == 200);

                match shared.upgrade() {
                    Some(failures) => {
                        let mut failures = failures.lock().expect("no client panics");
                        if is_served {
                            failures.remove(&(site, peer));
                        } else {
                            failures.entry((site, peer)).or_insert(began_at);
                        }
                    }
                    None => return,
                }
                pause(VISIT_INTERVAL);
            }
        });
    }

    pub(super) fn failures(&self) -> Failures {
        self.0.lock().expect("no client panics").clone()
    }
}

/// Loads the start page of a site. For a site with a login, the last response is the page of its provider.
pub(super) fn visit(site: &str, peer: usize, tls: &TlsClient) -> Option<Response> {
    let mut response = get(site, peer)?;
    if response
        .field("location")
        .is_some_and(|url| url.starts_with("https://"))
    {
        response = request_page(RawClient::try_connect_tls(address(peer, HTTPS_PORT), tls).ok()?, site)?;
    }

    let Some(login_url) = response.field("location") else {
        return Some(response);
    };
    let (provider, _) = login_url.strip_prefix("http://")?.split_once('/')?;
    get_once(provider.parse().ok()?, "/authorize")
}

/// Sends one request without TLS.
pub(super) fn get(site: &str, peer: usize) -> Option<Response> {
    request_page(RawClient::try_connect(address(peer, HTTP_PORT)).ok()?, site)
}

fn request_page(mut client: RawClient, site: &str) -> Option<Response> {
    client.set_timeout(RESPONSE_TIMEOUT);
    client
        .request(format!("GET / HTTP/1.1\r\nHost: {site}\r\nAccept: text/html\r\n\r\n"))
        .ok()
}
