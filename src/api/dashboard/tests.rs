//! Requests of browsers to the whole router.

use axum::Router;
use axum::body::Body;
use axum::http::request::Builder;
use axum::http::{HeaderMap, Method, Request, StatusCode, header};
use http_body_util::BodyExt;
use tower::ServiceExt;

use crate::api::access::{Credential, PasswordHash, User, UserList, UserRole};
use crate::api::dashboard::PageError;
use crate::api::operation::ApiError;
use crate::api::server::router::router;
use crate::api::tests::{gate, handles};

const PAGES: [&str; 23] = [
    "/ui/",
    "/ui/sites",
    "/ui/routes",
    "/ui/listeners",
    "/ui/certificates",
    "/ui/nodes",
    "/ui/nodes?q=web&sort=score&order=reversed&page=2",
    "/ui/nodes/web-1",
    "/ui/nodes/web-2?range=month",
    "/ui/pools/web?range=day&until=1795262823004",
    "/ui/regions/eu-west",
    "/ui/peers",
    "/ui/failover",
    "/ui/speed",
    "/ui/events?kind=verdict_changed&node=web-1",
    "/ui/changes",
    "/ui/explain",
    "/ui/actions/move?node=web-1",
    "/ui/actions/blacklist?server=host-a",
    "/ui/actions/resolve?plan=i7",
    "/ui/actions/drain?node=web-1",
    "/ui/actions/shift?region=eu-west",
    "/ui/actions/weight?node=web-1",
];

/// A browser that keeps one cookie.
struct Browser {
    router: Router,
    cookie: Option<String>,
}

/// A page as a browser gets it.
struct Page {
    status: StatusCode,
    fields: HeaderMap,
    text: String,
}

impl Page {
    fn field(&self, name: header::HeaderName) -> &str {
        self.fields.get(name).map_or("", |value| value.to_str().unwrap())
    }

    /// Returns the value of the first hidden field with this name.
    fn hidden(&self, name: &str) -> &str {
        let begin = format!("name=\"{name}\" value=\"");
        self.text
            .split_once(&begin)
            .and_then(|(_, rest)| rest.split_once('"'))
            .map_or("", |(value, _)| value)
    }
}

impl Browser {
    fn new(users: UserList) -> Self {
        Self {
            router: router(handles(), gate(users)),
            cookie: None,
        }
    }

    async fn send(&mut self, request: Builder, body: &str) -> Page {
        let mut request = request.header(header::HOST, "localhost:8080");
        if let Some(cookie) = &self.cookie {
            request = request.header(header::COOKIE, cookie);
        }
        let response = self
            .router
            .clone()
            .oneshot(request.body(Body::from(body.to_owned())).unwrap())
            .await
            .unwrap();
        let (head, body) = response.into_parts();
        if let Some(cookie) = head.headers.get(header::SET_COOKIE) {
            self.cookie = cookie.to_str().unwrap().split(';').next().map(str::to_owned);
        }
        let text = String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap();
        Page {
            status: head.status,
            fields: head.headers,
            text,
        }
    }

    async fn get(&mut self, path: &str) -> Page {
        self.send(Request::get(path), "").await
    }

    async fn post(&mut self, path: &str, form: &str) -> Page {
        self.post_from(path, form, "http://localhost:8080").await
    }

    /// Sends a form from a page of this origin.
    async fn post_from(&mut self, path: &str, form: &str, origin: &str) -> Page {
        let request = Request::post(path).header(header::ORIGIN, origin);
        self.send(
            request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded"),
            form,
        )
        .await
    }
}

fn users() -> UserList {
    let user = |name: &str, role: UserRole| User {
        name: name.parse().unwrap(),
        role,
        registers: None,
        credential: Credential::Password(PasswordHash::of(&format!("password of {name}")).unwrap()),
        expires_at: None,
    };
    UserList::of(vec![user("ada", UserRole::Viewer), user("eve", UserRole::Operator)])
}

