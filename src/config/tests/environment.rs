//! Settings from the environment and from flags.

use evenkeel_core::model::RegionStrategy;

use super::*;

#[test]
fn the_environment_overrides_the_file_and_flags_override_both() {
    let text = format!(
        r#"[peer]
id = "of-file"
region = "of-file"
[log]
level = "warn"
format = "json"
{GOOD}"#
    );
    let mut sources = sources(&[
        ("EVENKEEL_PEER_ID", "of-environment"),
        ("EVENKEEL_PEER_REGION", "of-environment"),
        ("EVENKEEL_UPSTREAM_IDLE_TIMEOUT", "9s"),
        ("EVENKEEL_PEER_WORKERS", ""),
        ("LOG_LEVEL", "ERROR"),
        ("HOME", "/root"),
    ]);
    sources.flags.id = Some("of-flag".to_owned());
    let loaded = read_text(FileKind::Settings, "evenkeel.toml", &text, None, &sources).unwrap();
    let value = |key: &str| {
        let setting = loaded
            .values
            .iter()
            .find(|setting| setting.key == key)
            .unwrap_or_else(|| panic!("{key}"));
        (setting.value.as_str(), setting.origin.to_string())
    };
    assert_eq!(value("peer.id"), ("\"of-flag\"", "flag --id".to_owned()));
    assert_eq!(
        value("peer.region"),
        ("\"of-environment\"", "environment EVENKEEL_PEER_REGION".to_owned())
    );
    assert_eq!(value("log.level"), ("\"error\"", "environment LOG_LEVEL".to_owned()));
    assert_eq!(value("log.format"), ("\"json\"", "evenkeel.toml line 6".to_owned()));
    assert_eq!(
        value("upstream.idle_timeout"),
        ("\"9s\"", "environment EVENKEEL_UPSTREAM_IDLE_TIMEOUT".to_owned())
    );
    assert_eq!(value("upstream.age_max"), ("\"1h\"", "default".to_owned()));
    assert_eq!(value("peer.workers"), ("1", "this machine".to_owned()));
    assert_eq!(
        value("pool \"web\" node \"web-1\" address"),
        ("\"127.0.0.1:3000\"", "evenkeel.toml line 18".to_owned())
    );
    assert_eq!(value("pool \"web\" health.interval"), ("\"5s\"", "default".to_owned()));
    assert_eq!(loaded.settings.peer.id.as_str(), "of-flag");
    assert_eq!(loaded.settings.log.level, log::LogLevel::Error);

    // The variable with the prefix EVENKEEL_ takes precedence.
    let loaded = with_environment(&text, &[("LOG_LEVEL", "ERROR"), ("EVENKEEL_LOG_LEVEL", "debug")]).unwrap();
    assert_eq!(loaded.settings.log.level, log::LogLevel::Debug);
}

#[test]
fn overridden_values_must_be_valid_too() {
    let text = format!("[peer]\nregion = 5\n{GOOD}");
    let environment = [
        ("EVENKEEL_PEER_REGION", "eu"),
        ("EVENKEEL_PEER_WORKERS", "all"),
        ("EVENKEEL_API_LISTEN", "localhost:80"),
    ];
    let errors = faults(with_environment(&text, &environment)).faults;
    let found: Vec<String> = errors
        .iter()
        .map(|of| format!("{} {} {:?}", of.origin, of.key, of.found))
        .collect();
    let expected = [
        r#"evenkeel.toml line 2 peer.region Some("5")"#,
        r#"environment EVENKEEL_PEER_WORKERS peer.workers Some("all")"#,
        r#"environment EVENKEEL_API_LISTEN api.listen Some("localhost:80")"#,
    ];
    assert_eq!(found, expected);
}

