//! Clients that keep visiting a site at one address, and check each response.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use cluster_tests::form_browser::basic_authorization;
use cluster_tests::raw::{RawClient, Response, TlsClient};
use cluster_tests::wait::pause;
use evenkeel::sys;

use super::ledger::{Ledger, Visitor};
use super::page::{DOWNLOAD_PATH, EVERYBODY, PAGE_BYTES, PERSONAL_PATH, Page, person};
use super::servers::provider_url;
use super::sites::{BLOG, DASHBOARD, DOCS, PROVIDER_PORT, SHOP, STAFF, USERS, WIKI, password_of};

/// Time after which a client gives up.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a slow client leaves its download unread.
const SLOW_READ: Duration = Duration::from_millis(300);
/// Time for which a peer that restarts may have no API. It serves all other sites meanwhile.
const API_RESTART: Duration = Duration::from_secs(3);

/// The source of numbers for orders and sessions.
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

/// The page of [`DOCS`].
pub(super) const STATIC_PAGE: Page<'static> = Page {
    site: DOCS,
    target: "/page/3",
    person: EVERYBODY,
};

pub(super) struct Client {
    visitor: Visitor,
    address: SocketAddr,
    office: IpAddr,
    tls: TlsClient,
    connection: Option<RawClient>,
    rng: fastrand::Rng,
    ledger: Arc<Ledger>,
}

impl Client {
    /// Returns a client that trusts these roots in PEM.
    pub(super) fn new(visitor: Visitor, ip: IpAddr, office: IpAddr, roots: &str, ledger: &Arc<Ledger>) -> Self {
        let mut tls = TlsClient::trusting(roots, visitor.0);
        // A resumed session would hide a missing or expired certificate.
        Arc::make_mut(&mut tls.config).resumption = rustls::client::Resumption::disabled();
        Self {
            visitor,
            address: SocketAddr::new(ip, 443),
            office,
            tls,
            connection: None,
            rng: fastrand::Rng::with_seed(NEXT_NUMBER.fetch_add(1, Relaxed)),
            ledger: Arc::clone(ledger),
        }
    }

    /// Repeats the visit after pauses of so many milliseconds, for as long as that number exists.
    pub(super) fn keep_visiting(mut self, pause_ms: Weak<AtomicU64>) {
        thread::spawn(move || {
            while let Some(pause_ms) = pause_ms.upgrade().map(|pause_ms| pause_ms.load(Relaxed)) {
                let began_at = sys::now();
                let result = self.visit();
                self.ledger.lock().add_visit(self.visitor, began_at, result);
                pause(Duration::from_millis(self.rng.u64(pause_ms / 2..pause_ms * 3 / 2)));
            }
        });
    }

    /// Sends several requests on a new connection. Returns the reason if one of them was not served.
    pub(super) fn visit(&mut self) -> Result<(), String> {
        self.connection = None;
        match self.visitor.0 {
            DOCS => self.get_page(STATIC_PAGE, "").map(drop),
            STAFF => self.begin_single_sign_on(),
            WIKI => {
                let user = USERS[self.rng.usize(..USERS.len())];
                self.use_application(Some(user))?;
                // The user has just stored pages in the cache.
                self.expect_refusal("/page/0", 401)?;
                self.expect_refusal(PERSONAL_PATH, 401)
            }
            BLOG => {
                self.use_application(None)?;
                self.expect_refusal("/internal/1", 403)
            }
            DASHBOARD => {
                self.expect_refusal("/ui/", 401)?;
                self.call_api_without_token()
            }
            _ => self.use_application(None),
        }
    }

    fn call_api_without_token(&mut self) -> Result<(), String> {
        const TARGET: &str = "/api/v1/peers";
        if self.expect_refusal(TARGET, 401).is_ok() {
            return Ok(());
        }

        pause(API_RESTART);
        self.connection = None;
        self.expect_refusal(TARGET, 401)
    }

    fn use_application(&mut self, user: Option<&str>) -> Result<(), String> {
        let site = self.visitor.0;
        let number = NEXT_NUMBER.fetch_add(1, Relaxed);
        let login = match user {
            Some(user) => basic_authorization(user, &password_of(user)) + "\r\n",
            None => String::new(),
        };

        // Some targets are new each time, so that the cache has to evict pages.
        let mut target = format!("/page/{}", self.rng.usize(..PAGE_BYTES.len()));
        if self.rng.u8(..4) == 0 {
            target += &format!("?visit={number}");
        }
        self.get_public_page(&target, &login)?;

        // Half of the visitors have a session.
        let cookie = self.rng.bool().then(|| format!("session={number}"));
        let personal = Page {
            site,
            target: PERSONAL_PATH,
            person: &person(cookie.as_deref(), user),
        };
        let cookie_line = cookie.map(|cookie| format!("Cookie: {cookie}\r\n"));
        self.get_page(personal, &(cookie_line.unwrap_or_default() + &login))?;

        if site == SHOP && self.rng.u8(..10) == 0 {
            self.get_public_page(DOWNLOAD_PATH, "")?;
        }
        self.place_order(&format!("/order/{number}"), &login)
    }