#[tokio::test]
async fn every_page_is_served_with_strict_headers_and_without_inline_code() {
    let mut browser = Browser::new(UserList::default());
    for path in PAGES {
        let page = browser.get(path).await;
        assert_eq!(page.status, StatusCode::OK, "{path}: {}", page.text);
        assert_eq!(page.field(header::CONTENT_TYPE), "text/html; charset=utf-8", "{path}");
        assert_eq!(page.field(header::CACHE_CONTROL), "no-store");
        let policy = page.field(header::CONTENT_SECURITY_POLICY);
        assert!(
            policy.contains("default-src 'none'") && policy.contains("frame-ancestors 'none'"),
            "{policy}"
        );
        assert!(!policy.contains("unsafe"), "{policy}");
        assert!(
            !page.text.contains("style=") && !page.text.contains("<style"),
            "{path}: the policy forbids it"
        );
        assert_eq!(
            page.text.matches("<script").count(),
            1,
            "{path}: only the script of the peer"
        );
        assert!(page.text.len() < 60_000, "{path}: {} bytes", page.text.len());
    }
}

#[tokio::test]
async fn the_overview_says_what_is_wrong_and_links_to_the_cause() {
    let page = Browser::new(UserList::default()).get("/ui/").await.text;
    for part in [
        "data-key=\"nodes_missing:web\"",
        "2 of 2 nodes of pool web are unavailable: web-2 (ok 200 in 1.5 ms), web-3 (unknown).",
        "href=\"/ui/pools/web\"",
        "!</span> Degraded",
    ] {
        assert!(page.contains(part), "{part} in {page}");
    }
    assert!(!page.contains("Healthy"));
}

#[tokio::test]
async fn failover_without_servers_shows_how_to_add_one() {
    let page = Browser::new(UserList::default()).get("/ui/failover").await.text;
    for part in ["There are no spare servers.", "[[server]]", "No node has been moved"] {
        assert!(page.contains(part), "{part} in {page}");
    }
}

#[tokio::test]
async fn a_pool_says_which_number_is_only_of_the_peer_that_responds() {
    let page = Browser::new(UserList::default()).get("/ui/pools/web").await.text;
    for name in ["Active requests", "Requests that wait at this peer"] {
        assert!(page.contains(&format!("<dt>{name}</dt>")), "{name} in {page}");
    }
}

#[tokio::test]
async fn a_page_after_the_end_of_the_list_leads_back_to_the_last_one() {
    let page = Browser::new(UserList::default())
        .get("/ui/nodes?sort=name&page=3")
        .await
        .text;
    assert!(
        page.contains("<a href=\"/ui/nodes?sort=name\" data-part>previous</a>"),
        "{page}"
    );
}

#[tokio::test]
async fn an_invalid_filter_is_named_and_matches_nothing() {
    let mut browser = Browser::new(UserList::default());
    for (path, text, without_filter) in [
        (
            "/ui/events?range=day&kind=nothing",
            "Unknown kind of events &quot;nothing&quot;.",
            "/ui/events?range=day",
        ),
        (
            "/ui/events?node=web%201",
            "Invalid node &quot;web 1&quot;: ' ' is not allowed in a name;",
            "/ui/events",
        ),
        (
            "/ui/events?pool=Web",
            "Invalid pool &quot;Web&quot;: 'W' is not allowed",
            "/ui/events",
        ),
        (
            "/ui/events?region=-&node=web-1",
            "Invalid region &quot;-&quot;: '-' is not",
            "/ui/events?node=web-1",
        ),
        (
            "/ui/nodes?state=broken&page=2",
            "Unknown state &quot;broken&quot;.",
            "/ui/nodes",
        ),
    ] {
        let page = browser.get(path).await.text;
        assert!(page.contains(text), "{path}: {page}");
        let link = format!("<a href=\"{without_filter}\" data-part>Remove this filter</a>");
        assert!(page.contains(&link), "{path}: {page}");
        for list in ["class=\"events\"", "data-pending", "aria-label=\"Nodes\""] {
            assert!(!page.contains(list), "{path}: {page}");
        }
    }
    for (filter, text) in [
        ("node=web-99", "There is no node web-99 now."),
        ("pool=shop", "There is no pool shop now."),
        ("region=mars", "There is no region mars now."),
    ] {
        let page = browser.get(&format!("/ui/events?{filter}")).await.text;
        assert!(page.contains(text), "{page}");
    }
    let page = browser
        .get("/ui/events?kind=verdict_changed&node=web-1&pool=web&region=eu-west")
        .await
        .text;
    assert!(!page.contains("Remove this filter"), "{page}");
}

