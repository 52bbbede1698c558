//! Errors and warnings about settings files.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use evenkeel_testing::without_privileges;

use super::*;

#[test]
fn an_error_shows_the_line_the_value_what_is_allowed_and_the_nearest_name() {
    let expected = r#"evenkeel.toml line 13: pool "web" node "web-1" weigth
    found:   weigth
    wrong:   there is no such key
    allowed: address, backup, check_port, id, labels, max_connections, max_connections_total, region, server, weight
    hint:    did you mean weight?

evenkeel.toml line 15: upstream.idle_timeout
    found:   5m
    wrong:   text must be in quotes
    allowed: a duration from "10ms" to "24h"
    hint:    write "5m", in quotes

2 errors"#;
    assert_eq!(
        faults(of_text(&format!("{GOOD}weigth = 3\n[upstream]\nidle_timeout = 5m"))).to_string(),
        expected
    );
    let expected = "evenkeel.toml line 13
    found:   an error in column 6
    wrong:   it is neither a [section] nor a setting
    hint:    write key = value, put # before a comment, or remove the line

1 error; the rest of the file is checked once the syntax is correct";
    assert_eq!(
        faults(of_text(&format!("{GOOD}peer workers\nweight = 0"))).to_string(),
        expected
    );
}

#[test]
fn all_errors_are_reported_at_once_in_line_order() {
    let text = r#"[peer]
id = 7
workers = 0
drain = "1w"
colour = "red"
[api]
listen = "0.0.0.0:1"
[log]
level = "loud"
format = true
[metrics]
[[listener]]
name = "a"
listen = "127.0.0.1"
pool = "none"
head_timeout = "2 hours"
max_connections = -1
trusted_proxies = ["10.0.0.0/40", "x"]
[[listener]]
name = "a"
[[pool]]
name = "web"
strategy = "nicest"
hash = "header"
exact = "yes"
health = { type = "htp", path = "health", statuses = "2xx", rise = 300 }
sticky = { by = "coockie" }
[[pool.node]]
id = "n 1"
address = "http://n/path"
weight = 1.5
[[pool.node]]
address = "n:99999"
max_connections = 0
"#;
    let found = faults(of_text(text));
    let lines: Vec<u32> = found
        .faults
        .iter()
        .map(|fault| match fault.origin {
            ValueOrigin::File { line, .. } => line,
            _ => panic!("{fault}"),
        })
        .collect();
    assert_eq!(
        lines,
        [
            2, 3, 4, 5, 7, 9, 10, 11, 14, 16, 17, 18, 19, 20, 23, 24, 25, 26, 26, 26, 26, 27, 29, 30, 31, 32, 33, 34
        ],
        "{found}"
    );
    assert!(found.to_string().ends_with("\n\n28 errors"));
    let json = serde_json::to_value(&found).unwrap();
    assert_eq!(
        json["faults"][0]["origin"],
        serde_json::json!({"from": "file", "path": "evenkeel.toml", "line": 2})
    );
    assert_eq!(json["faults"][0]["key"], "peer.id");
}

#[test]
fn a_listener_cannot_use_the_address_of_the_api() {
    for (address, api, is_error) in [
        ("127.0.0.1:8080", "127.0.0.1:8080", true),
        ("0.0.0.0:8080", "127.0.0.1:8080", true),
        ("[::]:8080", "127.0.0.1:8080", true),
        ("0.0.0.0:8080", "[::1]:8080", false),
        ("127.0.0.2:8080", "127.0.0.1:8080", false),
        ("0.0.0.0:8081", "127.0.0.1:8080", false),
        ("127.0.0.1:0", "127.0.0.1:0", false),
    ] {
        let text = format!("api.listen = \"{api}\"\n{GOOD}").replace("127.0.0.1:8000", address);
        assert_eq!(of_text(&text).is_err(), is_error, "{text}");
    }
    let environment = [
        ("REGIONAL_ENDPOINTS", "us:us.example:80"),
        ("EVENKEEL_API_LISTEN", "127.0.0.1:8000"),
    ];
    assert_eq!(
        faults(of_environment(&environment)).faults[0].wrong,
        "the API (api.listen) already uses this address"
    );
}

#[test]
fn warnings_are_shown_with_errors_unless_an_error_causes_them() {
    let output = of_text(&format!(
        r#"{GOOD}[[pool]]
name = "b"
[log]
level = 7"#
    ))
    .unwrap_err()
    .to_string();
    let warning = "warning: evenkeel.toml line 14: pool \"b\": it has no nodes";
    assert!(
        output.starts_with(warning) && output.ends_with("\n\n1 error"),
        "{output}"
    );
    let misspelled = GOOD.replacen("pool = \"web\"", "pool = \"wep\"", 1);
    assert_eq!(
        of_text(&misspelled).unwrap_err().warnings,
        [],
        "the listener refers to this pool"
    );

    let many_pools: String = (0..2_000)
        .map(|n| {
            format!(
                r#"[[pool]]
name = "p{n}"
"#
            )
        })
        .collect();
    let warnings = of_text(&many_pools).unwrap_err().warnings;
    assert_eq!(warnings.len(), evenkeel_core::settings::FAULTS_MAX + 1);
    assert!(
        warnings
            .last()
            .unwrap()
            .message
            .ends_with(" more warnings are not listed")
    );
}

