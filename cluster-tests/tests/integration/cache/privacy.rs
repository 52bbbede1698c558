//! Nobody gets a page that was made for another person.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, thread};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::certificates::Authority;
use cluster_tests::environment::is_soak;
use cluster_tests::peer::Peer;
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::wait::{pause, wait_until};
use fastrand::Rng;

use super::origin::{Call, Origin};
use super::{HOST, ONE_MINUTE, get, header_lines, outcome, output_of, settings, start_peer, summary};

const PASSWORD: &str = "correct horse battery";

#[test]
fn a_personal_request_shares_only_what_the_node_marks_as_shared() {
    let origin = Origin::start(|call| {
        let marks = if call.head.target() == "/public" {
            "public, "
        } else {
            ""
        };
        call.respond(
            200,
            &format!("Cache-Control: {marks}max-age=60"),
            call.number.to_string(),
        )
    });
    let peer = start_peer(&origin, "cache = { default = '1m', remove_cookies = ['_ga*'] }");

    for (target, headers, expected) in [
        ("/", "Authorization: Bearer ada", "personal: 1"),
        ("/", "Cookie: session=ada", "personal: 2"),
        ("/", "", "miss: 3"),
        ("/", "Cookie: _ga=1; _gat=2", "hit: 3"),
        ("/public", "Cookie: session=ada", "miss: 4"),
        ("/public", "Authorization: Bearer bob", "hit: 4"),
        ("/", "Cookie: _ga=1; session=ada", "personal: 5"),
    ] {
        assert_eq!(summary(&get(&peer, target, headers)), expected, "{target} {headers}");
    }
    assert_eq!(origin.last_request().field("cookie"), Some("session=ada"));
}

#[test]
fn credentials_that_a_route_passes_on_are_personal_too() {
    let origin = Origin::numbering("");
    let peer = start_peer(
        &origin,
        "cache.default = '1m'\nrequest_headers.set.Authorization = '{header:x-token}'",
    );

    assert_eq!(summary(&get(&peer, "/", "X-Token: ada")), "personal: 1");
    assert_eq!(summary(&get(&peer, "/", "X-Token: ada")), "personal: 2");
}

#[test]
fn a_client_with_a_certificate_is_a_person() {
    let origin = Origin::numbering(ONE_MINUTE);
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let listener = format!(
        "cache = true
        [[listener]]
        name = 'tls'
        listen = '127.0.0.1:0'
        tls.certificates.certificate_file = {:?}
        tls.client_certificates = {{ ca_file = {:?}, required = false }}",
        authority.issue_in_one(folder.path(), &[HOST]),
        authority.write(folder.path()),
    );
    let peer = start_peer(&origin, &listener);

    let known = authority.client_with_certificate(HOST);
    let unknown = authority.client(HOST);
    let summaries = [&known, &unknown, &known, &unknown].map(|tls| {
        let mut client = RawClient::connect_tls(peer.listener("tls"), tls);
        summary(&client.request("GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n").unwrap())
    });
    assert_eq!(summaries, ["personal: 1", "miss: 2", "personal: 3", "hit: 2"]);
}

#[test]
fn a_login_a_limit_and_a_maintenance_come_before_a_hit() {
    let origin = Origin::numbering("Cache-Control: public, max-age=60");
    let peer = start_peer(
        &origin,
        "cache = true
        path = [{ path = '/limited', rate_limit = { rate = '1/h', burst = 2 } }]

        [[route]]
        name = 'team'
        when.path = '/team'
        then.login.users = 'ada'",
    );
    assert!(peer.users(&["set", "ada"], PASSWORD).status.success());

    let credentials = STANDARD.encode(format!("ada:{PASSWORD}"));
    let as_ada = format!("X-Forwarded-Proto: https | Authorization: Basic {credentials}");
    wait_until("the stored page", || {
        let mut client = super::begin(&peer, "GET /team", &as_ada);
        outcome(&client.read_response("GET").unwrap()) == "hit"
    });
    assert_eq!(get(&peer, "/team", "X-Forwarded-Proto: https").status, 401);

    assert_eq!([(); 3].map(|()| get(&peer, "/limited", "").status), [200, 200, 429]);

    get(&peer, "/", "");
    output_of(&peer, "maintenance shop.test --for 10m");
    wait_until("the maintenance", || get(&peer, "/", "").status == 503);
}