#[tokio::test]
async fn text_of_users_is_never_markup() {
    const SENT: &str = "%22%3E%3Cscript%3Ealert(1)%3C/script%3E%3Cimg%20src=x%20onerror=alert(1)%3E";
    let mut browser = Browser::new(UserList::default());
    for path in [
        format!("/ui/nodes?q={SENT}&pool={SENT}&sort={SENT}"),
        format!("/ui/nodes/{SENT}").replace("/script", "%2Fscript"),
        format!("/ui/events?node={SENT}&until={SENT}"),
        format!("/ui/explain?url=http://a/{SENT}&from={SENT}&headers=X:{SENT}"),
        format!("/ui/actions/drain?node={SENT}"),
        format!("/ui/{SENT}"),
        format!("/ui/changes/{SENT}").replace("/script", "%2Fscript"),
    ] {
        let page = browser.get(&path).await;
        assert!(
            !page.text.contains("<img") && !page.text.contains("alert(1)</script>"),
            "{path}: {}",
            page.text
        );
    }
}

#[tokio::test]
async fn a_browser_is_led_to_the_dashboard_and_programs_get_the_same_response_as_before() {
    let mut browser = Browser::new(UserList::default());
    let led = browser
        .send(Request::get("/").header(header::ACCEPT, "text/html,*/*;q=0.8"), "")
        .await;
    assert_eq!(
        (led.status, led.field(header::LOCATION)),
        (StatusCode::SEE_OTHER, "/ui/")
    );
    let program = browser.get("/").await;
    assert_eq!(
        (program.status, program.field(header::CONTENT_TYPE)),
        (StatusCode::NOT_FOUND, "application/json")
    );
    let unknown = browser.get("/ui/nothing").await;
    assert_eq!(
        (unknown.status, unknown.text.contains("There is no page /ui/nothing")),
        (StatusCode::NOT_FOUND, true)
    );
    let too_large = browser.post("/ui/actions/drain", &"x".repeat(70_000)).await;
    assert_eq!(too_large.status, StatusCode::PAYLOAD_TOO_LARGE);
    assert!(
        too_large.text.starts_with("<!DOCTYPE html>"),
        "errors are pages too: {}",
        too_large.text
    );
}

#[tokio::test]
async fn users_log_in_and_see_only_what_their_role_allows() {
    let mut browser = Browser::new(users());
    let login = browser.get("/ui/nodes/web-1?range=day").await;
    let location = "/ui/login?next=%2Fui%2Fnodes%2Fweb-1%3Frange%3Dday";
    assert_eq!(
        (login.status, login.field(header::LOCATION)),
        (StatusCode::SEE_OTHER, location)
    );
    let form = browser.get(location).await;
    assert_eq!(
        (form.status, form.hidden("next")),
        (StatusCode::OK, "/ui/nodes/web-1?range=day")
    );

    let wrong = browser.post("/ui/login", "user=ada&password=wrong&next=/ui/").await;
    assert_eq!(wrong.status, StatusCode::UNAUTHORIZED);
    assert!(wrong.text.contains("Wrong user name or password") && browser.cookie.is_none());
    assert!(
        !wrong.fields.contains_key(header::WWW_AUTHENTICATE),
        "the browser would open a window"
    );

    let right = browser
        .post("/ui/login", "user=ada&password=password+of+ada&next=/ui/nodes/web-1")
        .await;
    assert_eq!(
        (right.status, right.field(header::LOCATION)),
        (StatusCode::SEE_OTHER, "/ui/nodes/web-1")
    );
    let cookie = right.field(header::SET_COOKIE);
    for part in [
        "evenkeel-session-ams-1=evk_",
        "; HttpOnly",
        "; SameSite=Strict",
        "; Max-Age=43200",
    ] {
        assert!(cookie.contains(part), "{part} in {cookie}");
    }
    let first_session = browser.cookie.clone();
    let node = browser.get("/ui/nodes/web-1").await;
    assert!(
        node.text.contains("ada (viewer)") && !node.text.contains("/ui/actions/"),
        "{}",
        node.text
    );
    assert_eq!(
        browser.get("/ui/actions/drain?node=web-1").await.status,
        StatusCode::FORBIDDEN
    );
    assert_eq!(
        browser.get("/api/v1/nodes").await.status,
        StatusCode::UNAUTHORIZED,
        "the API does not know the cookie"
    );

    browser.cookie = None;
    browser.post("/ui/login", "user=eve&password=password+of+eve").await;
    assert_ne!(browser.cookie, first_session);
    assert!(
        browser
            .get("/ui/nodes/web-1")
            .await
            .text
            .contains("href=\"/ui/actions/drain?node=web-1\"")
    );
}

