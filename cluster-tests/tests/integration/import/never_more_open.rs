//! Rules whose meaning in the original is easy to miss, so that a translation would let more pass.

use super::judge::{Judge, Probe, verdict_on};

/// Starts nginx and its translation. `outer` is for `http`, and `lines` for its only server.
fn start_nginx(outer: &str, lines: &str) -> Judge {
    Judge::start(&format!(
        "events {{}} http {{ {outer} server {{ listen *:80; server_name shop.test; {lines} }} }}"
    ))
}

/// Starts HAProxy and its translation.
fn start_haproxy(sections: &str) -> Judge {
    let defaults = "defaults\nmode http\ntimeout connect 5s\ntimeout client 50s\ntimeout server 50s";
    Judge::start(&format!("{defaults}\n{sections}\n"))
}

/// Returns the request of a visitor that comes through a balancer.
fn through_balancer() -> Probe {
    Probe {
        proxy_header: "PROXY TCP4 198.51.100.4 192.0.2.1 5000 80\r\n",
        ..get("/")
    }
}

fn get(target: &str) -> Probe {
    Probe::get(80, "shop.test", target)
}

#[test]
#[ignore = "system: needs nginx"]
fn responses_that_nginx_does_not_buffer_are_not_stored() {
    let judge = start_nginx(
        "proxy_cache_path FOLDER/cache keys_zone=all:1m; proxy_cache all; proxy_cache_valid 1h;",
        "location / { proxy_pass http://NODE_A; } location /account/ { proxy_buffering off; proxy_pass http://NODE_B; }",
    );

    for (target, second_node) in [("/news", ""), ("/account/orders", "B")] {
        judge.both(&get(target), "node");
        assert_eq!(judge.both(&get(target), "node"), [second_node; 2], "{target}");
    }
}

#[test]
#[ignore = "system: needs nginx"]
fn limit_except_comes_before_the_script_of_its_location() {
    let judge = start_nginx(
        "",
        "location / { proxy_pass http://NODE_B; }
         location /old/ { limit_except GET { deny all; } rewrite ^/old/(.*)$ /new/$1 last; }
         location /fixed { limit_except GET POST { deny all; } return 204; }
         location /local/ {
           limit_except GET { allow 127.0.0.0/8; deny all; }
           rewrite ^/local/(.*)$ /new/$1 last;
           proxy_pass http://NODE_A;
         }",
    );
    assert_eq!(judge.report["ok"], true, "{}", judge.report["findings"]);

    for (method, target, status, node) in [
        ("GET", "/old/a", "200", "B"),
        ("DELETE", "/old/a", "403", ""),
        ("POST", "/fixed", "204", ""),
        ("OPTIONS", "/fixed", "403", ""),
        ("GET", "/local/a", "200", "B"),
        ("DELETE", "/local/a", "200", "A"),
    ] {
        let probe = Probe { method, ..get(target) };
        assert_eq!(judge.both(&probe, "status"), [status; 2], "{probe:?}");
        assert_eq!(judge.both(&probe, "node"), [node; 2], "{probe:?}");
    }
}

#[test]
#[ignore = "system: needs nginx"]
fn a_rule_for_addresses_is_closed_if_other_senders_could_name_the_client() {
    let trusts_us = "set_real_ip_from 127.0.0.0/8;";
    let from_header = "real_ip_header X-Forwarded-For;";
    let other_server = format!("{from_header} server {{ listen *:80; server_name docs.test; {trusts_us} }}");
    let geo = "geo $outside { default 1; 192.0.2.0/24 0; }";
    let office = "allow 192.0.2.0/24; deny all;";

    for (outer, in_server, in_location) in [
        (
            from_header.to_owned(),
            "",
            format!("{trusts_us} allow 127.0.0.0/8; deny all;"),
        ),
        (other_server.clone(), "set_real_ip_from 10.1.1.1;", office.to_owned()),
        (
            other_server,
            "",
            "if ($remote_addr != 192.0.2.7) { return 403; }".to_owned(),
        ),
        (
            format!("{geo} real_ip_header X-Client;"),
            trusts_us,
            "if ($outside) { return 403; }".to_owned(),
        ),
    ] {
        let judge = start_nginx(
            &outer,
            &format!("{in_server} location / {{ {in_location} proxy_pass http://NODE_A; }}"),
        );
        let claim = get("/").with("X-Forwarded-For", "192.0.2.7");
        assert_eq!(judge.both(&claim, "status"), ["403"; 2], "{in_location}");
        assert_eq!(judge.report["ok"], false, "{in_location}");
    }
}

