//! Tests the driver against faulty engines. Each test starts its own fake engine with its own responses.
//!
//! A real engine is tested in `cluster-tests/tests/integration/docker_driver.rs`.

mod streams;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};
use evenkeel_core::model::{ClusterId, NodeAddress, PlanId, Term};
use evenkeel_core::sys;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{Docker, DockerSettings};
use crate::effect::{Driver, DriverAction, Effect, EffectError, EffectNode, EffectResult, EffectServer, NodeUsage};
use crate::owner::ContainerOwner;

/// An effect on node `us-1`.
pub(super) fn effect(action: DriverAction, revision: u64) -> Effect {
    Effect {
        action,
        plan_id: PlanId::of_revision(revision),
        term: Term::new(3).unwrap(),
        node: EffectNode {
            id: "us-1".parse().unwrap(),
            pool: "exits".parse().unwrap(),
            region: "us".parse().unwrap(),
            address: Some("10.0.0.9:8000".to_owned()),
        },
        from: None,
        to: None,
        again: false,
    }
}

pub(super) fn server(id: &str, address: &str, labels: &[(&str, &str)]) -> EffectServer {
    EffectServer {
        id: id.parse().unwrap(),
        address: address.to_owned(),
        labels: labels.iter().map(|&(name, text)| (name.into(), text.into())).collect(),
    }
}

/// Returns a peer whose cluster has an id of these bytes.
pub(super) fn owner(peer: &str, cluster: u8) -> ContainerOwner {
    ContainerOwner {
        former_clusters: Arc::new(Vec::new),
        peer: peer.parse().unwrap(),
        folder: format!("8:1:/var/lib/evenkeel/{peer}"),
        cluster: Arc::new(move || Some(ClusterId([cluster; 16]))),
    }
}

/// The reaction of a fake engine to a request.
enum EngineResponse {
    /// Sends a JSON body with this status.
    Json(u16, Value),
    /// Sends these bytes and closes the connection.
    Bytes(Vec<u8>),
    /// Sends these bytes in an endless loop.
    Endless(&'static [u8]),
    /// Sends a JSON body after this time.
    Late(Duration, Value),
    /// Never responds. Pauses the clock of tokio, so that timeouts pass at once.
    Silence,
}

/// A Docker engine that a test controls.
struct FakeEngine {
    address: SocketAddr,
    requests: Arc<Mutex<Vec<String>>>,
}

/// Returns the response to a ping.
fn ping_response(version: &str) -> EngineResponse {
    let head = format!("HTTP/1.1 200 OK\r\nApi-Version: {version}\r\nContent-Length: 2\r\n\r\nOK");
    EngineResponse::Bytes(head.into_bytes())
}

impl FakeEngine {
    /// Starts an engine. `respond` gets `METHOD path`, without the API version, and the number of earlier requests like
    /// it. Pings have a default response.
    async fn start(respond: impl Fn(&str, usize) -> Option<EngineResponse> + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        let respond = Arc::new(respond);
        tokio::spawn(async move {
            let mut counts: HashMap<String, usize> = HashMap::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                let Some(line) = request_line(&mut stream).await else {
                    continue;
                };
                let mut words = line.split(' ');
                let (method, target) = (words.next().unwrap(), words.next().unwrap());
                let login = words.nth(1).map(|login| format!(" {login}")).unwrap_or_default();
                log.lock().unwrap().push(format!("{method} {target}{login}"));
                let path = target.split('?').next().unwrap();
                let path = if path.starts_with("/v1.") {
                    &path[path[1..].find('/').unwrap() + 1..]
                } else {
                    path
                };
                let request = format!("{method} {path}");
                let earlier = counts.entry(request.clone()).or_default();
                let response =
                    respond(&request, *earlier).or_else(|| (request == "GET /_ping").then(|| ping_response("1.41")));
                *earlier += 1;
                tokio::spawn(send_response(
                    stream,
                    response.unwrap_or_else(|| {
                        EngineResponse::Json(500, json!({"message": "the test defines no response to this request"}))
                    }),
                ));
            }
        });
        Self { address, requests }
    }

    fn driver(&self) -> Docker {
        Docker::new(self.settings(), owner("ams-1", 7)).unwrap()
    }

    fn settings(&self) -> DockerSettings {
        let engine = format!("http://{}", self.address).parse().unwrap();
        DockerSettings {
            engine,
            networks: vec!["bridge".to_owned()],
            stop_timeout: Duration::from_secs(1),
            ..DockerSettings::of_image("exit-node", 8000)
        }
    }

    async fn act(&self, effect: &Effect) -> Result<EffectResult, EffectError> {
        self.driver().act(effect).await
    }

