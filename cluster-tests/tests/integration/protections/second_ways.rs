//! A write that opens a second way is refused. A stored one keeps working, and is a problem.

use cluster_tests::certificates::Authority;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{evenkeel, write_settings};
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;

use super::{SETTINGS, apply, get, run, start, start_with};

const POOLS: &str = r"
    [[pool]]
    name = 'crm'
    node = [{ id = 'crm-1', address = '127.0.0.1:9' }]

    [[pool]]
    name = 'other'
    nodes = ['127.0.0.2:9']
    ";
const LOGIN: &str = "login.users = ['ada', 'bob']";

fn site(host: &str, keys: &[&str]) -> String {
    format!("[[site]]\nhost = '{host}'\nhttps = true\n{}\n", keys.join("\n"))
}

fn route(name: &str, when: &str, then: &str) -> String {
    format!("[[route]]\nname = '{name}'\nwhen = {{ {when} }}\nthen = {{ {then} }}\n")
}

#[test]
fn each_kind_of_protection_has_no_second_way_unless_that_is_intended() {
    let peer = start("");
    for (protection, name) in [
        (LOGIN, "the login"),
        ("check = { pool = 'other', path = '/' }", "the check"),
        ("clients = ['10.0.0.0/8']", "the list of clients"),
        ("path = [{ path = '= /stats', refuse = 404 }]", "the refusal"),
    ] {
        let with_copy = |keys: &[&str]| {
            let sites = site("crm.test", &["pool = 'crm'", protection]) + &site("copy.test", keys);
            apply(&peer, "--dry-run", &format!("{POOLS}{sites}"))
        };

        let error = with_copy(&["nodes = ['localhost:9']"]).unwrap_err();
        for part in [
            "site \"copy.test\"",
            "https://copy.test/",
            name,
            "https://crm.test/",
            "second_way = true",
        ] {
            assert!(error.contains(part), "{part}: {error}");
        }
        with_copy(&["pool = 'crm'", protection]).unwrap();
        with_copy(&["pool = 'crm'", "second_way = true"]).unwrap();
        with_copy(&["pool = 'other'"]).unwrap();
    }
}

#[test]
fn second_ways_are_told_from_exceptions_and_block_lists() {
    let peer = start("");
    let whole = site("crm.test", &["pool = 'crm'", LOGIN]);
    let part = site(
        "crm.test",
        &["pool = 'crm'", &format!("path = [{{ path = '/team', {LOGIN} }}]")],
    );
    let open = site("crm.test", &["pool = 'crm'"]);
    let copy = |when: &str, then: &str| route("copy", &format!("host = 'copy.test', {when}"), then);
    let folders = |one: &str, other: &str| {
        site("a.test", &[&format!("files = '{one}'"), LOGIN]) + &site("b.test", &[&format!("files = '{other}'")])
    };
    let of_listener = "[[shared.listener]]\nname = 'web'\npool = 'crm'\n";
    let relay = "[[shared.listener]]\nname = 'raw'\nlisten = '127.0.0.1:0'\nprotocol = 'tcp'\npool = 'crm'\n";
    let team = route("team", "path = '/team/*'", LOGIN);

    let refused = [
        whole.clone() + of_listener,
        part.clone() + relay,
        part.clone() + &route("tls", "scheme = 'http', host = 'copy.test'", "node = 'crm-1'"),
        whole.clone() + &copy("path = '/hooks/*'", "pool = 'crm'"),
        whole.clone() + &copy("header = { name = 'x-beta', value = 'y*' }", "pool = 'crm'"),
        whole.clone() + &copy("share.percent = 1", "pool = 'crm'"),
        whole.clone() + &copy("method = 'PUT'", "pool = 'other', fallback.pool = 'crm'"),
        whole.clone() + &site("copy.test", &["pool = 'crm'", "login.users = '*'"]),
        part.clone()
            + &copy(
                "path = '/a/*'",
                "pool = 'crm', rewrite = { regex = '^/a/(.*)', to = '/{1}' }",
            ),
        open.clone()
            + &route("php", "host = 'crm.test', path = '/*.php'", "refuse = 403")
            + &copy("path = '/api/*'", "pool = 'crm'"),
        route("office", "host = 'crm.test', client = '10.0.0.0/8'", "pool = 'crm'")
            + &site("copy.test", &["pool = 'crm'"]),
        route("rest", "not.path = ['/team', '/team/*']", "pool = 'crm'")
            + &route("all", "", &format!("pool = 'crm', {LOGIN}")),
        route("all", "", "pool = 'crm'") + &team,
        folders("/srv/www/wiki", "/srv/www"),
        folders("/srv/www", "/srv/www/wiki/"),
    ];
    for catalog in refused {
        let result = apply(&peer, "--dry-run", &format!("{POOLS}{catalog}"));
        assert!(
            result.as_ref().is_err_and(|error| error.contains("second_way = true")),
            "{catalog}{result:?}"
        );
    }

    let accepted = [
        whole.clone() + relay + &route("meant", "listener = 'raw'", "second_way = true"),
        whole.clone() + of_listener + "[[route]]\nname = 'rest'\npriority = 65535\nthen.refuse = 404\n",
        whole + &site("copy.test", &["pool = 'crm'", "login.users = ['bob', 'ada']"]),
        part.clone() + &copy("path = '/hooks/*'", "pool = 'crm'"),
        part + "[[route]]\nname = 'old'\nwhen.path = '/old/*'\nthen.rewrite = { prefix = '/old/', to = '/' }\n",
        site(
            "crm.test",
            &["pool = 'crm'", LOGIN, "path = [{ path = '/open', login = false }]"],
        ),
        site("crm.test", &["path = [{ path = '/api', pool = 'crm' }]"]) + &site("copy.test", &["pool = 'crm'"]),
        open + &route(
            "bots",
            "host = 'crm.test', path = '/search', user_agent = 'Bot'",
            "refuse = 403",
        ) + &site("copy.test", &["pool = 'crm'"]),
        route("style", "path = '/team/style.css'", "pool = 'crm'") + &team + &route("all", "", "pool = 'crm'"),
        folders("/srv/www/wiki", "/srv/www/wi"),
        site(
            "crm.test",
            &["pool = 'crm'", "path = [{ path = '/team', refuse = 404 }]"],
        ) + &site(
            "team.test",
            &[&format!("path = [{{ path = '/team', pool = 'crm', {LOGIN} }}]")],
        ),
        site(
            "crm.test",
            &["pool = 'crm'", "path = [{ path = '/old', answer.status = 410 }]"],
        ) + &site("copy.test", &["pool = 'crm'"]),
    ];
    for catalog in accepted {
        let result = apply(&peer, "--dry-run", &format!("{POOLS}{catalog}"));
        assert!(result.is_ok(), "{catalog}{result:?}");
    }
}