#[test]
#[ignore = "system: needs nginx"]
fn a_rule_for_addresses_stays_if_all_blocks_trust_the_same_senders() {
    // Without `proxy_protocol` in `listen`, the second source never names a client.
    for (source, status) in [("X-Forwarded-For", "200"), ("proxy_protocol", "403")] {
        let judge = start_nginx(
            &format!("set_real_ip_from 127.0.0.0/8; real_ip_header {source};"),
            "location / { allow 192.0.2.0/24; deny all; proxy_pass http://NODE_A; }",
        );
        assert_eq!(judge.report["ok"], true, "{}", judge.report["findings"]);
        assert_eq!(
            judge.both(&get("/").with("X-Forwarded-For", "192.0.2.7"), "status"),
            [status; 2]
        );
        assert_eq!(judge.both(&get("/"), "status"), ["403"; 2]);
    }
}

#[test]
#[ignore = "system: needs nginx"]
fn a_header_that_nginx_overwrites_does_not_come_from_a_trusted_proxy() {
    let judge = start_nginx(
        "set_real_ip_from 127.0.0.0/8; real_ip_header X-Forwarded-For;",
        "location / {
           proxy_set_header X-Forwarded-Email $remote_user;
           proxy_set_header X-Forwarded-Host $http_host;
           proxy_set_header X-Forwarded-Prefix $http_x_forwarded_prefix;
           proxy_set_header Forwarded '';
           proxy_pass http://NODE_A;
         }",
    );
    assert_eq!(judge.report["ok"], true, "{}", judge.report["findings"]);

    for (name, expected) in [
        ("x-forwarded-email", ""),
        ("x-forwarded-host", "shop.test"),
        ("x-forwarded-prefix", "claimed"),
        ("forwarded", ""),
    ] {
        let at_node = judge.both(&get("/").with(name, "claimed"), &format!("request_header:{name}"));
        assert_eq!(at_node, [expected; 2], "{name}");
    }
}

#[test]
#[ignore = "system: needs nginx"]
fn a_port_of_nginx_with_the_proxy_protocol_serves_nobody_without_a_header() {
    for (balancer, probe, status) in [("127.0.0.0/8", through_balancer(), "200"), ("192.0.2.9", get("/"), "")] {
        let judge = Judge::start(&format!(
            "events {{}} http {{ server {{
               listen *:80 proxy_protocol; set_real_ip_from {balancer}; real_ip_header proxy_protocol;
               location / {{ allow 198.51.100.4; allow 127.0.0.0/8; deny all; proxy_pass http://NODE_A; }}
             }} }}"
        ));
        assert_eq!(judge.report["ok"], true, "{}", judge.report["findings"]);
        assert_eq!(judge.both(&probe, "status"), [status; 2], "{balancer}");
    }
}

#[test]
#[ignore = "system: needs haproxy"]
fn the_senders_that_haproxy_admits_become_the_only_trusted_proxies() {
    for (balancer, through) in [("127.0.0.0/8", "200"), ("192.0.2.9", "")] {
        let judge = start_haproxy(&format!(
            "listen shop\nbind *:80 accept-proxy\ntcp-request connection reject unless {{ src {balancer} }}\nserver a NODE_A"
        ));
        assert_eq!(judge.report["ok"], true, "{}", judge.report["findings"]);
        assert_eq!(judge.both(&through_balancer(), "status"), [through; 2], "{balancer}");
        assert_eq!(judge.both(&get("/"), "status"), [""; 2], "{balancer}");
    }
}

#[test]
#[ignore = "system: needs haproxy"]
fn a_header_that_haproxy_deletes_does_not_come_from_a_client_in_a_trusted_range() {
    let judge = start_haproxy(
        "listen shop\nbind *:80 accept-proxy\nhttp-request del-header X-Forwarded- -m beg\nserver a NODE_A",
    );
    let probe = Probe {
        proxy_header: "PROXY TCP4 10.3.3.3 192.0.2.1 5000 80\r\n",
        ..get("/").with("X-Forwarded-Groups", "admins")
    };

    assert_eq!(judge.both(&probe, "node"), ["A"; 2]);
    assert_eq!(judge.both(&probe, "request_header:x-forwarded-groups"), [""; 2]);
}

#[test]
fn a_rule_that_sees_the_balancer_is_unsupported() {
    let haproxy =
        "listen a\nbind :81 accept-proxy\ntcp-request connection reject if { src 10.0.0.9 }\nserver a 10.0.0.1:80";
    for (text, directive) in [
        ("server { listen 80 proxy_protocol; deny 10.0.0.9; root /srv; }", "deny"),
        (
            "stream { server { listen 81 proxy_protocol; deny 10.0.0.9; proxy_pass 10.0.0.1:80; } }",
            "deny",
        ),
        (haproxy, "tcp-request connection"),
    ] {
        assert_eq!(verdict_on(text, directive), (false, "unsupported".to_owned()), "{text}");
    }
}

