//! Warnings about settings that are valid but will not work.

use super::*;

/// Returns the warnings about valid settings.
fn warnings(text: &str) -> Vec<String> {
    let loaded = of_text(text).unwrap_or_else(|error| panic!("{error}\n{text}"));
    loaded.warnings.iter().map(ToString::to_string).collect()
}

#[test]
fn warnings_about_missing_folders_name_the_line_and_the_key() {
    let outer = tempfile::tempdir().unwrap();
    let file = outer.path().join("file");
    std::fs::write(&file, "").unwrap();
    let (outer, file) = (outer.path().display(), file.display());
    let listener = |name: &str, port: u16, to: &str| {
        format!(
            r#"[[listener]]
name = "{name}"
listen = "127.0.0.1:{port}"
pool = "web"
access_log.to = "{to}"
"#
        )
    };
    let text = [
        GOOD.to_owned(),
        listener("a", 1, &format!("file:{outer}/logs/a.log")),
        listener("b", 2, &format!("file:{outer}")),
        listener("c", 3, &format!("file:{outer}/c.log")),
        listener("d", 4, &format!("syslog:unix:{outer}/log")),
        format!("[api]\nlisten = \"unix:{outer}/run/api.sock\"\n"),
        format!("[peer]\ndata_dir = \"{file}/ams-1\"\n"),
        format!(
            r#"[[files]]
name = "site"
root = "{file}"
"#
        ),
        r#"[[route]]
name = "site"
when.path = "/site/*"
then.files.folder = "site"
"#
        .to_owned(),
    ]
    .concat();
    let mut actual = warnings(&text);
    actual.sort_unstable();
    let mut expected = [
        (
            17,
            "listener \"a\" access_log.to",
            format!("there is no folder {outer}/logs, so the peer does not start; create it"),
        ),
        (
            22,
            "listener \"b\" access_log.to",
            format!("{outer} is a folder, so the peer does not start; name a file in it"),
        ),
        (
            32,
            "listener \"d\" access_log.to",
            format!("there is no socket {outer}/log; lines are lost until a syslog server creates it"),
        ),
        (
            34,
            "api.listen",
            format!("there is no folder {outer}/run, so the peer does not start; create it"),
        ),
        (
            36,
            "peer.data_dir",
            format!("{file} is not a folder, so the peer does not start; name another one"),
        ),
        (
            39,
            "files \"site\" root",
            format!("{file} is not a folder, so requests for its files get 404; name another one"),
        ),
    ]
    .map(|(line, key, message)| format!("evenkeel.toml line {line}: {key}: {message}"));
    expected.sort_unstable();
    assert_eq!(actual, expected);
}

#[test]
fn a_route_that_never_matches_gets_a_warning_with_the_reason() {
    let route = |name: &str, when: &str| {
        format!(
            r#"[[route]]
name = "{name}"
when = {{ {when} }}
then = {{ pool = "web" }}
"#
        )
    };
    let route_warnings = |routes: &[String]| warnings(&format!("{GOOD}{}", routes.concat()));
    assert_eq!(
        route_warnings(&[
            route("shop", "path = \"/shop/*\""),
            route("cart", "path = \"/shop/cart\", method = \"POST\"")
        ]),
        [
            "evenkeel.toml line 18: route \"cart\": it never matches: route \"shop\" (evenkeel.toml line 14) comes \
                first and takes all of its requests; write it before that route"
        ]
    );
    assert_eq!(
        route_warnings(&[
            route("blog", "host = \"blog.example\""),
            route("all", "") + "priority = 7\n"
        ]),
        [
            "evenkeel.toml line 14: route \"blog\": it never matches: route \"all\" (evenkeel.toml line 18) comes \
                first and takes all of its requests; give it a lower `priority` than that route"
        ]
    );
    for (when, reason) in [
        (
            "path = \"/a/b\", not = { path = \"/a/*\" }",
            "its conditions exclude each other",
        ),
        ("scheme = \"https\"", "none of its listeners has TLS"),
        ("method = [\"TRACE\", \"CONNECT\"]", "get 405 before they are routed"),
        (
            "listener = \"db\", path = \"/a\"",
            "a tcp listener has only connections",
        ),
    ] {
        let tcp_listener = r#"[[listener]]
name = "db"
listen = "127.0.0.1:5432"
protocol = "tcp"
pool = "web"
"#;
        let messages = route_warnings(&[tcp_listener.to_owned(), route("it", when)]);
        assert!(
            messages.len() == 1 && messages[0].contains("route \"it\"") && messages[0].contains(reason),
            "{when}: {messages:?}"
        );
    }
    for when in [
        "scheme = \"http\"",
        "method = [\"TRACE\", \"GET\"]",
        "listener = \"web\", path = \"/a\"",
        "share = { percent = 0 }",
    ] {
        assert_eq!(
            route_warnings(&[route("it", when), route("rest", "")]),
            [""; 0],
            "{when}"
        );
    }
    let behind_proxy = GOOD.replace("[[listener]]", "[[listener]]\ntrusted_proxies = [\"10.0.0.0/8\"]");
    assert_eq!(
        warnings(&format!("{behind_proxy}{}", route("it", "scheme = \"https\""))),
        [""; 0]
    );
}