#[test]
fn http_settings_of_a_pool_with_only_tcp_listeners_get_warnings() {
    let pool = r#"[[pool]]
name = "db"
strategy = "consistent_hash"
hash = "header:x-user"
host = "node"
response_timeout = "9s"
accept_invalid_responses = true
node = [{ id = "db-1", address = "127.0.0.1:1" }]
"#;
    let listener = |name: &str, protocol: &str, port: u16| {
        format!(
            r#"[[listener]]
name = "{name}"
protocol = "{protocol}"
pool = "db"
listen = "127.0.0.1:{port}"
"#
        )
    };
    let warnings = |text: &str| of_text(text).unwrap_or_else(|error| panic!("{error}")).warnings;
    let tcp_only = format!("{pool}{}{}", listener("a", "tcp", 1_000), listener("b", "tcp", 1_001));
    let messages: Vec<String> = warnings(&tcp_only).iter().map(ToString::to_string).collect();
    let reason = "it has no effect: it applies to HTTP requests, but only tcp listeners use this pool";
    let expected = [
        (4, "hash"),
        (5, "host"),
        (6, "response_timeout"),
        (7, "accept_invalid_responses"),
    ];
    assert_eq!(
        messages,
        expected.map(|(line, key)| format!("evenkeel.toml line {line}: pool \"db\" {key}: {reason}"))
    );
    assert_eq!(
        warnings(&tcp_only.replace("header:x-user", "client_ip")).len(),
        3,
        "a TCP connection has a client address"
    );
    assert_eq!(
        warnings(&format!(
            "{pool}{}{}",
            listener("a", "tcp", 1_000),
            listener("b", "http", 1_001)
        )),
        []
    );
}

#[test]
fn settings_without_effect_get_warnings() {
    let text = r#"[[pool]]
name = "a"
hash = "uri"
exact = true
strategy = "random"
"#;
    let messages: Vec<String> = of_text(text)
        .unwrap()
        .warnings
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(
        messages,
        [
            "evenkeel.toml line 3: pool \"a\" hash: it has no effect, because only consistent_hash uses it",
            "evenkeel.toml line 4: pool \"a\" exact: it has no effect, because only health_score uses it",
            "evenkeel.toml line 2: pool \"a\": it has no nodes, so requests to it get 503 or a closed connection",
            "evenkeel.toml line 2: pool \"a\": no listener or route uses this pool, so its nodes are only checked",
            "there is no listener, so this peer accepts no traffic",
        ]
    );
}