#[test]
fn a_changed_route_serves_nothing_that_the_old_one_has_stored() {
    let origin = Origin::numbering(ONE_MINUTE);
    let peer = start_peer(&origin, "cache = true");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("catalog.toml");

    let apply = |lines: &str| {
        let node = origin.address();
        let catalog = format!("[[site]]\nhost = '{HOST}'\nnodes = ['{node}']\ncache = true\n{lines}");
        fs::write(&file, catalog).unwrap();
        output_of(&peer, &format!("apply --yes {}", file.display()));
    };

    assert_eq!(summary(&get(&peer, "/", "")), "miss: 1");
    apply(&format!(
        "[[site]]\nhost = 'blog.test'\nnodes = ['{}']",
        origin.address()
    ));
    assert_eq!(summary(&get(&peer, "/", "")), "hit: 1");

    apply("rewrite = { prefix = '/', to = '/new/' }");
    assert_eq!(summary(&get(&peer, "/", "")), "miss: 2");
}

/// The directives that the signing node chooses by the path, each with the requests that may share such a response.
const KINDS: [(&str, Audience); 12] = [
    ("", Audience::Anonymous),
    (ONE_MINUTE, Audience::Anonymous),
    (
        "Cache-Control: max-age=0, stale-while-revalidate=60",
        Audience::Anonymous,
    ),
    ("Cache-Control: public", Audience::Anonymous),
    ("Cache-Control: public, max-age=60", Audience::All),
    ("Cache-Control: s-maxage=60", Audience::All),
    ("CDN-Cache-Control: public, max-age=60", Audience::All),
    (
        "Cache-Control: private, max-age=60 | CDN-Cache-Control: max-age=60",
        Audience::Nobody,
    ),
    ("Cache-Control: public, no-store", Audience::Nobody),
    (
        "Cache-Control: no-store | CDN-Cache-Control: s-maxage=60",
        Audience::Nobody,
    ),
    ("Cache-Control: public, max-age=60 | Set-Cookie: a=1", Audience::Nobody),
    ("Cache-Control: public, max-age=60 | Vary: *", Audience::Nobody),
];
const VARYING: [&str; 4] = ["x-none", "accept-language", "cookie", "x-forwarded-for"];
/// The parts of a signature on which the key always depends.
const KEY_PARTS: [&str; 6] = [
    "node",
    "target",
    "host",
    "x-forwarded-host",
    "x-forwarded-proto",
    "x-plan",
];

/// Routes that choose the node, the path and a header by headers of the request, and one that has a `check`.
const ROUTES: &str = "
    [[pool]]
    name = 'beta'
    nodes = ['BETA']

    [[pool]]
    name = 'auth'
    nodes = ['AUTH']

    [[route]]
    name = 'a-plan'
    then.request_headers.set = { X-Plan = '{header:x-wanted-plan}', X-Request-Id = '{request_id}' }

    [[route]]
    name = 'b-check'
    when.header = { name = 'x-key', value = 'ada' }
    then.check = { pool = 'auth', path = '/verify' }

    [[route]]
    name = 'c-mobile'
    when.header = { name = 'x-device', value = 'phone' }
    then.rewrite = { prefix = '/', to = '/mobile/' }

    [[route]]
    name = 'd-beta'
    when.header = { name = 'x-beta', value = 'yes' }
    then.pool = 'beta'
    ";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Audience {
    Nobody,
    Anonymous,
    All,
}

/// A request as its node has received it: its headers, its `target` and the name of the `node`.
type Signature = BTreeMap<String, String>;

/// Returns the numbers of the kind and of the varying header, with which each target ends.
fn choices(target: &str) -> (usize, usize) {
    let mut numbers = target.rsplit('/').map(|number| number.parse().ok());
    numbers
        .next()
        .flatten()
        .zip(numbers.next().flatten())
        .expect("two numbers")
}