#[test]
fn a_path_that_is_meant_with_all_paths_below_it_gets_a_warning() {
    let file = |when: &str| {
        format!(
            r#"{GOOD}[[route]]
name = "shop"
when = {{ {when} }}
then = {{ answer.status = 200 }}
"#
        )
    };
    for (when, path) in [
        ("path = \"/shop/\"", "/shop/"),
        ("path = [\"/cart\", \"/shop/new/\"]", "/shop/new/"),
        ("path = \"/shop/*\", not = { path = \"/shop/admin/\" }", "/shop/admin/"),
    ] {
        let expected = format!(
            "evenkeel.toml line 14: route \"shop\": path \"{path}\" does not match the paths below it; write \"{path}*\""
        );
        assert_eq!(warnings(&file(when)), [expected], "{when}");
    }
    for when in [
        "path = \"/\"",
        "path = \"/shop\"",
        "path = [\"/shop\", \"/shop/\"]",
        "path = [\"/shop/\", \"/shop/*\"]",
    ] {
        assert_eq!(warnings(&file(when)), [""; 0], "{when}");
    }
}

#[test]
fn a_route_for_the_health_path_of_all_its_listeners_gets_a_warning() {
    let listener = |name: &str, port: u16, more: &str| {
        format!(
            r#"[[listener]]
name = "{name}"
listen = "127.0.0.1:{port}"
pool = "web"
{more}
"#
        )
    };
    let same = "health_path = \"/health\"";
    let file = |other: &str, when: &str| {
        let pool = r#"[[pool]]
name = "web"
node = [{ id = "web-1", address = "127.0.0.1:3000" }]
"#;
        let route = format!(
            r#"[[route]]
name = "health"
when = {{ {when} }}
then = {{ answer.status = 200 }}
"#
        );
        format!(
            "{}{}{pool}{route}",
            listener("web", 1, same),
            listener("other", 2, other)
        )
    };
    let expected = "evenkeel.toml line 15: route \"health\": it gets no GET and HEAD requests: its listeners have \
                    health_path = \"/health\", so they respond to these themselves; remove the route, or change \
                    `health_path`";
    for (other, when) in [
        (same, "path = \"/health\""),
        (same, "path = \"/health\", method = \"GET\""),
        (same, "path = \"/health\", host = \"shop.example\""),
        ("", "path = \"/health\", listener = \"web\""),
        ("protocol = \"tcp\"", "path = \"/health\""),
    ] {
        assert_eq!(warnings(&file(other, when)), [expected], "{other} {when}");
    }
    for (other, when) in [
        ("", "path = \"/health\""),
        ("health_path = \"/up\"", "path = \"/health\""),
        (same, "path = \"/health\", method = \"POST\""),
        (same, "path = \"/health\", not = { method = [\"GET\", \"HEAD\"] }"),
        (same, "path = [\"/health\", \"/up\"]"),
        (same, "path = \"/health*\""),
        (same, "path = \"/health/*\""),
    ] {
        assert_eq!(warnings(&file(other, when)), [""; 0], "{other} {when}");
    }
}

#[test]
fn a_pool_needs_no_nodes_if_routes_handle_all_requests() {
    let file = |when: &str, then: &str| {
        format!(
            r#"[[listener]]
name = "web"
listen = "127.0.0.1:1"
pool = "web"
[[pool]]
name = "web"
[[route]]
name = "all"
when = {{ {when} }}
then = {{ {then} }}
"#
        )
    };
    let redirect = "redirect = { to = \"https://{host}{target}\" }";
    for when in ["", "listener = \"web\""] {
        assert_eq!(warnings(&file(when, redirect)), [""; 0], "{when}");
    }
    let missing =
        "evenkeel.toml line 6: pool \"web\": it has no nodes, so requests to it get 503 or a closed connection";
    for (when, then) in [("path = \"/a\"", redirect), ("", "pool = \"web\"")] {
        assert_eq!(warnings(&file(when, then)), [missing], "{when} {then}");
    }
}