#[test]
#[ignore = "system: needs haproxy"]
fn a_section_and_its_defaults_have_their_own_acls() {
    let judge = start_haproxy(
        "defaults guarded\nmode http\nacl open path_beg /a /b\nhttp-request deny unless open
         frontend shop from guarded\nbind *:80\nacl open path_beg /b /c\nhttp-request deny unless open\ndefault_backend app
         defaults plain\nmode http\nbackend app from plain\nserver a NODE_A",
    );
    assert_eq!(judge.report["ok"], true, "{}", judge.report["findings"]);

    for (target, status) in [("/a", "403"), ("/b", "200"), ("/c", "403")] {
        assert_eq!(judge.both(&get(target), "status"), [status; 2], "{target}");
    }
}

#[test]
fn a_section_whose_defaults_are_missing_is_unsupported() {
    let text = "listen a from elsewhere\nmode http\nbind :81\nserver a 10.0.0.1:80";
    assert_eq!(verdict_on(text, "listen"), (false, "unsupported".to_owned()));
}

#[test]
#[ignore = "system: needs haproxy"]
fn a_variable_of_setenv_wins_over_its_default() {
    let judge = start_haproxy(
        r#"global
           setenv EVENKEEL_TEST_HIDDEN /staff
           setenv EVENKEEL_TEST_GONE /shop
           unsetenv EVENKEEL_TEST_GONE
           listen shop
           bind *:80
           http-request deny if { path_beg "${EVENKEEL_TEST_HIDDEN-/nothing}" "${EVENKEEL_TEST_GONE-/old}" }
           server a NODE_A"#,
    );
    assert_eq!(judge.report["ok"], true, "{}", judge.report["findings"]);
    assert!(
        judge.report["findings"]
            .to_string()
            .contains("taken to have its default")
    );

    for (target, status) in [
        ("/staff", "403"),
        ("/nothing", "200"),
        ("/shop", "200"),
        ("/old", "403"),
    ] {
        assert_eq!(judge.both(&get(target), "status"), [status; 2], "{target}");
    }
}

#[test]
#[ignore = "system: needs haproxy"]
fn a_refusal_finds_a_member_of_a_list_with_any_spacing() {
    let judge = start_haproxy(
        "listen shop\nbind *:80
         http-request deny if { path /deny } { hdr(x-team) red }
         http-request return status 403 if { path /return } { hdr(x-team) red }
         http-request deny if { path /unless } !{ hdr(x-team) blue }
         http-request allow if !{ hdr(x-team) red }
         http-request deny if { path /allow }
         server a NODE_A",
    );
    assert_eq!(judge.report["ok"], true, "{}", judge.report["findings"]);

    let status_with = |target: &str, list| judge.both(&get(target).with("X-Team", list), "status");
    for target in ["/deny", "/return", "/allow"] {
        for list in ["red", "blue,\tred", "blue,   red", "red \t, blue", "a, \tred\t,b"] {
            assert_eq!(status_with(target, list), ["403"; 2], "{target} {list:?}");
        }
        assert_eq!(status_with(target, "blue, green"), ["200"; 2], "{target}");
    }
    assert_eq!(status_with("/unless", "green, blue"), ["200"; 2]);
    assert_eq!(status_with("/unless", "green, darkblue"), ["403"; 2]);
}

#[test]
#[ignore = "system: needs nginx"]
fn a_null_byte_does_not_hide_the_end_of_a_refused_path() {
    // The first server becomes routes, and the second one a site.
    for pattern in [r"~ \.bak$", "= /db.bak"] {
        let judge = start_nginx(
            "",
            &format!("location {pattern} {{ deny all; }} location / {{ proxy_pass http://NODE_A; }}"),
        );
        for (target, status) in [
            ("/db.bak", "403"),
            ("/db.bak%00", "400"),
            ("/db.bak%00.png", "400"),
            ("/a?b=%00", "200"),
        ] {
            assert_eq!(judge.both(&get(target), "status"), [status; 2], "{pattern} {target}");
        }
    }
}

#[test]
fn two_binds_of_one_port_with_other_rules_are_unsupported() {
    let listen = |second: &str| {
        format!("listen a\nbind :81 ssl crt a.pem\nbind :::81 ssl crt a.pem {second}\nserver a 10.0.0.1:80")
    };
    assert!(verdict_on(&listen("v6only"), "bind").0);
    assert!(!verdict_on(&listen("verify required ca-file ca.pem"), "bind").0);
}