fn respond_with_signature(node: &str, call: &mut Call<'_>) -> std::io::Result<()> {
    let mut signature = Signature::new();
    for (name, value) in &call.head.fields {
        signature.insert(name.to_ascii_lowercase(), value.clone());
    }
    signature.insert("node".to_owned(), node.to_owned());
    signature.insert("target".to_owned(), call.head.target().to_owned());

    pause(Duration::from_micros(signature["x-delay"].parse().expect("a number")));
    if signature.contains_key("x-fail") {
        return call.respond(500, "", "");
    }

    let (kind, varying) = choices(call.head.target());
    let headers = format!("{} | Vary: {}", KINDS[kind].0, VARYING[varying]);
    call.respond(200, &headers, serde_json::to_vec(&signature)?)
}

fn is_personal(signature: &Signature) -> bool {
    ["cookie", "authorization", "x-key"]
        .iter()
        .any(|name| signature.contains_key(*name))
}

/// Returns a random request, and what its node would receive.
fn random_request(rng: &mut Rng, round: usize) -> (String, Signature) {
    let target = format!("/{round}/{}/{}", rng.usize(..VARYING.len()), round % KINDS.len());
    let mut sent = Signature::from([
        ("host".to_owned(), HOST.to_owned()),
        ("x-own-id".to_owned(), rng.u64(..).to_string()),
        ("x-delay".to_owned(), rng.u64(..4_000).to_string()),
        ("x-forwarded-for".to_owned(), format!("192.0.2.{}", rng.u8(1..3))),
    ]);
    for (name, values) in [
        ("cookie", ["session=ada", "session=bob"]),
        ("authorization", ["Bearer ada", "Bearer bob"]),
        ("x-key", ["ada", "ada"]),
        ("accept-language", ["de", "fr"]),
        ("x-forwarded-host", ["a.test", "b.test"]),
        ("x-forwarded-proto", ["https", "https"]),
        ("x-wanted-plan", ["free", "paid"]),
        ("x-device", ["phone", "desktop"]),
        ("x-beta", ["yes", "no"]),
        ("x-fail", ["yes", "yes"]),
    ] {
        if rng.u8(..8) == 0 {
            sent.insert(name.to_owned(), values[rng.usize(..2)].to_owned());
        }
    }
    let headers: Vec<String> = sent.iter().map(|(name, value)| format!("{name}: {value}")).collect();
    let request = format!("GET {target} HTTP/1.1\r\n{}\r\n", header_lines(&headers.join("|")));

    let has = |name: &str, value: &str| sent.get(name).is_some_and(|sent| sent == value);
    let node = if has("x-beta", "yes") { "beta" } else { "main" };
    let prefix = if has("x-device", "phone") { "/mobile" } else { "" };
    let mut expected = sent.clone();
    expected.insert("node".to_owned(), node.to_owned());
    expected.insert("target".to_owned(), format!("{prefix}{target}"));
    expected.extend(
        sent.get("x-wanted-plan")
            .map(|plan| ("x-plan".to_owned(), plan.clone())),
    );
    expected.entry("x-forwarded-host".to_owned()).or_insert(HOST.to_owned());
    expected
        .entry("x-forwarded-proto".to_owned())
        .or_insert("http".to_owned());
    (request, expected)
}

/// Checks that a client may get a response. Returns true if that was made for another request.
fn check_response(own: &Signature, response: &Response) -> bool {
    if response.status == 500 {
        assert!(own.contains_key("x-fail"), "the error of another request: {own:?}");
        return false;
    }
    let signed: Signature = serde_json::from_slice(&response.body).unwrap_or_else(|_| panic!("{response:?}"));
    let context = format!("\nrequest {own:?}\nsigned  {signed:?}\n{:?}", response.head);

    let (kind, varying) = choices(&own["target"]);
    for name in KEY_PARTS.into_iter().chain([VARYING[varying]]) {
        // The peer appends the address of the trusted proxy to X-Forwarded-For.
        let value_in = |of: &Signature| of.get(name).map(|value| value.replace(", 127.0.0.1", ""));
        assert_eq!(value_in(&signed), value_in(own), "{name}{context}");
    }
    if signed["x-own-id"] == own["x-own-id"] {
        return false;
    }

    let is_allowed = match KINDS[kind].1 {
        Audience::Nobody => false,
        Audience::Anonymous => !is_personal(own) && !is_personal(&signed),
        Audience::All => true,
    };
    assert!(is_allowed, "{context}");
    true
}

