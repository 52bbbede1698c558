//! Containers that restart and get other addresses from the container engine.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use cluster_tests::docker::Engine;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{pause, wait_until};
use evenkeel::sys;

/// Number of runs of the test, for unique names.
static RUNS: AtomicUsize = AtomicUsize::new(0);

/// The health checks are HTTP requests, which every container answers. Only the engine knows which container has which
/// address.
#[test]
#[ignore = "system: needs docker"]
fn no_client_reaches_another_region_when_containers_swap_addresses() {
    run_beside_others(|| {
        let engine = Engine::here();
        // Each run needs its own containers.
        let own = format!("{}-{}", std::process::id(), RUNS.fetch_add(1, Relaxed));
        let network = format!("evenkeel-swap-{own}");
        engine.make_network(&network);
        let names = ["us", "jp"].map(|region| format!("{region}-exit-{own}"));
        let containers = names.each_ref().map(|name| {
            let options = ["--network", &network, "--entrypoint", "/test-node"];
            let label = format!("evenkeel.node={name}");
            let run = ["run", "--detach", "--name", name, "--label", &label];
            let command = [engine.image(), "--listen", "0.0.0.0:8000", "--name", name];
            engine
                .run(run.into_iter().chain(options).chain(command))
                .trim()
                .to_owned()
        });
        let address = |container: &String| {
            engine.inspect(container)["NetworkSettings"]["Networks"][&network]["IPAddress"]
                .as_str()
                .unwrap()
                .to_owned()
        };
        let before = containers.each_ref().map(address);

        let mut pool = Pool::new("exits").checked("{ type = \"http\", interval = \"250ms\", rise = 1, fall = 1 }");
        for (ip, region) in before.iter().zip(["us", "jp"]) {
            pool = pool.node(&format!("{ip}:8000"), &[&format!("region = {region:?}")]);
        }
        for (node, name) in pool.nodes.iter_mut().zip(&names) {
            node.id.clone_from(name);
        }
        let routes = ["us", "jp"].map(|region| {
            format!(
                r#"
                [[route]]
                name = "{region}"
                when = {{ host = "{region}.test" }}
                then = {{ pool = "exits", region = "{region}", strict = true }}
                "#
            )
        });
        let driver = format!(
            r#"
            [[driver]]
            name = "docker"
            type = "docker"
            image = {:?}
            port = 8000
            networks = [{network:?}]
            "#,
            engine.image()
        );
        let toml = Settings::default().serve("http", pool).evenkeel_toml();
        let peer = Peer::start_file(&format!("{toml}\n{}\n{driver}", routes.concat()), &[]);
        // Returns the name of the container that serves a client of this region; `None` if the request is rejected.
        let serving_container = |region: &str| {
            let request = format!("GET / HTTP/1.1\r\nHost: {region}.test\r\nConnection: close\r\n\r\n");
            let response = RawClient::connect(peer.listener("exits"))
                .request(&request)
                .ok()
                .filter(|response| response.status == 200);
            response.map(|response| response.text().trim().to_owned())
        };
        let serving_containers = || ["us", "jp"].map(serving_container);
        let own = names.each_ref().map(|name| Some(name.clone()));
        wait_until("each region to be served by its own container", || {
            serving_containers() == own
        });

        let is_restarted = AtomicBool::new(false);
        thread::scope(|scope| {
            for (region, name) in ["us", "jp"].into_iter().zip(&names) {
                let (serving_container, is_restarted) = (&serving_container, &is_restarted);
                scope.spawn(move || {
                    while !is_restarted.load(Relaxed) {
                        pause(Duration::from_millis(5));
                        assert!(
                            serving_container(region).is_none_or(|container| container == *name),
                            "a container of another region served a client"
                        );
                    }
                });
            }
            engine.kill(&containers[1]);
            engine.kill(&containers[0]);
            engine.run(["start", &containers[1]]);
            engine.run(["start", &containers[0]]);
            let began = sys::now();
            // The clients continue to send requests during this time.
            while serving_containers() != own && began.elapsed() < Duration::from_secs(20) {}
            is_restarted.store(true, Relaxed);
        });
        let after = containers.each_ref().map(address);
        assert_eq!(
            (&after[0], &after[1]),
            (&before[1], &before[0]),
            "the engine must assign addresses in the order of starts"
        );
        assert_eq!(serving_containers(), own);
        let shown = peer.get(&format!("/api/v1/nodes/{}", names[0])).text();
        assert!(shown.contains(&after[0]), "{shown}");
    });
}
