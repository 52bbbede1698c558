//! The programs in `examples/`, which show how to use Evenkeel as a library: they build, run, and print what they
//! promise.

use std::time::Duration;

use cluster_tests::node::TestNode;
use cluster_tests::peer::write_settings;
use cluster_tests::process::{Process, Spawn};
use cluster_tests::raw::get_once;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use cluster_tests::{binary, ports};
use rustix::process::Signal;

use crate::embedding;

/// Maximum duration of a program that waits for two elections.
const ELECTIONS_LIMIT: Duration = Duration::from_secs(60);

/// Starts an example with a settings file. It ends with the returned process.
fn start(example: &str, settings: &Settings) -> Process {
    let program = binary::build_example(example);
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = write_settings(folder.path(), &settings.evenkeel_toml());
    Spawn::new(example, &program, Signal::KILL).arg(file).start(folder)
}

/// Waits until a program has printed `text` this many times.
#[track_caller]
fn wait_printed(program: &mut Process, text: &str, times: usize) {
    program.wait_log(text, WAIT_TIMEOUT, |log| {
        (log.matches(text).count() >= times).then_some(())
    });
}

#[test]
fn the_front_page_and_the_manual_begin_with_the_first_example() {
    let example = include_str!("../../../examples/first_service.rs");
    let code = &example[example.find("#[tokio::main]").unwrap()..];
    let front_page = include_str!("../../../src/lib.rs")
        .replace("//! ", "")
        .replace("//!", "");
    assert!(front_page.contains(code) && include_str!("../../../docs/manual/embedding.md").contains(code));
}

#[test]
fn a_shop_takes_the_stock_of_its_own_region_while_there_is_one() {
    let (program, seed) = (binary::build_example("shop"), ports::free().to_string());
    let start = |service: &str, region: &str, listen: &str| {
        let spawn = Spawn::new(service, &program, Signal::KILL).args([service, region, listen, "0", &seed]);
        let mut process = spawn.start(tempfile::tempdir().unwrap());
        let address = process.wait_log("an address", WAIT_TIMEOUT, |log| {
            log.trim().rsplit(' ').next()?.parse().ok()
        });
        (process, address)
    };
    let (_far, (_orders, orders)) = (start("stock", "us", &seed), start("orders", "eu", "127.0.0.1:0"));
    let order = || get_once(orders, "/").unwrap().text();
    assert_eq!(
        order(),
        "Ordered in eu, from the stock in us
"
    );
    let (mut near, _) = start("stock", "eu", "127.0.0.1:0");
    wait_until("the near stock", || {
        order()
            == "Ordered in eu, from the stock in eu
"
    });
    near.signal(Signal::INT);
    while near.exited().is_none() {
        assert!(order().starts_with("Ordered in eu"));
    }
    assert_eq!(
        order(),
        "Ordered in eu, from the stock in us
"
    );
}

#[test]
fn a_grpc_client_prints_the_status_of_a_server() {
    let (program, runtime) = (
        binary::build_example("grpc_client"),
        tokio::runtime::Runtime::new().unwrap(),
    );
    let (peer, _registration) = runtime.block_on(async {
        let peer = embedding::builder("server", &[]).start().await.unwrap();
        let server = axum::Router::new().fallback_service(tonic_health::server::health_reporter().1);
        let registration = peer
            .register("stock", embedding::serve(server).await.port())
            .await
            .unwrap();
        (peer, registration)
    });
    let spawn = Spawn::new("client", &program, Signal::KILL).args(["stock", &embedding::address_of(&peer).to_string()]);
    let mut client = spawn.start(tempfile::tempdir().unwrap());
    assert_eq!(
        (client.wait(WAIT_TIMEOUT).success(), client.log().as_str()),
        (
            true,
            "stock: SERVING
"
        )
    );
}

#[test]
fn a_cluster_in_one_process_replaces_its_leader() {
    let program = binary::build_example("cluster_in_one_process");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut program = Spawn::new("cluster_in_one_process", &program, Signal::KILL).start(folder);
    let status = program.wait(ELECTIONS_LIMIT);
    let log = program.log();
    assert!(status.success(), "{log}");
    let leaders: Vec<&str> = log.lines().filter_map(|line| line.strip_prefix("Leader: ")).collect();
    assert!(matches!(leaders[..], [first, next] if first != next), "{log}");
}

#[test]
fn an_mqtt_client_leaves_a_broker_that_fails_and_returns_when_it_is_back() {
    let [first, second] = [ports::free(), ports::free()];
    let broker = TestNode::start_at("mqtt-1", first);
    let backup = TestNode::start_at("mqtt-2", second);
    let pool = Pool::new("mqtt").unchecked().node(&first.to_string(), &[]);
    let pool = pool.node(&second.to_string(), &["backup = true"]);
    let mut client = start(
        "mqtt_brokers",
        &Settings {
            pools: vec![pool],
            ..Settings::default()
        },
    );
    wait_printed(&mut client, "Using broker mqtt-1", 1);

    drop(broker);
    wait_printed(&mut client, "Broker mqtt-1 has closed the connection", 1);
    wait_printed(&mut client, "Using broker mqtt-2", 1);
    drop(backup);
    wait_printed(&mut client, "Broker mqtt-2 has closed the connection", 1);

    let used = client.log().matches("Using broker mqtt-1").count();
    let _broker = TestNode::start_at("mqtt-1", first);
    wait_printed(&mut client, "Using broker mqtt-1", used + 1);
}