/// In each round, some clients send random requests for a few new pages at the same time.
#[test]
fn no_client_gets_a_response_that_it_may_not_get() {
    const CLIENTS: usize = 8;
    const REQUESTS_PER_ROUND: usize = 12;
    let rounds = KINDS.len() * if is_soak() { 200 } else { 3 };

    let origin = Origin::start(|call| respond_with_signature("main", call));
    let beta = Origin::start(|call| respond_with_signature("beta", call));
    let auth = Origin::numbering("");
    let routes = ROUTES
        .replace("BETA", &beta.address().to_string())
        .replace("AUTH", &auth.address().to_string());
    let site = format!("cache = {{ default = '1m', stale = '1h' }}\n{routes}");
    let peer = Peer::start_file(&settings(&origin, &site), &[]);
    peer.wait_for_first_commit();

    let count_shared = |seed: usize| {
        let mut rng = Rng::with_seed(seed as u64);
        let mut client = RawClient::connect(peer.listener("web"));
        let mut shared = 0;
        for number in 0..rounds * REQUESTS_PER_ROUND {
            let (request, own) = random_request(&mut rng, number / REQUESTS_PER_ROUND);
            shared += usize::from(check_response(&own, &client.request(request).unwrap()));
        }
        shared
    };
    let shared: usize = thread::scope(|scope| {
        let clients = Vec::from_iter((0..CLIENTS).map(|seed| scope.spawn(move || count_shared(seed))));
        clients.into_iter().map(|client| client.join().unwrap()).sum()
    });

    let requests = CLIENTS * rounds * REQUESTS_PER_ROUND;
    assert!(
        shared > requests / 10,
        "only {shared} of {requests} responses were shared"
    );
}

#[test]
fn a_header_that_is_named_like_a_key_or_a_user_is_personal() {
    let origin = Origin::numbering("");
    let edits = "request_headers = { remove = ['X-Cdn-Secret'], set.X-Site-Token = 'same-for-all' }";
    let peer = start_peer(&origin, &format!("cache.default = '1m'\n{edits}"));

    assert_eq!(summary(&get(&peer, "/", "")), "miss: 1");
    for name in [
        "Private-Token",
        "apikey",
        "X_Auth",
        "X-SessionId",
        "X-Forwarded-User",
        "X-User-Id",
        "Tailscale-User-Login",
        "X-MS-CLIENT-PRINCIPAL-NAME",
        "X-Amzn-Oidc-Data",
        "X-Ssl-Client-Cert",
    ] {
        assert_eq!(outcome(&get(&peer, "/", &format!("{name}: cy"))), "personal", "{name}");
    }
    for name in [
        "User-Agent",
        "Sec-Fetch-User",
        "X-Cdn-Secret",
        "X-Site-Token",
        "Proxy-Authorization",
    ] {
        assert_eq!(summary(&get(&peer, "/", &format!("{name}: cy"))), "hit: 1", "{name}");
    }
}

#[test]
fn the_headers_of_the_site_restrict_the_cache_and_never_open_it() {
    let origin = Origin::numbering("");
    let site = "cache.default = '1m'
        path = [
            { path = '/cart', success_headers.add.Cache-Control = 'private' },
            { path = '/bill', answer_headers.set.Cache-Control = 'no-store' },
            { path = '/news', answer_headers.set.Cache-Control = 'no-cache' },
            { path = '/logo', answer_headers.set.Cache-Control = 'public, max-age=600' },
            { path = '/home', answer_headers.add.Vary = 'X-Tenant' },
        ]";
    let peer = start_peer(&origin, site);

    for (target, headers, expected) in [
        ("/cart", "", "private: 1"),
        ("/cart", "", "private: 2"),
        ("/bill", "", "no-store: 3"),
        ("/news", "", "no-lifetime: 4"),
        ("/logo", "Cookie: a=1", "personal: 5"),
        ("/home", "X-Tenant: north", "miss: 6"),
        ("/home", "X-Tenant: south", "miss: 7"),
        ("/home", "X-Tenant: north", "hit: 6"),
    ] {
        assert_eq!(summary(&get(&peer, target, headers)), expected, "{target} {headers}");
    }
}