    /// Returns the version of the page.
    pub(super) fn get_public_page(&mut self, target: &str, headers: &str) -> Result<u64, String> {
        let site = self.visitor.0;
        let page = Page {
            site,
            target,
            person: EVERYBODY,
        };

        let purged_version = self.ledger.lock().purged_version;
        let version = self.get_page(page, headers)?;
        if site == SHOP && version < purged_version {
            return Err(self.violate(&format!(
                "{target} has version {version} after a purge for {purged_version}"
            )));
        }
        Ok(version)
    }

    fn get_page(&mut self, page: Page<'_>, headers: &str) -> Result<u64, String> {
        let encoding = if self.rng.u8(..4) == 0 { "zstd" } else { "identity" };
        let headers = format!("{headers}Accept-Encoding: {encoding}\r\n");
        let mut response = self.send("GET", page.target, &headers, b"")?;

        if response.field("content-encoding") == Some(encoding) {
            let decoded = zstd::decode_all(&response.body[..]);
            response.body = decoded.map_err(|error| self.violate(&format!("{page:?} is damaged: {error}")))?;
            self.ledger.lock().compressed_responses += 1;
        }
        self.check_page(page, &response)
    }

    fn place_order(&mut self, target: &str, headers: &str) -> Result<(), String> {
        let order = Page {
            site: self.visitor.0,
            target,
            person: EVERYBODY,
        };
        let body = order.body(0);
        let response = self.send(
            "POST",
            target,
            &format!("{headers}Content-Length: {}\r\n", body.len()),
            &body,
        )?;
        self.check_page(order, &response)?;

        let has_arrived = self.ledger.lock().orders.contains(target);
        if !has_arrived {
            return Err(self.violate(&format!("POST {target} got 200 without a node")));
        }
        Ok(())
    }

    fn check_page(&self, page: Page<'_>, response: &Response) -> Result<u64, String> {
        if response.status != 200 {
            return Err(format!("status {}", response.status));
        }
        page.version_of(&response.body).map_err(|wrong| self.violate(&wrong))
    }

    /// Claims to be a user, without a password.
    fn expect_refusal(&mut self, target: &str, status: u16) -> Result<(), String> {
        self.expect_status(target, "Remote-User: ada\r\n", status)
    }

    pub(super) fn expect_login_refused(&mut self, user: &str, password: &str) -> Result<(), String> {
        self.expect_status(PERSONAL_PATH, &(basic_authorization(user, password) + "\r\n"), 401)
    }

    fn expect_status(&mut self, target: &str, headers: &str, status: u16) -> Result<(), String> {
        match self.send("GET", target, headers, b"")?.status {
            200..300 => Err(self.violate(&format!("{target} was served to a stranger"))),
            refusal if refusal == status => Ok(()),
            other => Err(format!("status {other} in place of {status}")),
        }
    }

    fn begin_single_sign_on(&mut self) -> Result<(), String> {
        let response = self.send("GET", "/", "Accept: text/html\r\n", b"")?;
        if response.status == 200 {
            return Err(self.violate("the start page was served to a stranger"));
        }
        if !response
            .field("location")
            .is_some_and(|url| url.starts_with(&provider_url()))
        {
            return Err(format!("status {}", response.status));
        }

        let provider = RawClient::try_connect(SocketAddr::new(self.office, PROVIDER_PORT));
        provider.map(drop).map_err(|error| format!("the provider: {error}"))
    }

    /// Sends a request once. Unlike a browser, it does not repeat one whose connection was closed without a warning.
    fn send(&mut self, method: &str, target: &str, headers: &str, body: &[u8]) -> Result<Response, String> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => RawClient::try_connect_tls(self.address, &self.tls).map_err(|error| format!("connect: {error}"))?,
        };

        let head = format!(
            "{method} {target} HTTP/1.1\r\nHost: {}\r\n{headers}\r\n",
            self.visitor.0
        );
        let sent = connection.send([head.as_bytes(), body].concat());
        // `send` allows more time after a password, but these clients do not.
        connection.set_timeout(RESPONSE_TIMEOUT);
        if target == DOWNLOAD_PATH {
            pause(SLOW_READ);
        }
        let response = connection.read_response(method);
        let response = response.map_err(|error| format!("{method}: {error:?}, sent: {sent:?}"))?;

        if response.head.keeps_alive() {
            self.connection = Some(connection);
        }
        let outcome = response
            .field("cache-status")
            .and_then(|status| status.split_once("detail="));
        let outcome = outcome.map_or("off", |(_, outcome)| outcome);
        *self.ledger.lock().responses.entry(outcome.to_owned()).or_default() += 1;
        Ok(response)
    }

    /// Records a violation, and returns it as the reason why the visit has failed.
    fn violate(&self, violation: &str) -> String {
        let violation = format!("{:?}: {violation}", self.visitor);
        self.ledger.lock().add_violation(violation.clone());
        violation
    }
}