#[tokio::test(start_paused = true)]
async fn wrong_passwords_are_limited_in_the_form_too() {
    let mut browser = Browser::new(users());
    let mut statuses = Vec::new();
    for guess in 0..6 {
        statuses.push(
            browser
                .post("/ui/login", &format!("user=ada&password={guess}"))
                .await
                .status
                .as_u16(),
        );
    }
    assert_eq!(statuses, [401, 401, 401, 401, 401, 429]);
    let right = browser.post("/ui/login", "user=ada&password=password+of+ada").await;
    assert_eq!(right.status, StatusCode::TOO_MANY_REQUESTS);
    assert!(
        right.text.contains("try again in ") && browser.cookie.is_none(),
        "{}",
        right.text
    );
}

#[tokio::test]
async fn a_change_needs_the_page_token_and_the_same_origin() {
    let mut browser = Browser::new(users());
    browser.post("/ui/login", "user=eve&password=password+of+eve").await;
    let form = browser.get("/ui/actions/undrain?node=web-1").await;
    let (token, id) = (form.hidden("page_token").to_owned(), form.hidden("id").to_owned());
    let fields = format!("page_token={token}&id={id}&node=web-1");
    for (body, origin) in [
        (fields.as_str(), "http://localhost:3000"),
        (&fields, "https://evil.example"),
        (&fields, "null"),
        (&format!("id={id}&node=web-1"), "http://localhost:8080"),
        (
            &format!("page_token=x{token}&id={id}&node=web-1"),
            "http://localhost:8080",
        ),
    ] {
        let refused = browser.post_from("/ui/actions/undrain", body, origin).await;
        assert_eq!(refused.status, StatusCode::FORBIDDEN, "{body} from {origin}");
        assert_eq!(
            browser.get(&format!("/ui/runs/{id}")).await.status,
            StatusCode::NOT_FOUND,
            "nothing was started"
        );
    }
    let from_frame = Request::post("/ui/actions/undrain")
        .header("sec-fetch-site", "cross-site")
        .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
    assert_eq!(browser.send(from_frame, &fields).await.status, StatusCode::FORBIDDEN);

    let started = browser.post("/ui/actions/undrain", &fields).await;
    let run = format!("/ui/runs/{id}");
    assert_eq!(
        (started.status, started.field(header::LOCATION)),
        (StatusCode::SEE_OTHER, run.as_str())
    );
    let result = browser.get(&run).await;
    assert!(
        result.text.contains("Undrain: node web-1") && result.text.contains("Started by eve"),
        "{}",
        result.text
    );

    let page = browser.get("/ui/").await;
    let token = format!("page_token={}", page.hidden("page_token"));
    let session = browser.cookie.clone();
    assert_eq!(
        browser.post("/ui/logout", &token).await.field(header::LOCATION),
        "/ui/login"
    );
    browser.cookie = session;
    assert_eq!(
        browser.get("/ui/").await.status,
        StatusCode::SEE_OTHER,
        "the session has ended"
    );
}

#[tokio::test]
async fn programs_can_use_pages_with_basic_authentication() {
    use base64::Engine;
    let credentials = base64::engine::general_purpose::STANDARD.encode("ada:password of ada");
    let request = || Request::get("/ui/").header(header::AUTHORIZATION, format!("Basic {credentials}"));
    let page = Browser::new(users()).send(request(), "").await;
    assert_eq!(page.status, StatusCode::OK);
    assert!(page.text.contains("ada (viewer)") && !page.text.contains("Log out"));
}

#[test]
fn a_timeout_has_a_hint_for_browsers() {
    for (method, hint) in [(Method::GET, "load the page again"), (Method::POST, "tab \"Changes\"")] {
        let error = PageError::from(ApiError::from_status(&method, StatusCode::SERVICE_UNAVAILABLE));
        assert!(error.hint.contains(hint), "{error:?}");
    }
}