#[test]
fn a_second_way_that_needs_the_conditions_of_several_routes_is_found() {
    let peer = start("");
    let crm = site(
        "crm.test",
        &["pool = 'crm'", &format!("path = [{{ path = '/team', {LOGIN} }}]")],
    );
    let copy = |name: &str, when: &str, then: &str| route(name, &format!("host = 'copy.test', {when}"), then);
    let gate = |name: &str, exception: &str| copy(name, &format!("not.{exception}"), "refuse = 403");
    let beta = copy("beta", "header.name = 'x-beta'", "pool = 'crm'");
    let team = "path = ['/team', '/team/*']";
    let login_with_exception = |host: &str| {
        let when = format!("host = '{host}', not.header.name = 'x-app'");
        route(host, &when, LOGIN) + &route(&format!("{host}-pool"), &format!("host = '{host}'"), "pool = 'crm'")
    };

    for way in [
        gate("a", "header.name = 'x-a'") + &beta,
        gate("a", "query.name = 'a'") + &gate("b", "query.name = 'b'") + &gate("c", "cookie.name = 'c'") + &beta,
        copy("login", &format!("{team}, not.header.name = 'x-app'"), LOGIN) + &beta,
        copy("old", "not.cookie.name = 'new'", "pool = 'other'") + &beta,
        copy(
            "both",
            "header.name = 'x-a', any = [{ cookie.name = 'b' }]",
            "pool = 'crm'",
        ),
        copy(
            "alias",
            "query.name = 'a'",
            "rewrite = { prefix = '/hooks/', to = '/team/' }",
        ) + &copy("hooks", "path = '/hooks/*', query.name = 'b'", "pool = 'crm'"),
    ] {
        let result = apply(&peer, "--dry-run", &format!("{POOLS}{crm}{way}"));
        assert!(
            result
                .as_ref()
                .is_err_and(|error| error.contains("copy.test/") && error.contains("avoids the login")),
            "{way}{result:?}"
        );
    }

    for catalog in [
        crm + &gate("a", "header.name = 'x-a'") + &copy("login", team, LOGIN) + &beta,
        login_with_exception("crm.test") + &login_with_exception("copy.test"),
        copy("login", "header.name = 'x-admin'", LOGIN) + &beta,
    ] {
        let result = apply(&peer, "--dry-run", &format!("{POOLS}{catalog}"));
        assert!(result.is_ok(), "{catalog}{result:?}");
    }
}

#[test]
fn all_spellings_of_an_address_are_one_node() {
    let peer = start("");
    for (one, other, is_same) in [
        ("localhost:9", "[::1]:9", true),
        ("LOCALHOST.:9", "[::ffff:127.0.0.1]:9", true),
        ("crm.invalid:9", "CRM.invalid.:9", true),
        ("unix:/nowhere/crm.sock", "unix:/nowhere/.//crm.sock", true),
        ("localhost:9", "127.0.0.2:9", false),
        ("localhost:9", "[::1]:10", false),
    ] {
        let nodes = |address: &str| format!("nodes = ['{address}']");
        let sites = site("crm.test", &[&nodes(one), LOGIN]) + &site("copy.test", &[&nodes(other)]);
        match apply(&peer, "--dry-run", &sites) {
            Ok(output) => assert!(!is_same, "{one} {other}: {output}"),
            Err(error) => assert!(is_same && error.contains("second way"), "{one} {other}: {error}"),
        }
    }
}