#[test]
fn a_route_for_tcp_listeners_that_names_none_gets_a_warning() {
    let text = |when: &str| {
        let listener = r#"protocol = "tcp"
pool = "web"

[[pool]]"#;
        let route = format!(
            r#"[[route]]
name = "block"
when = {{ {when} }}
then = {{ refuse = 403 }}
"#
        );
        GOOD.replace("pool = \"web\"\n\n[[pool]]", listener) + &route
    };
    for when in ["", "client = \"203.0.113.0/24\"", "path = \"/admin\""] {
        let messages = warnings(&text(when));
        let [message, hazards @ ..] = &messages[..] else {
            panic!("{when}: no warning")
        };
        assert!(
            message.contains("route \"block\"") && message.ends_with("add `listener`"),
            "{when}: {message}"
        );
        // The refusal of a path is a protection, unlike a block list.
        assert_eq!(hazards.len(), usize::from(when.starts_with("path")), "{messages:?}");
    }
    assert_eq!(
        warnings(&text("listener = \"web\", client = \"203.0.113.0/24\"")),
        [""; 0]
    );
}

#[test]
fn a_cluster_with_limits_of_each_peer_gets_one_suggestion() {
    let route = |name: &str, count: &str| {
        format!(
            r#"
            [[route]]
            name = "{name}"
            then = {{ rate_limit = {{ rate = "30/s", burst = 2{count} }} }}
            "#
        )
    };
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("cluster.key");
    std::fs::write(
        &key,
        format!("{}\n", *evenkeel_core::keys::ClusterKey::generate().unwrap().to_text()),
    )
    .unwrap();
    let cluster = format!(
        r#"[cluster]
listen = "127.0.0.1:7946"
key_file = {key:?}
"#
    );
    for (cluster, count, expected) in [
        ("", "", 0),
        (&cluster, "", 1),
        (&cluster, ", count = \"peer\"", 0),
        (&cluster, ", count = \"cluster\"", 0),
    ] {
        let messages = warnings(&format!("{GOOD}{cluster}{}{}", route("a", count), route("b", count)));
        let suggestions = messages
            .iter()
            .filter(|message| message.contains("add count = \"cluster\""));
        assert_eq!(suggestions.count(), expected, "{count}: {messages:?}");
    }
}

#[test]
fn a_host_that_is_passed_through_gets_a_warning() {
    let routes = r#"
        [[route]]
        name = "block"
        when.host = "a.example.com"
        then.refuse = 403
        [[route]]
        name = "mail"
        when.server_name = "*.example.com"
        then = { pool = "web", passthrough = true }
    "#;
    let messages = warnings(&format!("{GOOD}{routes}"));
    let expected = "route \"block\": it gets no HTTPS requests for a.example.com, because route \"mail\" passes";
    assert!(messages[0].contains(expected), "{messages:?}");
}

#[test]
fn a_route_with_an_invalid_condition_hides_no_other_route() {
    let routes = r#"
        [[route]]
        name = "a"
        when = { path = "a" }
        then = { refuse = 403 }
        [[route]]
        name = "b"
        when = { path = "/b" }
        then = { refuse = 403 }
    "#;
    let error = of_text(&format!("{GOOD}{routes}")).unwrap_err();
    assert_eq!((error.faults.count(), error.warnings), (1, vec![]));
}

#[test]
fn http_requests_to_nodes_with_another_protocol_get_warnings() {
    let pool = |health: &str| {
        format!(
            r#"[[pool]]
name = "other"
health = {health}
node = [{{ id = "o-1", address = "127.0.0.1:9" }}]
"#
        )
    };
    let listener = |protocol: &str| {
        format!(
            r#"[[listener]]
name = "other"
listen = "127.0.0.1:1"
protocol = "{protocol}"
pool = "other"
"#
        )
    };
    let route = |when: &str, then: &str| {
        format!(
            r#"[[route]]
name = "r"
when = {{ {when} }}
then = {{ {then} }}
"#
        )
    };
    let grpc = "{ type = \"grpc\" }";
    for (health, sections, key) in [
        (grpc, listener("http"), Some("line 21: listener \"other\" pool")),
        (
            "{ type = \"mqtt\" }",
            listener("http"),
            Some("line 21: listener \"other\" pool"),
        ),
        (
            "{ type = \"mysql\" }",
            listener("http"),
            Some("line 21: listener \"other\" pool"),
        ),
        (grpc, listener("tcp"), None),
        ("{ type = \"grpc\", port = 9000 }", listener("http"), None),
        ("[{ type = \"grpc\" }, { type = \"http\" }]", listener("http"), None),
        (
            grpc,
            route("path = \"/shop.Cart/*\"", "pool = \"other\""),
            Some("line 20: route \"r\" then.pool"),
        ),
        (
            grpc,
            route("", "mirror = { pool = \"other\" }"),
            Some("line 20: route \"r\" then.mirror.pool"),
        ),
        (
            grpc,
            route("", "node = \"o-1\""),
            Some("line 20: route \"r\" then.node"),
        ),
        (
            grpc,
            listener("http") + &route("listener = \"other\"", "refuse = 404"),
            None,
        ),
        (
            grpc,
            listener("tcp") + &route("listener = \"other\"", "pool = \"other\""),
            None,
        ),
    ] {
        let messages = warnings(&format!("{GOOD}{}{sections}", pool(health)));
        let messages: Vec<&String> = messages.iter().filter(|message| message.contains("HTTP/1.1")).collect();
        assert_eq!(
            messages.len(),
            usize::from(key.is_some()),
            "{health} {sections}: {messages:?}"
        );
        assert!(
            key.is_none_or(|key| messages[0].contains(key)),
            "{health} {sections}: {messages:?}"
        );
    }
}