#[test]
fn regional_endpoints_are_enough_to_run_a_peer() {
    let endpoints = (
        "REGIONAL_ENDPOINTS",
        "us-east:https://us.example.com, eu-west:https://eu.example.com",
    );
    let loaded = of_environment(&[endpoints]).unwrap();
    assert_eq!(loaded.warnings, []);
    let peer = loaded.settings.peer;
    let [listener] = &peer.proxy.listeners[..] else {
        panic!("one listener")
    };
    assert_eq!(
        (listener.name.as_str(), listener.address.to_string()),
        ("regions", "127.0.0.1:8000".to_owned())
    );
    assert!(matches!(listener.protocol, Protocol::Http(_)));
    let [pool] = peer.catalog.pools() else {
        panic!("one pool")
    };
    assert_eq!(
        (pool.name.as_str(), pool.host_sent),
        ("regions", HostHeaderSource::Node)
    );
    let nodes: Vec<(String, String, String)> = pool
        .nodes
        .iter()
        .map(|node| {
            (
                node.id.to_string(),
                node.region.as_ref().map(ToString::to_string).unwrap_or_default(),
                node.address.to_string(),
            )
        })
        .collect();
    assert_eq!(
        nodes,
        [
            (
                "us-east-1".into(),
                "us-east".into(),
                "https://us.example.com:443".into()
            ),
            (
                "eu-west-1".into(),
                "eu-west".into(),
                "https://eu.example.com:443".into()
            ),
        ]
    );

    let strategies = |environment: &[(&str, &str)]| {
        let settings = of_environment(environment).unwrap().settings;
        let pool = &settings.peer.catalog.pools()[0];
        (pool.strategy, pool.region_strategy)
    };
    assert_eq!(
        strategies(&[endpoints]),
        (Strategy::HealthScore, RegionStrategy::Nearest)
    );
    assert_eq!(
        strategies(&[
            endpoints,
            ("LOAD_BALANCER_STRATEGY", "random"),
            ("LOAD_BALANCING_STRATEGY", "least_latency")
        ]),
        (Strategy::Random, RegionStrategy::LeastLatency)
    );

    // With a file, the variable adds a pool and no listener.
    let loaded = with_environment(GOOD, &[endpoints]).unwrap();
    assert_eq!(loaded.settings.peer.catalog.pools().len(), 2);
    assert_eq!(loaded.settings.peer.proxy.listeners.len(), 1);
    let is_unused = |loaded: &LoadedSettings| loaded.warnings.iter().any(|warning| warning.key == "pool \"regions\"");
    assert!(is_unused(&loaded), "{:?}", loaded.warnings);
    let forwarding = GOOD.replace("pool = \"web\"", "pool = \"regions\"");
    let loaded = with_environment(&forwarding, &[endpoints]).unwrap();
    assert_eq!(loaded.settings.peer.proxy.listeners[0].pool.as_str(), "regions");
    assert!(!is_unused(&loaded), "{:?}", loaded.warnings);
}

#[test]
fn each_invalid_regional_endpoint_has_its_own_error() {
    let environment = [(
        "REGIONAL_ENDPOINTS",
        "https://us.example.com,us-east,US:https://us.example.com,eu:ftp://eu,as:https://a.example/x,ok:https://o.example,ok:1.2.3.4:5",
    )];
    let found = faults(of_environment(&environment));
    let errors: Vec<(&str, &str)> = found
        .faults
        .iter()
        .map(|fault| (fault.found.as_deref().unwrap_or(""), fault.wrong.as_str()))
        .collect();
    assert_eq!(
        errors,
        [
            (
                "https://us.example.com",
                "it is not a region and an address with a colon between them"
            ),
            ("us-east", "it is not a region and an address with a colon between them"),
            (
                "US:https://us.example.com",
                "the region: 'U' is not allowed in a name; use lower-case letters (a-z), digits, and after the first character also . _ and -"
            ),
            (
                "eu:ftp://eu",
                "the address: unknown scheme \"ftp\"; use host:port, http://host or https://host"
            ),
            (
                "as:https://a.example/x",
                "the address: nothing may follow the port of an address; remove \"/x\""
            ),
            ("ok:1.2.3.4:5", "it contains this region twice"),
        ]
    );
    let file = GOOD.replace("\"web\"", "\"regions\"");
    let found = faults(with_environment(&file, &[("REGIONAL_ENDPOINTS", "us:us.example:80")]));
    assert_eq!(found.faults[0].wrong, "pool regions is defined twice");
    let file = GOOD.replace("web-1", "us-1");
    let found = faults(with_environment(&file, &[("REGIONAL_ENDPOINTS", "us:us.example:80")]));
    assert_eq!(found.faults[0].wrong, "node us-1 is defined twice");
    assert!(of_environment(&[("REGIONAL_ENDPOINTS", ",")]).is_err());
}