#[test]
fn errors_about_unreadable_files_name_the_cause() {
    let folder = std::env::temp_dir().join(format!("evenkeel-settings-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let path = folder.join("evenkeel.toml");
    let sources = SettingsSources {
        file: Some(path.clone()),
        ..SettingsSources::default()
    };
    let errors = |sources: &SettingsSources| {
        faults(load(sources))
            .to_string()
            .replace(&folder.display().to_string(), "DIR")
    };

    let error = errors(&sources);
    assert!(
        error.starts_with("DIR/evenkeel.toml\n    wrong:   there is no such file\n    hint:    check the path"),
        "{error}"
    );
    assert!(
        error.contains("create the file; a minimal file for `evenkeel run --config FILE` is:\n"),
        "{error}"
    );
    let by_environment = self::sources(&[("EVENKEEL_CONFIG", &path.display().to_string())]);
    assert!(errors(&by_environment).contains("hint:    EVENKEEL_CONFIG is set to this path; check the path"));
    std::fs::write(folder.join("evenkel.toml"), GOOD).unwrap();
    assert_eq!(
        errors(&sources),
        "DIR/evenkeel.toml\n    wrong:   there is no such file\n    hint:    did you mean evenkel.toml?\n\n1 error"
    );
    let nowhere = SettingsSources {
        file: Some(folder.join("none/evenkeel.toml")),
        ..SettingsSources::default()
    };
    assert!(
        errors(&nowhere).contains("hint:    the folder DIR/none does not exist either"),
        "{}",
        errors(&nowhere)
    );
    std::fs::write(&path, b"# one\n# two \xff\n").unwrap();
    assert_eq!(
        errors(&sources),
        "DIR/evenkeel.toml line 2\n    wrong:   the text is not valid UTF-8 from here on\n    hint:    save it as \
         plain text in UTF-8\n\n1 error"
    );
    std::fs::write(&path, "#\n".repeat(3 * 1024 * 1024)).unwrap();
    assert_eq!(
        errors(&sources),
        "DIR/evenkeel.toml\n    wrong:   it is larger than 4194304 bytes\n    hint:    check that it is the right \
         file\n\n1 error"
    );
    std::fs::write(&path, GOOD).unwrap();
    assert!(load(&sources).is_ok());
    assert!(load(&by_environment).is_ok());
    let directory = SettingsSources {
        file: Some(folder.clone()),
        ..SettingsSources::default()
    };
    assert!(errors(&directory).contains("it is a directory"));
    std::fs::remove_dir_all(&folder).unwrap();
}

#[cfg(feature = "docker")]
#[test]
fn a_docker_driver_requires_an_image_a_port_and_known_placeholders() {
    let driver = |lines: &str| {
        format!(
            r#"
        {GOOD}
        [[driver]]
        name = "exits"
        type = "docker"
        {lines}
        "#
        )
    };
    assert_eq!(faults(of_text(&driver(""))).count(), 2);
    let required = "image = \"vpn:1\"\nport = 8000\n";
    assert!(of_text(&driver(required)).is_ok());
    for lines in [
        "environment = { A = \"{sever.address}\" }",
        "labels = { \"evenkeel.node\" = \"x\" }",
        "networks = [\"host\"]",
        "registry_login_file = \"/no/config.json\"",
    ] {
        let found = faults(of_text(&driver(&format!("{required}{lines}"))));
        assert_eq!(found.count(), 1, "{lines}: {found}");
    }
    let secret = driver(&format!("{required}environment = {{ TOKEN = \"hunter2\" }}"));
    let shown = format!("{:?}", of_text(&secret).unwrap().values);
    assert!(shown.contains("TOKEN") && !shown.contains("hunter2"), "{shown}");
}

#[test]
fn errors_about_forbidden_files_name_what_is_closed() {
    let outer = tempfile::tempdir().unwrap();
    let folder = std::fs::canonicalize(outer.path()).unwrap();
    let set_mode = |path: &Path, mode| std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    set_mode(&folder, 0o711);
    let secret = folder.join("secret");
    std::fs::create_dir(&secret).unwrap();
    let file = secret.join("file.html");
    std::fs::write(&file, "").unwrap();
    let settings = [
        format!("[[listener.error_pages.page]]\nstatus = 404\nfile = {file:?}\n"),
        format!("[listener.tls]\ncertificates = {{ certificate_file = {file:?} }}\n"),
        format!(
            r#"[cluster]
listen = "127.0.0.1:7940"
key_file = {file:?}
"#
        ),
        format!("[geoip]\nfile = {file:?}\n"),
    ];
    let settings = settings.map(|text| GOOD.replacen("\n[[pool]]", &format!("{text}\n[[pool]]"), 1));
    let itself = SettingsSources {
        file: Some(file.clone()),
        ..SettingsSources::default()
    };
    let site = format!(
        r#"{GOOD}[[files]]
name = "site"
root = "{}"
"#,
        secret.join("site").display()
    );
    let hint_for = |closed: &Path, hint: &str| {
        set_mode(closed, 0);
        for text in &settings {
            let error = without_privileges(|| faults(of_text(text)).to_string());
            assert!(
                error.contains("wrong:   permission denied") && error.contains(hint),
                "{hint}: {error}"
            );
        }
        let error = without_privileges(|| faults(load(&itself)).to_string());
        assert!(error.contains(hint), "{hint}: {error}");
    };
    hint_for(
        &file,
        "hint:    give it the group of the user that runs evenkeel, with mode 0640",
    );
    let closed = format!("the folder {} is closed; open it for the user", secret.display());
    hint_for(&secret, &closed);
    let warnings = without_privileges(|| of_text(&site).unwrap().warnings);
    set_mode(&secret, 0o700);
    let warning = format!("this user may not open files in {}, so", secret.display());
    assert!(
        warnings.iter().any(|found| found.to_string().contains(&warning)),
        "{warnings:?}"
    );
}

#[test]
fn a_pool_with_an_undefined_driver_gets_a_warning() {
    let pool = r#"
        [[pool]]
        name = "vpn"
        failover = { driver = "vnp" }
        scaling = { driver = "vpn" }
    "#;
    let driver = r#"
        [[driver]]
        name = "vpn"
        type = "exec"
        command = ["/bin/true"]
    "#;
    let driver_warnings = |text: &str| {
        let loaded = of_text(text).unwrap();
        let messages: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
        messages
            .into_iter()
            .filter(|message| message.contains("[[driver]]"))
            .collect::<Vec<_>>()
    };
    let [warning] = &driver_warnings(&format!("{GOOD}{pool}{driver}"))[..] else {
        panic!()
    };
    assert!(
        warning.contains("pool \"vpn\" failover.driver") && warning.contains("\"vnp\""),
        "{warning}"
    );
    assert!(warning.contains("no node is moved"), "{warning}");
    assert_eq!(driver_warnings(&format!("{GOOD}{pool}")).len(), 2);
    let cluster = r#"
        [cluster]
        listen = "127.0.0.1:0"
        seeds = ["127.0.0.1:7940"]
    "#;
    assert_eq!(
        driver_warnings(&format!("{GOOD}{pool}{cluster}")),
        [""; 0],
        "other peers may define these drivers"
    );
    let [warning] = &driver_warnings(&format!("{GOOD}{pool}{driver}{cluster}"))[..] else {
        panic!()
    };
    assert!(warning.contains("another peer"), "{warning}");
}