#[test]
fn a_check_that_reads_the_greeting_of_mysql_without_a_login_gets_a_warning() {
    for (port, health, is_warned) in [
        (3306, "", false),
        (3306, "health = { type = \"tcp\", expect = \"MariaDB\" }\n", true),
        (3306, "health = { type = \"mysql\" }\n", false),
        (
            3306,
            "health = { type = \"tcp\", expect = \"up\", port = 9200 }\n",
            false,
        ),
        (3307, "health = { type = \"tcp\", expect = \"up\" }\n", false),
    ] {
        let text = format!(
            r#"{health}[[pool.node]]
id = "db"
address = "10.0.0.7:{port}"
[[pool.node]]"#
        );
        let messages = warnings(&GOOD.replacen("[[pool.node]]", &text, 1));
        let is_named = messages
            .iter()
            .any(|message| message.contains("add health = { type = \"mysql\" } to the pool"));
        assert_eq!(is_named, is_warned, "{port} {health}: {messages:?}");
    }
}

#[test]
fn an_error_in_the_protocol_of_a_listener_gives_no_warning_about_it() {
    let listener = "listen = \"127.0.0.1:8000\"\n";
    let text = GOOD.replacen(listener, &format!("{listener}mode = \"tcp\"\n"), 1);
    let text = text.replacen("[[pool.node]]", "health = { type = \"mqtt\" }\n[[pool.node]]", 1);
    let error = of_text(&text).unwrap_err();
    assert_eq!((error.faults.count(), error.warnings), (1, vec![]));
}

#[test]
fn a_variable_in_place_of_a_secret_gets_a_warning() {
    let webhook = |token: &str| {
        format!(
            r#"{GOOD}[[webhook]]
name = "ops"
url = "https://hooks.example/"
headers = {{ Authorization = "Bearer {token}" }}
[alerts]
notify = ["ops"]
"#
        )
    };
    let expected = "evenkeel.toml line 16: webhook \"ops\" headers: variables are not replaced, so it is used as it \
                    is; write the value itself";
    for token in ["${TOKEN}", "$OPS_TOKEN"] {
        assert_eq!(warnings(&webhook(token)), [expected], "{token}");
    }
    for token in ["s3cr3t", "pa$$WORD", "$6$rounds", "$"] {
        assert_eq!(warnings(&webhook(token)), [""; 0], "{token}");
    }
}

#[test]
fn a_node_in_a_misspelled_region_gets_a_warning() {
    let file = |region: &str| {
        format!(
            r#"{GOOD}region = "{region}"
[[region]]
name = "us-east"
"#
        )
    };
    assert_eq!(
        warnings(&file("us-esat")),
        [
            "evenkeel.toml line 13: pool \"web\" node \"web-1\" region: no [[region]] is named \"us-esat\", and \"us-east\" \
             has no nodes; is it the same region?"
        ]
    );
    assert_eq!(warnings(&file("us-east")), [""; 0]);
    assert_eq!(warnings(&file("us-west")), [""; 0]);
}