#[test]
fn variables_of_other_systems_apply_to_all_pools() {
    let text = format!(
        r#"
        {GOOD}
        [[pool]]
        name = "b"
        strategy = "random"
        health = {{ type = "none" }}
        "#
    );
    for (interval, seconds) in [("30", 30), ("45s", 45), ("2m", 120)] {
        let environment = [("HEALTH_CHECK_INTERVAL", interval), ("LOAD_BALANCER_STRATEGY", "p2c")];
        let loaded = with_environment(&text, &environment).unwrap();
        let pools = loaded.settings.peer.catalog.pools().to_vec();
        assert_eq!(pools[0].checks.first().interval.as_secs(), seconds);
        assert!(pools.iter().all(|pool| pool.strategy == Strategy::PowerOfTwo));
        assert!(
            !loaded
                .values
                .iter()
                .any(|setting| setting.key == "pool \"b\" health.interval"),
            "the interval has no effect on a pool without checks"
        );
    }
    for (name, value) in [
        ("HEALTH_CHECK_INTERVAL", "often"),
        ("HEALTH_CHECK_INTERVAL", "0"),
        ("LOAD_BALANCER_STRATEGY", "best"),
        ("LOAD_BALANCING_STRATEGY", "random"),
        ("LOG_LEVEL", "loud"),
        ("FAILOVER_ENABLED", "often"),
        ("FAILOVER_THRESHOLD", "0"),
        ("LOAD_BALANCER_ENABLED", "false"),
        ("LOAD_BALANCER_ENABLED", "1"),
        ("MAX_NODES_PER_COUNTRY", "0"),
        ("AUTO_SCALE_ENABLED", "2"),
        ("SCALE_UP_THRESHOLD", "NaN"),
        ("SCALE_DOWN_THRESHOLD", "-1"),
    ] {
        let found = faults(with_environment(&text, &[(name, value)]));
        assert_eq!(found.count(), 1, "{found}");
        assert!(found.to_string().starts_with(&format!("environment {name}")), "{found}");
    }
    let loaded = with_environment(&text, &[("SCALE_UP_THRESHOLD", "50")]).unwrap();
    let no_effect = loaded
        .warnings
        .iter()
        .find(|warning| warning.key == "SCALE_UP_THRESHOLD")
        .expect("a warning about the variable");
    assert!(no_effect.message.contains("no pool is scaled"), "{}", no_effect.message);
    let loaded = with_environment(&text, &[("EVENKEEL_FAILOVER_ERRORS_PERCENT", "2.5")]).unwrap();
    assert!((loaded.settings.peer.catalog.region_failover_policy().errors_percent - 2.5).abs() < f64::EPSILON);
    let loaded = with_environment(&text, &[("LOAD_BALANCING_STRATEGY", "weighted")]).unwrap();
    assert_eq!(
        loaded.settings.peer.catalog.pools()[0].region_strategy,
        RegionStrategy::Weighted
    );
}

#[test]
fn comments_after_values_of_other_systems_are_ignored() {
    let endpoints = (
        "REGIONAL_ENDPOINTS",
        "us:us.example:80,eu:eu.example:80  # both regions",
    );
    let environment = [
        endpoints,
        ("HEALTH_CHECK_INTERVAL", "30 # seconds"),
        ("FAILOVER_THRESHOLD", "5\t# failed checks"),
        ("LOAD_BALANCING_STRATEGY", "weighted # or round_robin"),
    ];
    let settings = of_environment(&environment).unwrap().settings;
    let pool = &settings.peer.catalog.pools()[0];
    let check = pool.checks.first();
    assert_eq!(
        (pool.nodes.len(), check.interval.as_secs(), check.fall.get()),
        (2, 30, 5)
    );
    assert_eq!(pool.region_strategy, RegionStrategy::Weighted);
    let found = faults(of_environment(&[endpoints, ("HEALTH_CHECK_INTERVAL", "30#")]));
    assert_eq!(found.faults[0].found.as_deref(), Some("30#"), "{found}");
}