    /// Returns all requests so far, as method, target and login for an image registry.
    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

/// Reads the head of a request, and returns its first line with the login for an image registry.
async fn request_line(stream: &mut TcpStream) -> Option<String> {
    let mut head = Vec::new();
    let mut buffer = [0; 4096];
    while !head.windows(4).any(|end| end == b"\r\n\r\n") {
        let read = stream.read(&mut buffer).await.ok().filter(|&read| read > 0)?;
        head.extend_from_slice(&buffer[..read]);
    }
    let head = String::from_utf8(head).unwrap();
    let login = head.lines().find_map(|line| line.strip_prefix("x-registry-auth:"));
    Some(head.lines().next()?.to_owned() + login.unwrap_or_default())
}

async fn send_response(mut stream: TcpStream, response: EngineResponse) {
    match response {
        EngineResponse::Json(status, body) => {
            let body = body.to_string();
            let head = format!("HTTP/1.1 {status} Status\r\nContent-Length: {}\r\n\r\n", body.len());
            let _ = stream.write_all((head + &body).as_bytes()).await;
        }
        EngineResponse::Bytes(bytes) => {
            let _ = stream.write_all(&bytes).await;
        }
        EngineResponse::Endless(bytes) => {
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nApi-Version: 1.41\r\n\r\n").await;
            let many = bytes.repeat(64 * 1024 / bytes.len());
            while stream.write_all(&many).await.is_ok() {}
        }
        EngineResponse::Late(delay, body) => {
            tokio::time::sleep(delay).await;
            Box::pin(send_response(stream, EngineResponse::Json(200, body))).await;
            return;
        }
        EngineResponse::Silence => {
            tokio::time::pause();
            std::future::pending::<()>().await;
        }
    }
    // Unread data would reset the connection when it is closed.
    let _ = stream.shutdown().await;
    let _ = stream.read(&mut [0; 64]).await;
}

const LIST: &str = "GET /containers/json";
const CREATE: &str = "POST /containers/create";
/// Ids of containers.
const NEW: &str = "aaaaaaaaaaaa";
const OLD: &str = "bbbbbbbbbbbb";

fn list_entry(id: &str, node: &str, plan_id: Option<&str>, state: &str) -> Value {
    let mut labels = json!({"evenkeel.node": node});
    if let Some(plan_id) = plan_id {
        labels["evenkeel.intent"] = json!(plan_id);
    }
    json!({"Id": id, "Names": [format!("/{node}.{}", plan_id.unwrap_or("first"))], "Labels": labels, "State": state, "Created": 1})
}

fn inspect_response(id: &str, state: &Value) -> EngineResponse {
    let labels = json!({"evenkeel.node": "us-1", "evenkeel.intent": "i42"});
    let networks = json!({"Networks": {"bridge": {"IPAddress": "172.17.0.2"}}});
    EngineResponse::Json(
        200,
        json!({"Id": id, "State": state, "Config": {"Labels": labels}, "NetworkSettings": networks}),
    )
}

fn healthy_state() -> Value {
    json!({"Status": "running", "Running": true, "Health": {"Status": "healthy"}})
}

/// Starts an engine on which a switch succeeds. `respond_first` can replace its responses.
async fn start_working_engine(
    respond_first: impl Fn(&str, usize) -> Option<EngineResponse> + Send + Sync + 'static,
) -> FakeEngine {
    FakeEngine::start(move |request, earlier| {
        respond_first(request, earlier).or_else(|| match request {
            LIST => Some(EngineResponse::Json(
                200,
                json!([list_entry(OLD, "us-1", None, "running")]),
            )),
            CREATE => Some(EngineResponse::Json(201, json!({"Id": NEW, "Warnings": []}))),
            "POST /containers/bbbbbbbbbbbb/stop" | "POST /containers/aaaaaaaaaaaa/start" => {
                Some(EngineResponse::Bytes(b"HTTP/1.1 204 No Content\r\n\r\n".to_vec()))
            }
            "GET /containers/aaaaaaaaaaaa/json" => Some(inspect_response(NEW, &healthy_state())),
            _ => None,
        })
    })
    .await
}

/// Checks that the switch fails with a message of one line that has this text and the address of the engine.
async fn assert_switch_fails(engine: &FakeEngine, expected: &str) {
    let failed = engine.act(&effect(DriverAction::Switch, 42)).await.expect_err(expected);
    assert!(failed.why.contains(expected), "{expected}: {}", failed.why);
    assert!(
        failed.why.contains(&format!("http://{}", engine.address)),
        "{}",
        failed.why
    );
    assert!(
        !failed.why.chars().any(char::is_control) && failed.why.chars().count() < 2_000,
        "{}",
        failed.why
    );
}

/// The requests of a switch, in order.
const STEPS: [&str; 6] = [
    "GET /_ping",
    LIST,
    CREATE,
    "POST /containers/bbbbbbbbbbbb/stop",
    "POST /containers/aaaaaaaaaaaa/start",
    "GET /containers/aaaaaaaaaaaa/json",
];

#[tokio::test]
async fn requests_to_a_silent_engine_time_out_at_every_step() {
    for step in STEPS {
        let engine = start_working_engine(move |request, _| (request == step).then_some(EngineResponse::Silence)).await;
        let began = sys::now();
        let last = STEPS.last() == Some(&step);
        assert_switch_fails(
            &engine,
            if last {
                "it is not ready after 60 s"
            } else {
                "did not respond within"
            },
        )
        .await;
        // Starting a container may take 60 s, and so may creating one.
        assert!(
            began.elapsed() <= Duration::from_secs(75),
            "{step}: {:?}",
            began.elapsed()
        );
        tokio::time::resume();
    }
}

#[tokio::test]
async fn truncated_and_invalid_responses_are_errors_at_every_step() {
    let rubbish: [(&str, &[u8]); 4] = [
        ("sent an unexpected response", b""),
        ("sent an unexpected response", b"SSH-2.0-OpenSSH_9.2\r\n"),
        (
            "sent an unexpected response",
            b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n[{",
        ),
        (
            "responded with 503: \\u{1b}[31m over there",
            b"HTTP/1.1 503 Busy\r\n\r\n\"\\u{1b}[31m\nover there",
        ),
    ];
    // The last step is repeated until its timeout.
    for step in &STEPS[..5] {
        for (expected, bytes) in rubbish {
            let engine = start_working_engine(move |request, _| {
                (request == *step).then(|| EngineResponse::Bytes(bytes.to_vec()))
            })
            .await;
            let no_body = step.ends_with("stop") || step.ends_with("start");
            if *step == "GET /_ping" && expected.starts_with("responded") {
                assert_switch_fails(
                    &engine,
                    "responded with 503: the ping failed; check that a Docker engine listens there",
                )
                .await;
            } else if *step == "GET /_ping" && bytes.starts_with(b"HTTP") {
                assert_switch_fails(&engine, "its API version is missing").await;
            } else if no_body && bytes.starts_with(b"HTTP/1.1 200") {
                engine
                    .act(&effect(DriverAction::Switch, 42))
                    .await
                    .expect("the body of this response is ignored");
            } else {
                assert_switch_fails(
                    &engine,
                    if expected.starts_with("responded") {
                        "responded with 503: "
                    } else {
                        expected
                    },
                )
                .await;
            }
        }
    }
}

#[tokio::test]
async fn endless_responses_are_cut_off() {
    for (step, bytes) in [
        ("GET /_ping", &b"x: y\r\n"[..]),
        (LIST, &b"[ "[..]),
        (CREATE, &b"{\"Id\": \""[..]),
    ] {
        let engine =
            start_working_engine(move |request, _| (request == step).then_some(EngineResponse::Endless(bytes))).await;
        let outcome = engine.act(&effect(DriverAction::Switch, 42)).await;
        // The driver reads only the head of the response to a ping.
        assert_eq!(outcome.is_ok(), step == "GET /_ping", "{outcome:?}");
        if let Err(failed) = outcome {
            assert!(
                failed.why.contains("its response is longer than 16777216 bytes"),
                "{}",
                failed.why
            );
        }
    }
    let endless_head = FakeEngine::start(|_, _| {
        let mut bytes = b"HTTP/1.1 200 OK\r\n".to_vec();
        bytes.extend(b"X-Field: value\r\n".repeat(1_000_000));
        Some(EngineResponse::Bytes(bytes))
    });
    assert_switch_fails(&endless_head.await, "sent an unexpected response").await;
}

#[tokio::test]
async fn unexpected_json_is_an_error() {
    for (step, body, expected) in [
        (LIST, json!({"not": "a list"}), "sent an unexpected response"),
        (LIST, json!([{"Id": 7}]), "sent an unexpected response"),
        (
            CREATE,
            json!({"Id": "../../images", "Warnings": []}),
            "the id of the new container is missing",
        ),
        (CREATE, json!(null), "sent an unexpected response"),
        (
            "GET /containers/aaaaaaaaaaaa/json",
            json!({"Id": "../x"}),
            "the details of a container are missing",
        ),
    ] {
        let engine =
            start_working_engine(move |request, _| (request == step).then(|| EngineResponse::Json(200, body.clone())))
                .await;
        if step.ends_with("/json") && step != LIST {
            tokio::time::pause();
        }
        assert_switch_fails(&engine, expected).await;
    }
}

#[tokio::test]
async fn containers_of_other_nodes_are_not_touched() {
    let engine = start_working_engine(|request, _| {
        let all = json!([
            list_entry("cccccccccccc", "us-2", Some("i7"), "running"),
            list_entry("dddddddddddd", "us-10", None, "running"),
            {"Id": "eeeeeeeeeeee", "Names": ["/database"], "Labels": {}, "State": "running"},
            {"Id": "ffffffffffff", "Names": null, "Labels": null, "State": null},
        ]);
        (request == LIST).then_some(EngineResponse::Json(200, all))
    })
    .await;
    engine
        .act(&effect(DriverAction::Switch, 42))
        .await
        .expect("the switch succeeds");
    engine
        .act(&effect(DriverAction::Stop, 43))
        .await
        .expect("a stop without containers succeeds");
    let requests = engine.requests();
    for container in ["cccccccccccc", "dddddddddddd", "eeeeeeeeeeee", "ffffffffffff"] {
        assert!(
            !requests.iter().any(|request| request.contains(container)),
            "{requests:?}"
        );
    }
}

/// Adds the labels of an owner to an entry of the list. The cluster has an id of these bytes.
fn owned_entry(mut entry: Value, peer: &str, cluster: u8) -> Value {
    for (label, text) in [
        ("evenkeel.cluster", ClusterId([cluster; 16]).to_string()),
        ("evenkeel.peer", peer.to_owned()),
        ("evenkeel.data_dir", format!("8:1:/var/lib/evenkeel/{peer}")),
    ] {
        entry["Labels"][label] = json!(text);
    }
    entry
}

#[tokio::test]
async fn containers_of_other_clusters_are_not_touched() {
    const FOREIGN: &str = "cccccccccccc";
    // The same plan of the other cluster has created a container for a node with the same name.
    let foreign = || owned_entry(list_entry(FOREIGN, "us-1", Some("i42"), "running"), "fra-1", 8);
    let name_conflict = json!({"message": "Conflict. The container name \"/us-1.i42\" is already in use"});
    let engine = start_working_engine(move |request, earlier| match request {
        LIST => Some(EngineResponse::Json(
            200,
            json!([foreign(), list_entry(OLD, "us-1", None, "running")]),
        )),
        CREATE if earlier == 0 => Some(EngineResponse::Json(409, name_conflict.clone())),
        "GET /containers/us-1.i42/json" => {
            let labels = &foreign()["Labels"];
            let body = json!({"Id": FOREIGN, "State": healthy_state(), "Config": {"Labels": labels}});
            Some(EngineResponse::Json(200, body))
        }
        _ => None,
    });
    let engine = engine.await;
    let driver = engine.driver();
    driver
        .act(&effect(DriverAction::Switch, 42))
        .await
        .expect("the switch succeeds");
    let nodes = driver.usage().await.expect("the engine lists its containers");
    assert_eq!(nodes.len(), 1);
    let requests = engine.requests();
    assert!(
        requests
            .iter()
            .any(|request| request.contains(&format!("/create?name=us-1.i42.{}", "07".repeat(16))))
    );
    assert!(
        requests.iter().any(|request| request.contains(&format!("/{OLD}/stop"))),
        "{requests:?}"
    );
    assert!(
        !requests.iter().any(|request| request.contains(FOREIGN)),
        "{requests:?}"
    );
}

#[tokio::test]
async fn containers_belong_to_their_cluster_and_after_a_cleared_data_folder_to_their_peer() {
    let entry = || list_entry(OLD, "us-1", Some("i42"), "running");
    for (entry, expected) in [
        (entry(), Some(Some(42))),
        (owned_entry(entry(), "fra-1", 7), Some(Some(42))),
        (owned_entry(entry(), "ams-1", 8), Some(None)),
        (owned_entry(entry(), "fra-1", 8), None),
    ] {
        let list = json!([entry]);
        let engine =
            FakeEngine::start(move |request, _| (request == LIST).then(|| EngineResponse::Json(200, list.clone())));
        let driver = engine.await.driver();
        let containers = driver.connect().await.unwrap().list_all().await.unwrap();
        let plan = containers.first().map(|container| container.plan_id);
        assert_eq!(plan, expected.map(|plan| plan.map(PlanId::of_revision)), "{entry}");
    }
}

#[tokio::test]
async fn containers_from_before_the_data_folder_was_cleared_are_replaced() {
    for (node, is_replaced) in [
        ("us-1", true),
        ("exits-i812", true),
        ("exits-2", false),
        ("web-i812", false),
    ] {
        let mut left = owned_entry(list_entry(OLD, node, Some("i42"), "running"), "ams-1", 8);
        left["Labels"]["evenkeel.before"] = json!("");
        let engine = start_working_engine(move |request, _| match request {
            LIST => Some(EngineResponse::Json(200, json!([left]))),
            "DELETE /containers/bbbbbbbbbbbb" => {
                Some(EngineResponse::Bytes(b"HTTP/1.1 204 No Content\r\n\r\n".to_vec()))
            }
            _ => None,
        });
        let engine = engine.await;
        let driver = engine.driver();
        driver
            .act(&effect(DriverAction::Start, 42))
            .await
            .expect("the start succeeds");
        let requests = engine.requests();
        let steps = ["/create", "/bbbbbbbbbbbb/stop", "DELETE", "/aaaaaaaaaaaa/start"];
        let positions = steps.map(|part| requests.iter().position(|request| request.contains(part)));
        assert_eq!(positions[1].is_some(), is_replaced, "{node}: {requests:?}");
        assert!(positions.iter().flatten().is_sorted(), "{node}: {requests:?}");
    }
}

#[tokio::test]
async fn too_many_containers_of_a_node_are_an_error() {
    let engine = start_working_engine(|request, _| {
        let many: Vec<Value> = (0..65)
            .map(|number| list_entry(&format!("c{number}"), "us-1", Some("i7"), "exited"))
            .collect();
        (request == LIST).then(|| EngineResponse::Json(200, json!(many)))
    })
    .await;
    assert_switch_fails(&engine, "more than 64 containers have the label evenkeel.node=us-1").await;
    assert_eq!(
        engine.requests().len(),
        2,
        "there must be no request after the ping and the list"
    );
}

#[tokio::test]
async fn the_driver_uses_the_lower_api_version_of_both_sides() {
    for (offered, path) in [
        ("1.41", "/v1.41/"),
        ("1.99", "/v1.53/"),
        ("2.0", "/v1.53/"),
        ("1.9", "/v1.9/"),
    ] {
        let engine =
            start_working_engine(move |request, _| (request == "GET /_ping").then(|| ping_response(offered))).await;
        engine
            .act(&effect(DriverAction::Switch, 42))
            .await
            .expect("the switch succeeds");
        assert!(
            engine.requests()[1].starts_with(&format!("GET {path}")),
            "{:?}",
            engine.requests()
        );
    }
    for invalid in ["", "1", "one.two", "-1.41"] {
        assert_switch_fails(
            &start_working_engine(move |request, _| (request == "GET /_ping").then(|| ping_response(invalid))).await,
            "API version is missing",
        )
        .await;
    }
}

#[tokio::test]
async fn a_missing_image_is_pulled_once_if_pull_is_set() {
    let missing = || EngineResponse::Json(404, json!({"message": "No such image: exit-node:latest"}));
    let start_engine_with_pull = |pull_output: &'static str| {
        start_working_engine(move |request, earlier| match request {
            CREATE if earlier == 0 => Some(missing()),
            "GET /images/exit-node/json" => Some(missing()),
            "POST /images/create" => Some(EngineResponse::Bytes(
                format!("HTTP/1.1 200 OK\r\n\r\n{pull_output}").into_bytes(),
            )),
            _ => None,
        })
    };
    let engine = start_engine_with_pull("{\"status\":\"Pulling\"}\r\n{\"status\":\"Done\"}\r\n").await;
    assert_switch_fails(
        &engine,
        "has no image exit-node; pull it on this machine, or set pull = true",
    )
    .await;

    let engine = start_engine_with_pull("{\"status\":\"Pulling\"}\r\n{\"status\":\"Done\"}\r\n").await;
    let folder = tempfile::tempdir().unwrap();
    let login_file = folder.path().join("config.json");
    let auth = BASE64_STANDARD.encode("ada:hub-1");
    std::fs::write(
        &login_file,
        json!({"auths": {"https://index.docker.io/v1/": {"auth": auth}}}).to_string(),
    )
    .unwrap();
    let settings = DockerSettings {
        pull: true,
        registry_login_file: Some(login_file),
        ..engine.settings()
    };
    let driver = Docker::new(settings, owner("ams-1", 7)).unwrap();
    driver
        .act(&effect(DriverAction::Switch, 42))
        .await
        .expect("the switch succeeds after the pull");
    let pulls: Vec<String> = engine
        .requests()
        .into_iter()
        .filter(|request| request.contains("/images/create"))
        .collect();
    assert_eq!(pulls.len(), 1);
    assert!(
        pulls[0].contains("fromImage=exit-node") && pulls[0].contains("tag=latest"),
        "only one tag may be pulled: {pulls:?}"
    );
    let login = BASE64_URL_SAFE
        .decode(pulls[0].rsplit(' ').next().unwrap())
        .expect("the request has a login");
    assert_eq!(serde_json::from_slice::<Value>(&login).unwrap()["password"], "hub-1");

    let engine = start_engine_with_pull("{\"errorDetail\":{\"message\":\"denied\"},\"error\":\"denied\"}\r\n").await;
    let driver = Docker::new(
        DockerSettings {
            pull: true,
            ..engine.settings()
        },
        owner("ams-1", 7),
    )
    .unwrap();
    let failed = driver
        .act(&effect(DriverAction::Switch, 42))
        .await
        .expect_err("the pull is denied");
    assert!(
        failed.why.contains("cannot pull image exit-node") && failed.why.contains("denied"),
        "{}",
        failed.why
    );
    assert!(
        !engine.requests().iter().any(|request| request.contains("/stop")),
        "no container may be stopped"
    );
}

#[tokio::test]
async fn a_name_conflict_is_accepted_if_the_container_is_of_the_same_plan() {
    let name_conflict = || {
        EngineResponse::Json(
            409,
            json!({"message": "Conflict. The container name \"/us-1.i42\" is already in use"}),
        )
    };
    let engine = start_working_engine(move |request, _| match request {
        CREATE => Some(name_conflict()),
        "GET /containers/us-1.i42/json" => Some(inspect_response(NEW, &json!({"Status": "created"}))),
        _ => None,
    });
    let done = engine
        .await
        .act(&effect(DriverAction::Switch, 42))
        .await
        .expect("an earlier request created the container");
    assert_eq!(done.address.as_deref(), Some("172.17.0.2:8000"));
}

#[tokio::test]
async fn a_container_that_does_not_become_ready_is_an_error() {
    let start_engine_with_state = |state: Value| {
        start_working_engine(move |request, _| {
            (request == "GET /containers/aaaaaaaaaaaa/json").then(|| inspect_response(NEW, &state))
        })
    };
    for (state, expected) in [
        (
            json!({"Status": "running", "Health": {"Status": "unhealthy"}}),
            "it is unhealthy",
        ),
        (
            json!({"Status": "exited", "ExitCode": 137, "OOMKilled": true}),
            "it was killed because it ran out of memory",
        ),
        (
            json!({"Status": "exited", "ExitCode": 3}),
            "it exited with code 3; its log is empty or cannot be read",
        ),
    ] {
        assert_switch_fails(&start_engine_with_state(state).await, expected).await;
    }
    for (state, expected) in [
        (
            json!({"Status": "running", "Health": {"Status": "starting"}}),
            "its health check still reports that it is starting",
        ),
        (json!({"Status": "restarting"}), "it is restarting"),
        (json!({"Status": "paused"}), "it is paused"),
    ] {
        let engine = start_engine_with_state(state).await;
        let settings = DockerSettings {
            start_timeout: Duration::from_secs(2),
            ..engine.settings()
        };
        let failed = Docker::new(settings, owner("ams-1", 7))
            .unwrap()
            .act(&effect(DriverAction::Switch, 42))
            .await
            .expect_err(expected);
        assert!(
            failed.why.contains("it is not ready after 2 s") && failed.why.contains(expected),
            "{}",
            failed.why
        );
    }
    let gone = start_working_engine(|request, _| {
        let is_inspect = request == "GET /containers/aaaaaaaaaaaa/json";
        is_inspect.then(|| EngineResponse::Json(404, json!({"message": "No such container"})))
    });
    let failed = gone
        .await
        .act(&effect(DriverAction::Switch, 42))
        .await
        .expect_err("the container is gone");
    assert!(failed.why.contains("before it was ready"), "{}", failed.why);
}

#[tokio::test]
async fn the_driver_waits_for_a_removal_that_is_in_progress() {
    let engine = FakeEngine::start(|request, earlier| match request {
        LIST => Some(EngineResponse::Json(
            200,
            json!([list_entry(OLD, "us-1", Some("i1"), "removing")]),
        )),
        "DELETE /containers/bbbbbbbbbbbb" => Some(EngineResponse::Json(
            409,
            json!({"message": "removal of container is already in progress"}),
        )),
        "GET /containers/bbbbbbbbbbbb/json" if earlier < 2 => {
            Some(inspect_response(OLD, &json!({"Status": "removing"})))
        }
        "GET /containers/bbbbbbbbbbbb/json" => Some(EngineResponse::Json(404, json!({"message": "No such container"}))),
        _ => None,
    });
    let engine = engine.await;
    let done = engine
        .act(&effect(DriverAction::Stop, 42))
        .await
        .expect("the removal finishes");
    assert_eq!(done.note, "us-1.i1 removed");
}

#[tokio::test]
async fn usage_is_reported_in_time_even_if_some_stats_are_missing() {
    let cpu = json!({"cpu_usage": {"total_usage": 1}, "system_cpu_usage": 1, "online_cpus": 2});
    let engine = FakeEngine::start(move |request, _| match request {
        LIST => Some(EngineResponse::Json(
            200,
            json!([
                list_entry("a1", "us-1", Some("i1"), "running"),
                list_entry("a2", "us-1", Some("i2"), "running"),
                list_entry("b1", "us-2", None, "running"),
                list_entry("c1", "us-3", None, "exited"),
                {"Id": "d1", "Names": ["/d1"], "Labels": {"evenkeel.node": "us-4"}, "State": "running", "Health": {"Status": "healthy"}},
            ]),
        )),
        "GET /containers/a2/stats" => Some(EngineResponse::Json(
            200,
            json!({"cpu_stats": cpu, "memory_stats": {"usage": 2_500_000}}),
        )),
        "GET /containers/b1/stats" => Some(EngineResponse::Silence),
        _ => None,
    });
    let engine = engine.await;
    let began = sys::now();
    let used = engine.driver().usage().await.expect("the engine lists its containers");
    assert!(
        began.elapsed() < Duration::from_secs(10),
        "it has waited for the timeout of a read"
    );
    let reported: Vec<(&str, Option<f64>, Option<bool>)> = used
        .iter()
        .map(
            |NodeUsage {
                 node,
                 memory_mb,
                 is_healthy,
                 ..
             }| (node.as_str(), *memory_mb, *is_healthy),
        )
        .collect();
    assert_eq!(
        reported,
        [
            ("us-1", Some(2.5), None),
            ("us-2", None, None),
            ("us-4", None, Some(true))
        ]
    );
    assert!(
        !engine.requests().iter().any(|request| request.contains("/a1/")),
        "only the latest container of a node is measured"
    );
}

/// Before Docker 24, an engine measures its containers once a second, and requests wait for that.
#[tokio::test]
async fn all_containers_of_a_slow_engine_are_measured() {
    const CONTAINERS: usize = 60;
    let id = |number: usize| format!("a{number}");
    let list: Vec<Value> = (0..CONTAINERS)
        .map(|number| list_entry(&id(number), &format!("us-{number}"), None, "running"))
        .collect();
    let engine = FakeEngine::start(move |request, _| match request {
        LIST => Some(EngineResponse::Json(200, json!(list))),
        _ if request.ends_with("/stats") => Some(EngineResponse::Late(
            Duration::from_secs(1),
            json!({"memory_stats": {"usage": 1_000_000}}),
        )),
        _ => None,
    });
    let used = engine
        .await
        .driver()
        .usage()
        .await
        .expect("the engine lists its containers");
    assert_eq!(
        used.iter().filter(|node| node.memory_mb == Some(1.0)).count(),
        CONTAINERS
    );
}

#[tokio::test]
async fn usage_fails_if_the_container_list_times_out() {
    let engine = FakeEngine::start(|request, _| (request == LIST).then_some(EngineResponse::Silence)).await;
    let failed = engine.driver().usage().await.expect_err("the engine does not respond");
    assert!(failed.why.contains("did not respond within 2 s"), "{}", failed.why);
}

#[tokio::test]
async fn a_server_with_a_port_is_probed_over_tcp() {
    let driver = Docker::new(DockerSettings::of_image("exit-node", 8000), owner("ams-1", 7)).unwrap();
    let probe = async |server: Option<EffectServer>| {
        driver
            .act(&Effect {
                to: server,
                ..effect(DriverAction::Probe, 42)
            })
            .await
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    for host in ["127.0.0.1", "localhost"] {
        let done = probe(Some(server("vpn-3", &format!("{host}:{port}"), &[])))
            .await
            .expect("the server listens");
        assert_eq!(done.note, format!("server vpn-3 accepts connections at {host}:{port}"));
    }
    drop(listener);
    let failed = probe(Some(server("vpn-3", &format!("127.0.0.1:{port}"), &[])))
        .await
        .expect_err("the server does not listen");
    assert!(
        failed
            .why
            .starts_with(&format!("cannot connect to server vpn-3 at 127.0.0.1:{port}: ")),
        "{}",
        failed.why
    );
    for (server, why) in [
        (Some(server("vpn-3", "127.0.0.1", &[])), "has no port"),
        (None, "the plan has no server"),
    ] {
        let done = probe(server).await.expect("a skipped probe is no error");
        assert!(
            done.note.starts_with("not probed: ") && done.note.contains(why),
            "{}",
            done.note
        );
    }
}

#[tokio::test]
async fn a_server_probe_times_out_after_three_seconds() {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    socket.listen(0).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    // This connection fills the backlog, so that later ones get no response.
    let _waits = TcpStream::connect(address).await.unwrap();
    let probe = Effect {
        to: Some(server("vpn-3", &address.to_string(), &[])),
        ..effect(DriverAction::Probe, 42)
    };
    let driver = Docker::new(DockerSettings::of_image("exit-node", 8000), owner("ams-1", 7)).unwrap();
    tokio::time::pause();
    let began = sys::now();
    let failed = driver.act(&probe).await.expect_err("the server does not respond");
    assert!(failed.why.ends_with("no response within 3 s"), "{}", failed.why);
    assert!(began.elapsed() < Duration::from_secs(4));
}

#[test]
fn socket_addresses_are_valid_node_addresses() {
    for address in ["127.0.0.1:32768", "[fd00::2]:8000"] {
        assert_eq!(
            address
                .parse::<SocketAddr>()
                .unwrap()
                .to_string()
                .parse::<NodeAddress>()
                .unwrap()
                .to_string(),
            address
        );
    }
}

#[test]
fn secrets_do_not_include_public_texts() {
    let mut settings = DockerSettings::of_image("exit-node", 8000);
    let environment = [
        ("TOKEN", "t0k3n-of-all"),
        ("VPN", "{server.address}"),
        ("WHERE", "{node} in {region}"),
        ("KEY", "{server.labels.key}"),
        ("URL", "https://me:hunter2@{server.host}/"),
        ("SERVER", "vpn-3-of-us"),
    ];
    settings.environment = environment
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    let driver = Docker::new(settings, owner("ams-1", 7)).unwrap();
    let secrets = |effect: &Effect| {
        let mut secrets = driver.secrets(effect);
        secrets.retain(|secret| !effect.is_public_text(secret));
        secrets.sort();
        secrets
    };
    let without_server = effect(DriverAction::Start, 42);
    assert_eq!(secrets(&without_server), ["t0k3n-of-all", "us-1 in us", "vpn-3-of-us"]);
    let to = server("vpn-3-of-us", "10.0.0.3:51820", &[("key", "abcdefgh=")]);
    let effect = Effect {
        to: Some(to),
        ..without_server
    };
    assert_eq!(
        secrets(&effect),
        [
            "abcdefgh=",
            "https://me:hunter2@10.0.0.3/",
            "t0k3n-of-all",
            "us-1 in us"
        ]
    );
}

#[tokio::test]
async fn cpu_usage_is_relative_to_the_limit_of_the_container() {
    // The container uses all of its limit of 1.5 of 48 CPUs.
    let stats = |seconds: u64| {
        let usage = json!({"total_usage": seconds * 1_500_000_000});
        json!({"cpu_stats": {"cpu_usage": usage, "system_cpu_usage": seconds * 48_000_000_000, "online_cpus": 48}})
    };
    let engine = FakeEngine::start(move |request, earlier| match request {
        LIST => Some(EngineResponse::Json(
            200,
            json!([list_entry("a1", "us-1", Some("i1"), "running")]),
        )),
        "GET /containers/a1/json" => Some(EngineResponse::Json(
            200,
            json!({"Id": "a1", "HostConfig": {"NanoCpus": 1_500_000_000}}),
        )),
        "GET /containers/a1/stats" => Some(EngineResponse::Json(200, stats(1 + earlier as u64))),
        _ => None,
    });
    let engine = engine.await;
    let driver = engine.driver();
    assert_eq!(
        driver.usage().await.expect("the engine lists its containers")[0].cpu_percent,
        None,
        "one sample is not enough"
    );
    let measured = async {
        loop {
            if let Some(percent) = driver.usage().await.expect("the engine lists its containers")[0].cpu_percent {
                return percent;
            }
        }
    };
    assert_eq!(
        tokio::time::timeout(Duration::from_secs(30), measured).await,
        Ok(100.0),
        "the usage is known after two samples"
    );
    let inspections = engine
        .requests()
        .iter()
        .filter(|request| request.ends_with("/a1/json"))
        .count();
    assert_eq!(inspections, 1, "the limit is read only once");
}