/// Evenkeel compares the addresses of containers itself, and of the nodes that an `exec` driver locates.
#[test]
fn a_strict_region_needs_a_check_that_compares_node_ids() {
    let file = |driver: &str, pool: &str, address: &str, strict: bool| {
        format!(
            r#"
            {}
            [[driver]]
            name = "exits"
            {driver}
            [[pool]]
            name = "exits"
            {pool}
            node = [
                {{ id = "fr", address = "{address}", region = "fr" }},
                {{ id = "de", address = "{address}1", region = "de" }},
            ]
            [[route]]
            name = "fr"
            when.path = "/fr/*"
            then = {{ pool = "exits", region = "fr", strict = {strict} }}
            [[route]]
            name = "de"
            when.path = "/de/*"
            then = {{ pool = "exits", region = "de", strict = {strict} }}
            "#,
            GOOD.trim_start()
        )
    };
    let exec = "type = \"exec\"\ncommand = [\"/bin/true\"]";
    let locating = "type = \"exec\"\ncommand = [\"/bin/true\"]\nlocates = true";
    let docker = r#"type = "docker"
image = "exit"
port = 8000"#;
    let (failover, scaling) = ("failover.driver = \"exits\"", "scaling.driver = \"exits\"");
    let compared = "health = { type = \"http\", header = \"x-node: {node}\" }\nfailover.driver = \"exits\"";
    let (literal, host_name) = ("192.0.2.1:80", "http://fr.example:80");
    for (driver, pool, address, strict, reason) in [
        (
            exec,
            failover,
            literal,
            true,
            Some("the program of driver \"exits\" sets the addresses"),
        ),
        (
            exec,
            scaling,
            literal,
            true,
            Some("the program of driver \"exits\" sets the addresses"),
        ),
        (
            exec,
            "",
            host_name,
            true,
            Some("the address of node \"fr\" is a host name"),
        ),
        (exec, "", "https://fr.example:80", true, None),
        (exec, "", literal, true, None),
        (exec, failover, literal, false, None),
        (exec, compared, literal, true, None),
        (docker, failover, literal, true, None),
        (locating, failover, literal, true, None),
        (
            locating,
            failover,
            host_name,
            true,
            Some("the address of node \"fr\" is a host name"),
        ),
    ] {
        if driver == docker && !cfg!(feature = "docker") {
            continue;
        }
        let all = warnings(&file(driver, pool, address, strict));
        let found: Vec<&String> = all.iter().filter(|warning| warning.contains("wrong region")).collect();
        assert_eq!(
            found.len(),
            usize::from(reason.is_some()),
            "one for each pool: {driver} {pool} {address}: {all:?}"
        );
        assert!(reason.is_none_or(|reason| found[0].contains(reason)), "{found:?}");
        let is_by_program = reason.is_some_and(|reason| reason.contains("program"));
        assert_eq!(
            found.iter().any(|warning| warning.contains("locates = true")),
            is_by_program,
            "{found:?}"
        );
    }
}

/// After a restart, the exit of one country may have the address that the exit of the other one had.
#[test]
fn pools_of_different_countries_need_a_driver_that_locates_its_nodes() {
    let file = |driver: &str, second_region: &str| {
        format!(
            r#"
            {}
            [[driver]]
            name = "exits"
            type = "exec"
            command = ["/bin/true"]
            {driver}
            [[pool]]
            name = "first"
            scaling = {{ driver = "exits", regions = ["no"] }}
            [[pool]]
            name = "second"
            scaling = {{ driver = "exits", regions = ["{second_region}"] }}
            "#,
            GOOD.trim_start()
        )
    };
    let found = |driver: &str, second_region: &str| {
        let all = warnings(&file(driver, second_region));
        all.into_iter()
            .filter(|warning| warning.contains("wrong region"))
            .collect::<Vec<_>>()
    };
    let both = found("", "is");
    assert_eq!(both.len(), 2, "{both:?}");
    let reason = "in region \"no\", but the program of driver \"exits\" sets the addresses of its nodes";
    assert!(both[0].contains(reason), "{both:?}");
    assert_eq!(found("", "no"), [""; 0]);
    assert_eq!(found("locates = true", "is"), [""; 0]);
}

#[test]
fn texts_that_only_resemble_variables_and_regular_expressions_get_no_warning() {
    for lines in [
        "when.path = ['/a+b', '/file.html', '/file.*', '/.well-known/*', '/[id]/*']\nthen.pool = 'web'",
        "when.path = ['/.*', '/*/.*']\nthen.refuse = 404",
        "when.header = { name = 'x-version', value = 'v2.*' }\nthen.pool = 'web'",
        "then.redirect.to = 'https://shop.example/odata?$top=5'",
        "then.answer_headers.set = { X-Price = '$5' }",
    ] {
        assert_eq!(
            warnings(&format!("{GOOD}[[route]]\nname = 'r'\n{lines}")),
            [""; 0],
            "{lines}"
        );
    }
}