#[test]
fn the_two_variables_for_strategies_are_not_confused() {
    let (of_nodes, of_regions) = ("LOAD_BALANCER_STRATEGY", "LOAD_BALANCING_STRATEGY");
    let hint = "LOAD_BALANCER_STRATEGY selects a node, and LOAD_BALANCING_STRATEGY a region";
    for (name, value) in [(of_nodes, "nearest"), (of_regions, "Least_Connections")] {
        let found = faults(with_environment(GOOD, &[(name, value)]));
        assert_eq!(
            (found.count(), found.faults[0].hint.as_deref()),
            (1, Some(hint)),
            "{found}"
        );
    }
    let warnings = |text: &str, environment: &[(&str, &str)]| {
        let loaded = if text.is_empty() {
            of_environment(environment)
        } else {
            with_environment(text, environment)
        };
        let loaded = loaded.unwrap_or_else(|error| panic!("{error}"));
        loaded.warnings.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let endpoints = ("REGIONAL_ENDPOINTS", "us:us.example:80,eu:eu.example:80");
    let file = format!(
        r#"
        {GOOD}
        region = "us"
        [[pool.node]]
        id = "web-2"
        address = "a:1"
        region = "eu"
        "#
    );
    let file = file.as_str();
    for (text, environment, expected) in [
        (
            GOOD,
            &[(of_regions, "round_robin")][..],
            Some("to select a node, set LOAD_BALANCER_STRATEGY"),
        ),
        (
            "",
            &[endpoints, (of_nodes, "round_robin")][..],
            Some("to select a region, set LOAD_BALANCING_STRATEGY"),
        ),
        (file, &[(of_nodes, "random"), (of_regions, "weighted")][..], None),
        (GOOD, &[(of_nodes, "round_robin")][..], None),
        ("", &[endpoints, (of_regions, "round_robin")][..], None),
        (file, &[(of_nodes, "round_robin")][..], None),
        (
            file,
            &[(of_nodes, "round_robin"), (of_regions, "round_robin")][..],
            None,
        ),
    ] {
        let found = warnings(text, environment);
        let is_expected = match expected {
            Some(end) => found.len() == 1 && found[0].ends_with(end),
            None => found.is_empty(),
        };
        assert!(is_expected, "{environment:?}: {found:?}");
    }
}

#[test]
fn unknown_evenkeel_variables_are_rejected_and_others_ignored() {
    let found = faults(with_environment(
        GOOD,
        &[("EVENKEEL_LOG_LEVLE", "info"), ("EVENKEEL_POOL_WEB", "x")],
    ));
    assert_eq!(
        found.to_string(),
        r#"environment EVENKEEL_LOG_LEVLE
    wrong:   there is no such setting
    hint:    did you mean EVENKEEL_LOG_LEVEL?

environment EVENKEEL_POOL_WEB
    wrong:   there is no such setting
    hint:    listeners, pools, regions, servers and routes can only be set in the settings file

2 errors"#
    );
    let foreign = [
        ("EVENKEEL_API", "10.0.0.1:8080"),
        ("EVENKEEL_PREDECESSOR", "7"),
        ("EVENKEEL_SOAK", "1"),
        ("EVENKEEL_TEST_WRITE", "1"),
        ("EVENKEEL_SERVICE_HOST", "10.0.0.1"),
        ("EVENKEEL_SERVICE_PORT", "80"),
        ("EVENKEEL_SERVICE_PORT_HTTP", "80"),
        ("EVENKEEL_PORT", "tcp://10.0.0.1:80"),
        ("EVENKEEL_PORT_80_TCP_ADDR", "10.0.0.1"),
        ("EVENKEEL_API_SERVICE_HOST", "10.0.0.1"),
        ("FAILOVER_ENABLED", ""),
        ("PATH", "/bin"),
    ];
    assert!(with_environment(GOOD, &foreign).is_ok());
}

#[test]
fn without_settings_the_error_shows_a_minimal_file() {
    let found = faults(load(&SettingsSources::default()));
    let error = found.to_string();
    assert!(
        error.starts_with("no settings file\n    wrong:   the settings have neither a listener nor a pool"),
        "{error}"
    );
    // The minimal file in the error is valid.
    let example: String = error
        .lines()
        .skip_while(|line| !line.contains("[[listener]]"))
        .take_while(|line| !line.contains("REGIONAL_ENDPOINTS"))
        .map(|line| format!("{}\n", line.trim()))
        .collect();
    assert_eq!(of_text(&example).unwrap().settings.peer.catalog.nodes().count(), 1);
}
