//! The input and the output of the command.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use cluster_tests::certificates::Authority;
use cluster_tests::peer::{self, CommandOutput};
use serde_json::Value;
use tempfile::TempDir;

const SERVER: &str =
    "server {\n listen 80;\n server_name shop.test;\n location / { proxy_pass http://10.0.0.1:8000; }\n}\n";
const FRONTEND: &str = "listen shop\n mode http\n bind :80\n server one 10.0.0.1:8000\n";

/// The names of files, with their contents.
type Files<'f> = &'f [(&'f str, &'f [u8])];

struct Folder(TempDir);

impl Folder {
    fn with(files: Files<'_>) -> Self {
        let folder = Self(tempfile::tempdir().expect("a folder"));
        for (name, content) in files {
            let path = folder.0.path().join(name);
            fs::create_dir_all(path.parent().expect("a folder")).expect("can create a folder");
            fs::write(path, content).expect("can write a file");
        }
        folder
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Imports the file `main`.
    fn import(&self, flags: &[&str]) -> CommandOutput {
        peer::evenkeel(
            &[&["import", &self.path("main"), "--output", &self.path("out")], flags].concat(),
            &[],
        )
    }

    /// Returns the catalog without its comments, which name the folder.
    fn catalog(&self) -> String {
        let text = fs::read_to_string(self.path("out/catalog.toml")).expect("a catalog");
        text.lines()
            .filter(|line| !line.starts_with('#') && !line.is_empty())
            .collect::<Vec<_>>()
            .join("\n")
    }
}

fn catalog_of(files: Files<'_>) -> String {
    let folder = Folder::with(files);
    let result = folder.import(&[]);
    assert!(result.status.success(), "{result:?}");
    folder.catalog()
}

#[test]
fn a_server_becomes_a_short_site_in_private_files_that_are_never_replaced() {
    let server = SERVER.replace(
        "proxy_pass",
        "proxy_set_header Host $host; proxy_redirect off; proxy_pass",
    );
    let folder = Folder::with(&[("main", server.as_bytes())]);
    let result = folder.import(&[]);
    assert!(
        result.status.success() && result.out.contains("sudo evenkeel edit"),
        "{result:?}"
    );

    let expected = "[[site]]\nhost = \"shop.test\"\nhttps = false\nnodes = [\"10.0.0.1:8000\"]\nmax_body = \"1MiB\"";
    assert_eq!(folder.catalog(), expected);
    assert_eq!(
        fs::metadata(folder.path("out/catalog.toml"))
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    assert!(
        fs::read_to_string(folder.path("out/settings.toml"))
            .unwrap()
            .contains("buffer_responses = true")
    );

    fs::write(folder.path("main"), FRONTEND).unwrap();
    let again = folder.import(&[]);
    assert!(
        again.status.code() == Some(1) && again.err.contains("--output"),
        "{again:?}"
    );
    assert_eq!(folder.catalog(), expected);
}

#[test]
fn the_failures_after_which_a_request_is_repeated_are_kept() {
    let nginx = |words: &str| SERVER.replace("proxy_pass", &format!("proxy_next_upstream {words}; proxy_pass"));
    let haproxy = |words: &str| format!("{FRONTEND} retry-on {words}\n");
    for (text, expected) in [
        (nginx("error invalid_header http_404"), r#"retry_on = [404, "broken"]"#),
        (nginx("timeout non_idempotent"), r#"retry_on = ["timeout"]"#),
        (nginx("off"), "retries = 0"),
        (
            haproxy("503 all-retryable-errors"),
            r#"retry_on = [500, 502, 503, 504, "broken", "timeout"]"#,
        ),
        (haproxy("conn-failure"), "retry_on = []"),
        (haproxy("none"), "retries = 0"),
    ] {
        let catalog = catalog_of(&[("main", text.as_bytes())]);
        assert!(catalog.contains(expected), "{text}\n{catalog}");
    }
}

#[test]
fn a_missing_root_is_reported_only_if_requests_can_miss_it() {
    for (path, is_reported) in [("/", false), ("/app/", true)] {
        let server = format!("server {{ listen 80; server_name shop.test; location {path} {{ root /srv/www; }} }}");
        let result = Folder::with(&[("main", server.as_bytes())]).import(&["--json"]);
        assert_eq!(result.out.contains("Without a root"), is_reported, "{}", result.out);
    }
}

#[test]
fn a_part_of_a_configuration_is_named_as_one() {
    for (text, is_part) in [(SERVER.to_owned(), true), (format!("http {{ {SERVER} }}"), false)] {
        let result = Folder::with(&[("main", text.as_bytes())]).import(&[]);
        assert_eq!(
            result.out.contains("is a part of a configuration"),
            is_part,
            "{}",
            result.out
        );
    }
}

#[test]
fn files_as_editors_save_them_give_the_same_catalog() {
    for text in [SERVER, FRONTEND] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let forms: [Vec<u8>; 5] = [
            windows.clone().into_bytes(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            [b"# caf\xe9\n", text.as_bytes()].concat(),
            text.replace(' ', "\t").trim_end().into(),
        ];

        let expected = catalog_of(&[("main", text.as_bytes())]);
        assert!(expected.contains("10.0.0.1:8000"));
        for form in forms {
            assert_eq!(catalog_of(&[("main", &form)]), expected);
        }
    }
}

#[test]
fn includes_are_read_from_the_disk_or_from_the_output_of_nginx() {
    let main = "events {}\nhttp { include sites/*.conf; }\n";
    let dump = format!(
        "# configuration file /etc/nginx/nginx.conf:\n{main}\n# configuration file /etc/nginx/sites/a.conf:\n{SERVER}"
    );

    let from_disk = catalog_of(&[
        ("main", main.as_bytes()),
        ("sites/a.conf", SERVER.as_bytes()),
        ("sites/b.bak", b"{"),
    ]);
    assert!(from_disk.contains("host = \"shop.test\""), "{from_disk}");
    assert_eq!(catalog_of(&[("main", dump.as_bytes())]), from_disk);
}

#[test]
fn a_missing_include_closes_its_server_and_fails_the_command() {
    let text = SERVER.replace(" location", " include secret-name.conf;\n sendfile on;\n location");
    let folder = Folder::with(&[("main", text.as_bytes())]);
    let result = folder.import(&["--json"]);
    assert_eq!(result.status.code(), Some(1));
    assert_eq!(
        folder.catalog(),
        "[[site]]\nhost = \"shop.test\"\nhttps = false\nrefuse = 403"
    );

    let report: Value = serde_json::from_str(&result.out).unwrap();
    let first = &report["findings"][0];
    assert_eq!(
        (&first["verdict"], &first["line"], &first["refuses"]),
        (&"unsupported".into(), &4.into(), &true.into())
    );
    assert!(!result.out.contains("secret-name"), "arguments may be secrets");

    let verdicts: Vec<&Value> = report["directives"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| &entry["verdict"])
        .collect();
    assert_eq!(
        verdicts[..5],
        ["translated", "translated", "translated", "unsupported", "unnecessary"]
    );
}

#[test]
fn bad_input_is_refused_with_its_line_and_writes_nothing() {
    let huge = vec![b' '; 8 * 1024 * 1024 + 1];
    let doubling = |next: &str| format!("include {next}; ").repeat(200).into_bytes();
    let cases: [(Files<'_>, &str); 8] = [
        (
            &[("main", b"server {\n listen 80\n}\n")],
            "main:2: the directive does not end with ;",
        ),
        (&[("main", b"\nserver {\n listen 80;\n")], "main:2: the block has no }"),
        (
            &[("main", b"frontend a\n\n bind \":80\n")],
            "main:3: a quotation mark is not closed",
        ),
        (
            &[("main", b"include a;"), ("a", b"\ninclude ./main;")],
            "a:2: this include leads back",
        ),
        (&[("main", &huge)], "more than 8 MiB"),
        (
            &[
                ("main", &doubling("a")),
                ("a", &doubling("b")),
                ("b", &doubling("c")),
                ("c", b""),
            ],
            "more than 8 MiB",
        ),
        (&[("main", b"")], "it has no server"),
        (&[], "No such file"),
    ];

    for (files, expected) in cases {
        let folder = Folder::with(files);
        let result = folder.import(&[]);
        assert!(
            result.status.code() == Some(1) && result.err.contains(expected),
            "{expected}: {result:?}"
        );
        assert!(!fs::exists(folder.path("out")).unwrap());
    }
}

#[test]
fn a_rule_that_routes_would_weaken_refuses_its_block() {
    let server = |lines: &str| format!("server {{ listen 80; {lines} location / {{ proxy_pass http://10.0.0.1; }} }}");
    let listen = |line: &str| format!("listen a\nmode http\nbind :80\n{line}\nserver a 10.0.0.1:80");
    let check = "location = /c { proxy_pass http://10.0.0.2; }";

    for text in [
        server("if ($arg_debug) { return 403; }"),
        server("if ($cookie_Banned = 1) { return 403; }"),
        server("if ($request_method ~ ^P) { return 403; }"),
        server("if ($request_uri ~ union) { return 503; }"),
        server("include /no/such/folder/*.conf;"),
        server("set_real_ip_from 10.0.0.1; allow 192.0.2.1; deny all;"),
        server("location /a { limit_except GET { proxy_pass http://10.0.0.2; } }"),
        server("location /a { root /a; types { image/png png; } }"),
        server("auth_request /c; location = /c { proxy_set_header Cookie a; proxy_pass http://10.0.0.2; }"),
        server(&format!(
            "{check} auth_request /c; location /a {{ root /a; try_files $uri @b; }} location @b {{ auth_request /c/d; proxy_pass http://10.0.0.2; }}"
        )),
        "map $http_a $b { ~.* 1; }".to_owned() + &server("if ($b = '') { return 403; }"),
        "map $http_a $b { SECRET 1; }".to_owned() + &server("if ($http_c) { set $b 1; } if ($b) { return 403; }"),
        server("") + "server { listen [::]:80; server_name a.test; }",
        listen("http-request deny if { method -m beg P }"),
        listen("http-request deny if { hdr(host) -m found }"),
        listen("http-request deny if { urlp(debug) 1 }"),
        listen("tcp-request content reject unless HTTP").replace("http\n", "tcp\n"),
        "frontend a\nbind :80\ndefault_backend b\nbackend b\nmode http\nhttp-request deny\nserver a 10.0.0.1:80"
            .to_owned(),
    ] {
        let folder = Folder::with(&[("main", text.as_bytes())]);
        let result = folder.import(&["--json"]);
        assert!(
            result.status.code() == Some(1) && result.out.contains("\"refuses\":true"),
            "{text}"
        );
        assert!(
            folder.catalog().contains("refuse = 403") && !result.out.contains("SECRET"),
            "{text}"
        );
    }
}

#[test]
fn routes_behind_client_certificates_apply_at_no_listener_of_the_package() {
    let text = SERVER.replace("80;", "443 ssl; ssl_client_certificate ca.pem; ssl_verify_client on;");
    assert!(catalog_of(&[("main", text.as_bytes())]).contains("when.listener = \"port-443-client-certificates\""));
}

#[test]
fn the_certificate_for_unknown_names_stays_the_default() {
    let authority = Authority::new();
    let first = authority.issue_for_days(&["first.test"], 30);
    let second = authority.issue_for_days(&["*.second.test"], 30);
    let server = |flags: &str, file: &str| {
        format!("server {{ listen 443 ssl {flags}; ssl_certificate {file}; ssl_certificate_key {file}; }}")
    };
    let frontend = |flags: &str| format!("{FRONTEND} bind :443 ssl crt first crt second {flags}");

    for (text, default, is_announced) in [
        (server("", "first") + &server("", "second"), Some("first.test"), false),
        (
            server("", "first") + &server("default_server", "second"),
            Some("*.second.test"),
            false,
        ),
        (server("; ssl_reject_handshake on", "first"), None, false),
        (server("", "missing"), None, true),
        (frontend(""), Some("first.test"), false),
        (frontend("strict-sni"), None, false),
    ] {
        let folder = Folder::with(&[
            ("main", text.as_bytes()),
            ("first", first.as_bytes()),
            ("second", second.as_bytes()),
        ]);
        let result = folder.import(&[]);
        let settings = fs::read_to_string(folder.path("out/settings.toml")).unwrap();

        let written = settings
            .split("default = \"")
            .nth(1)
            .and_then(|rest| rest.split('"').next());
        assert_eq!(written, default, "{text}");
        assert_eq!(result.out.contains("tls.default"), is_announced, "{text}");
    }
}

#[test]
fn a_node_that_is_a_listener_of_the_same_file_is_unsupported() {
    let server = |node: &str| SERVER.replace("10.0.0.1:8000", node) + "server { listen 8081; return 204; }";
    let chain = |sends: &str, accepts: &str| {
        format!("listen front\n mode tcp\n bind :443\n server a 127.0.0.1:80 {sends}\n")
            + &FRONTEND.replace(":80\n", &format!(":80 {accepts}\n"))
    };

    for (text, is_loop) in [
        (server("localhost:8081"), true),
        (server("localhost:8082"), false),
        (server("10.0.0.1:8081"), false),
        (chain("", ""), true),
        (chain("send-proxy", "accept-proxy"), false),
    ] {
        let result = Folder::with(&[("main", text.as_bytes())]).import(&[]);
        assert_eq!(result.status.success(), !is_loop, "{text}: {result:?}");
        assert_eq!(result.out.contains("no requests to itself"), is_loop, "{text}");
    }
}

#[test]
fn a_tcp_listener_without_a_default_node_is_valid() {
    let by_name = "stream { map $ssl_preread_server_name $to { a.test 10.0.0.1:443; } \
                   server { listen 8443; ssl_preread on; proxy_pass $to; } }";
    let frontend = |line: &str| format!("frontend a\nmode tcp\nbind :8443\n{line}\nbackend b\nserver a 10.0.0.1:443");

    for text in [
        by_name.to_owned(),
        frontend("use_backend b if { req.ssl_sni -i a.test }"),
        frontend("unknown-keyword\ndefault_backend b"),
    ] {
        let folder = Folder::with(&[("main", text.as_bytes())]);
        folder.import(&[]);
        let settings = fs::read_to_string(folder.path("out/settings.toml")).unwrap();
        fs::write(folder.path("both.toml"), settings + &folder.catalog()).unwrap();

        let checked = peer::evenkeel(&["check", &folder.path("both.toml")], &[]);
        assert!(checked.status.success(), "{text}: {checked:?}");
    }
}

#[test]
fn a_cache_is_translated_unless_nginx_keeps_pages_apart_by_a_rule_of_its_own() {
    let cache_of = |lines: &str| {
        let server = SERVER.replace("proxy_pass", &format!("proxy_cache pages; {lines} proxy_pass"));
        let catalog = catalog_of(&[("main", server.as_bytes())]);
        let keys: Vec<&str> = catalog.lines().filter(|line| line.starts_with("cache")).collect();
        keys.join("; ")
    };

    for (lines, expected) in [
        ("", "cache = true"),
        ("proxy_cache_bypass $http_upgrade;", "cache = true"),
        ("proxy_cache_key $scheme$host$request_uri;", "cache = true"),
        ("proxy_cache_valid 404 1m;", "cache = true"),
        (
            "proxy_cache_valid 200 302 1h; proxy_cache_valid 404 5m;",
            r#"cache = { default = "5m" }"#,
        ),
        (
            "proxy_cache_valid 10m; proxy_cache_use_stale error updating;",
            r#"cache = { default = "10m", stale = "1d" }"#,
        ),
        ("proxy_cache off;", ""),
        ("proxy_cache_valid 1m; proxy_buffering off;", ""),
        ("proxy_cache_key $request_uri$http_x_tenant;", ""),
        ("proxy_no_cache $arg_preview;", ""),
        ("proxy_no_cache 1;", ""),
        ("proxy_cache_bypass $http_upgrade $cookie_session;", ""),
    ] {
        assert_eq!(cache_of(lines), expected, "{lines}");
    }
}