#[test]
fn client_certificates_protect_what_their_listener_is_for() {
    let folder = tempfile::tempdir().unwrap();
    let ca = Authority::new().write(folder.path());
    let peer = start(&format!(
        r"
        [[listener]]
        name = 'https'
        listen = '127.0.0.1:0'
        tls = {{}}

        [[listener]]
        name = 'mutual'
        listen = '127.0.0.1:0'
        tls.client_certificates.ca_file = {ca:?}
        "
    ));
    let staff = route("staff", "listener = 'mutual', host = 'crm.test'", "pool = 'crm'");
    let with_site = |pool: &str| {
        apply(
            &peer,
            "--dry-run",
            &format!("{POOLS}{staff}{}", site("www.test", &[pool])),
        )
    };

    with_site("pool = 'other'").unwrap();
    let error = with_site("pool = 'crm'").unwrap_err();
    assert!(
        error.contains("the client certificates that listener \"mutual\""),
        "{error}"
    );
}

#[test]
fn a_stored_second_way_is_a_problem_and_only_new_ones_are_refused() {
    let node = TestNode::start("crm");
    let pool = format!(
        "[[pool]]\nname = 'crm'\nnode = [{{ id = 'crm-1', address = '{}' }}]\n",
        node.address()
    );
    let closed = pool + &site("crm.test", &["pool = 'crm'", "clients = ['10.0.0.0/8']"]);
    let stored = closed.clone() + &site("copy.test", &["pool = 'crm'"]);
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_str().unwrap();
    let peer = start_with(&stored, &[("RUNTIME_DIRECTORY", path)]);
    let sudo = |arguments: &[&str]| {
        let output = evenkeel(arguments, &[("EVENKEEL_API", &format!("unix:{path}/commands.sock"))]);
        assert!(output.status.success(), "{output:?}");
    };
    let has_problem = || peer.get("/api/v1/problems").text().contains("\"second_way\"");

    assert_eq!(get(&peer, "copy.test", "/", "").status, 200);
    wait_until("the problem", has_problem);
    assert!(run(&peer, &["health"]).unwrap_err().contains("https://copy.test/"));

    let backup = format!("{path}/backup");
    sudo(&["backup", &backup]);

    let unrelated = stored.clone() + &site("www.test", &["redirect = 'https://crm.test/'"]);
    assert!(apply(&peer, "--yes", &unrelated).unwrap().contains("second way"));
    let error = apply(&peer, "--yes", &(stored + &site("new.test", &["pool = 'crm'"]))).unwrap_err();
    assert!(error.contains("new.test") && !error.contains("copy.test"), "{error}");

    let body = r#"{"when": {"host": "api.test"}, "then": {"pool": "crm"}}"#;
    let head = format!(
        "PUT /api/v1/routes/api HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}",
        body.len()
    );
    let request = format!("{head}\r\nContent-Type: application/json\r\n\r\n{body}");
    let response = RawClient::connect(peer.api()).request(request).unwrap();
    assert!(
        response.status == 422 && response.text().contains("second way"),
        "{}",
        response.text()
    );

    run(&peer, &["drain", "crm-1"]).unwrap();
    for way_back in [
        &["catalog", "rollback", "1", "--yes"][..],
        &["restore", &backup, "--yes"],
    ] {
        apply(&peer, "--yes", &closed).unwrap();
        wait_until("the end of the problem", || !has_problem());
        sudo(way_back);
        wait_until("the problem", has_problem);
    }
}

#[test]
fn the_search_finishes_for_a_thousand_sites() {
    let keys = ["pool = 'crm'", "path = [{ path = '/team', clients = ['10.0.0.0/8'] }]"];
    let sites: String = (0..1_000)
        .map(|number| site(&format!("s{number}.test"), &keys))
        .collect();

    let for_all_hosts = route("gate", "not.header.name = 'x-cdn'", "refuse = 403")
        + &route("beta", "cookie.name = 'beta'", "pool = 'other'");

    let open = site("z.test", &keys[..1]);
    let folder = tempfile::tempdir().unwrap();
    let file = write_settings(folder.path(), &format!("{SETTINGS}{POOLS}{for_all_hosts}{sites}{open}"));

    // `apply` has the same search, but waits only ten seconds. An unoptimized peer needs more beside other tests.
    let output = evenkeel(&["check", file.to_str().unwrap()], &[]);
    let text = output.out + &output.err;
    assert!(
        text.contains("https://z.test/team avoids") && !text.contains("too many"),
        "{text}"
    );
}
