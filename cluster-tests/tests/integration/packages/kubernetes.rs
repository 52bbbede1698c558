//! Tests of the files for Kubernetes and Prometheus: they match their schemas, and the pods, Prometheus and the
//! autoscaler work together.
//!
//! No Kubernetes runs here. The pods are containers of one Docker network. Docker's DNS server answers for an alias
//! with the addresses of all containers that have it, as that of Kubernetes does for a headless Service.

use std::ffi::OsStr;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::docker::Engine;
use cluster_tests::load::{Load, Plan};
use cluster_tests::package::{Cleanup, SOURCE, own_name, package};
use cluster_tests::process::{Process, Spawn};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use cluster_tests::{binary, need, ports};
use rustix::process::Signal;
use serde_json::Value;

use super::peer_states;

/// The name of the sample application in the settings of the peers.
const APPLICATION: &str = "web.default.svc.cluster.local";

/// Returns the path of a file below `deploy/`.
fn deployed(file: &str) -> PathBuf {
    Path::new(SOURCE).join("deploy").join(file)
}

/// Returns a program that `.ci/run` installs in `target/python`.
#[track_caller]
fn python(program: &str) -> Command {
    let path = need::installed(&format!("python/bin/{program}"));
    Command::new(path)
}

/// Reads the documents of a YAML file.
#[track_caller]
fn yaml(file: &Path) -> Vec<Value> {
    const READ: &str = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(open(sys.argv[1])))))";
    let output = python("python")
        .args([OsStr::new("-c"), OsStr::new(READ), file.as_os_str()])
        .output()
        .expect("Python runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// Returns the first item of a list with this value of a key.
#[track_caller]
fn item<'v>(list: &'v Value, key: &str, value: &Value) -> &'v Value {
    let found = list
        .as_array()
        .and_then(|items| items.iter().find(|item| item[key] == *value));
    found.unwrap_or_else(|| panic!("no item has the {key} {value}"))
}

/// Runs `deploy/kubernetes/secrets`, and writes the Secrets to a file.
#[track_caller]
fn make_secrets(folder: &Path) -> PathBuf {
    need::program("openssl");
    let mut script = Command::new(deployed("kubernetes/secrets"));
    let output = script
        .env("EVENKEEL", binary::evenkeel())
        .stdin(Stdio::null())
        .output()
        .expect("the script runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let file = folder.join("secrets.yaml");
    fs::write(&file, output.stdout).expect("a temporary folder takes a file");
    file
}

/// Writes the files of a Secret to a folder, as Kubernetes mounts it.
#[track_caller]
fn mount(secret: &Value, folder: &Path) {
    fs::create_dir_all(folder).expect("a temporary folder takes a folder");
    // Kubernetes lets the group of the pod read them. Here, that takes everybody.
    let allow =
        |path: &Path, mode| fs::set_permissions(path, PermissionsExt::from_mode(mode)).expect("the test owns the file");
    allow(folder, 0o755);
    for (name, content) in secret["data"].as_object().expect("a Secret has data") {
        let content = STANDARD
            .decode(content.as_str().expect("data is text"))
            .expect("data is Base64");
        let file = folder.join(name);
        fs::write(&file, content).expect("a temporary folder takes a file");
        allow(&file, 0o444);
    }
}

#[test]
#[ignore = "system: needs openssl"]
fn the_manifests_match_their_schemas() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let secrets = make_secrets(folder.path());
    let entries = deployed("kubernetes").read_dir().expect("a folder");
    let files = entries.map(|entry| entry.expect("a file").path());
    let manifests = files.filter(|file| file.extension().is_some_and(|extension| extension == "yaml"));
    for file in manifests.chain([secrets]) {
        let mut validate = python("kubernetes-validate");
        let output = validate
            .args(["--strict"])
            .arg(&file)
            .output()
            .expect("kubernetes-validate runs");
        let messages = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{}: {messages}", file.display());
    }
}

#[test]
#[ignore = "system: needs Python packages"]
fn names_are_consistent_across_the_files() {
    let read = |file: &str| yaml(&deployed(file));
    let documents = Value::from(read("kubernetes/evenkeel.yaml"));
    let first = |file: &str| read(file).swap_remove(0);
    let (scaler, adapter) = (first("kubernetes/hpa.yaml"), first("prometheus/adapter.yaml"));
    let (rules, prometheus) = (
        first("prometheus/evenkeel.rules.yml"),
        first("prometheus/prometheus.yml"),
    );

    // Prometheus finds the pods by the port `api` of the headless Service.
    let set = &item(&documents, "kind", &"StatefulSet".into())["spec"];
    let mut services = documents
        .as_array()
        .expect("documents")
        .iter()
        .filter(|document| document["kind"] == "Service");
    let service = services.find(|service| service["metadata"]["name"] == set["serviceName"]);
    let service = service.expect("the StatefulSet has a headless Service");
    assert_eq!(service["spec"]["clusterIP"], "None");
    let container = &set["template"]["spec"]["containers"][0];
    let port = item(&service["spec"]["ports"], "name", &"api".into());
    assert_eq!(
        port["port"],
        item(&container["ports"], "name", &"api".into())["containerPort"]
    );
    let name = service["metadata"]["name"].as_str().expect("a name");
    let job = &prometheus["scrape_configs"][0];
    let record = format!("_api._tcp.{name}.default.svc.cluster.local");
    assert_eq!(job["dns_sd_configs"][0]["names"][0], record.as_str());
    assert_eq!(
        job["tls_config"]["server_name"], name,
        "the certificate of the pods has this name"
    );

    // The autoscaler asks the adapter for the metric that the adapter reads from a recorded series.
    let rule = &adapter["externalRules"][0];
    let metric = &scaler["spec"]["metrics"][0]["external"]["metric"];
    assert_eq!(metric["name"], rule["name"]["as"]);
    let recorded = rules["groups"]
        .as_array()
        .expect("groups")
        .iter()
        .flat_map(|group| group["rules"].as_array());
    let recorded = recorded
        .flatten()
        .find(|known| known["record"] == rule["seriesQuery"])
        .expect("a rule records the series");
    // The series has one label, by which the autoscaler chooses, and the adapter must not ask for another.
    assert!(
        recorded["expr"]
            .as_str()
            .is_some_and(|expression| expression.starts_with("sum by (pool) ("))
    );
    assert!(
        metric["selector"]["matchLabels"]
            .as_object()
            .expect("labels")
            .keys()
            .eq(["pool"])
    );
    assert_eq!(rule["resources"]["namespaced"], false);
}

#[test]
#[ignore = "system: needs Python packages"]
fn pods_accept_connections_until_kubernetes_notices_their_shutdown() {
    /// Default of `peer.drain`, in seconds.
    const DRAIN_S: u64 = 30;
    let documents = Value::from(yaml(&deployed("kubernetes/evenkeel.yaml")));
    let pod = &item(&documents, "kind", &"StatefulSet".into())["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    let announce = &item(&container["env"], "name", &"EVENKEEL_PEER_ANNOUNCE".into())["value"];
    let announce_s: u64 = announce
        .as_str()
        .and_then(|time| time.strip_suffix('s')?.parse().ok())
        .expect("seconds");
    let seconds = |value: &Value| value.as_u64().expect("a number");
    let probe = &container["readinessProbe"];
    assert!(announce_s > seconds(&probe["periodSeconds"]) * seconds(&probe["failureThreshold"]));
    assert!(announce_s + DRAIN_S < seconds(&pod["terminationGracePeriodSeconds"]));
}

#[test]
#[ignore = "system: needs Python packages"]
fn the_pods_are_allowed_in_namespaces_with_the_restricted_standard() {
    let documents = Value::from(yaml(&deployed("kubernetes/evenkeel.yaml")));
    let pod = &item(&documents, "kind", &"StatefulSet".into())["spec"]["template"]["spec"];
    let (of_pod, of_container) = (&pod["securityContext"], &pod["containers"][0]["securityContext"]);
    assert_eq!(of_pod["runAsNonRoot"], true);
    assert_eq!(of_pod["seccompProfile"]["type"], "RuntimeDefault");
    assert_eq!(of_container["allowPrivilegeEscalation"], false);
    assert_eq!(of_container["capabilities"]["drop"][0], "ALL");
}

/// The pods of the StatefulSet, as containers.
struct Pods {
    names: Vec<String>,
    addresses: Vec<IpAddr>,
    /// The container in the manifest.
    container: Value,
}

impl Pods {
    /// Starts an application and three pods in a network of their own, with the settings, variables and Secrets of the
    /// manifest.
    fn start(cleanup: &mut Cleanup<'_>, documents: &Value, secrets: &Value, folder: &Path) -> Self {
        let engine = cleanup.engine;
        let (network, image, application) = (own_name("pods"), own_name("pod"), own_name("application"));
        cleanup.images.push(image.clone());
        package(&["--tag", &image, "image"]);
        engine.run(["network", "create", &network]);
        cleanup.networks.push(network.clone());
        let alias = ["--network", &network, "--network-alias", APPLICATION];
        cleanup.start(
            &application,
            &[&alias[..], &[engine.image(), "--listen", "0.0.0.0:80"]].concat(),
        );

        let set = &item(documents, "kind", &"StatefulSet".into())["spec"];
        let pod = &set["template"]["spec"];
        let settings = folder.join("evenkeel.toml");
        let text = item(documents, "kind", &"ConfigMap".into())["data"]["evenkeel.toml"]
            .as_str()
            .expect("settings");
        fs::write(&settings, text).expect("a temporary folder takes a file");
        fs::set_permissions(&settings, PermissionsExt::from_mode(0o444)).expect("the test owns the file");
        let keys = folder.join("keys");
        for source in item(&pod["volumes"], "name", &"keys".into())["projected"]["sources"]
            .as_array()
            .expect("a list")
        {
            let of_name = |secret: &&Value| secret["metadata"]["name"] == source["secret"]["name"];
            let mut secrets = secrets.as_array().expect("documents").iter();
            mount(
                secrets
                    .find(of_name)
                    .unwrap_or_else(|| panic!("the script makes no {source}")),
                &keys,
            );
        }

        let container = &pod["containers"][0];
        let mut options = vec![
            "--read-only".to_owned(),
            "--tmpfs=/tmp".to_owned(),
            "--cap-drop=ALL".to_owned(),
        ];
        options.push(format!("--network={network}"));
        options.push(format!(
            "--network-alias={}",
            set["serviceName"].as_str().expect("a name")
        ));
        options.push(format!(
            "--volume={}:/etc/evenkeel/evenkeel.toml:ro",
            settings.display()
        ));
        options.push(format!("--volume={}:/keys:ro", keys.display()));
        for variable in container["env"].as_array().expect("variables") {
            let (name, value) = (
                variable["name"].as_str().expect("a name"),
                variable["value"].as_str().unwrap_or_default(),
            );
            // Only Kubernetes knows the address of a pod before it starts. Without it a peer finds its own.
            if !value.is_empty() && !value.contains("$(") {
                options.push(format!("--env={name}={value}"));
            }
        }
        let names: Vec<String> = (0..3).map(|number| own_name(&format!("pod-{number}"))).collect();
        for (number, name) in names.iter().enumerate() {
            let host_name = format!("--hostname=evenkeel-{number}");
            let options = options.iter().map(String::as_str);
            let arguments: Vec<&str> = options.chain([host_name.as_str(), &image]).collect();
            cleanup.start(name, &arguments);
        }
        let address = |name: &String| {
            let address = &engine.inspect(name)["NetworkSettings"]["Networks"][&network]["IPAddress"];
            address
                .as_str()
                .and_then(|address| address.parse().ok())
                .expect("a container has an address")
        };
        let addresses = names.iter().map(address).collect();
        Self {
            names,
            addresses,
            container: container.clone(),
        }
    }

    /// Returns the addresses of a port of the pods, by its name in the manifest.
    fn port(&self, name: &str) -> Vec<SocketAddr> {
        let port = item(&self.container["ports"], "name", &name.into())["containerPort"].as_u64();
        let port = port.and_then(|port| u16::try_from(port).ok()).expect("a port");
        self.addresses
            .iter()
            .map(|&address| SocketAddr::new(address, port))
            .collect()
    }

    /// Sends the request of a probe to every pod. Like Kubernetes, it connects to the IP address and does not verify
    /// the certificate.
    fn succeeds(&self, probe: &str) -> bool {
        let request = &self.container[probe]["httpGet"];
        let text = |key: &str| request[key].as_str().unwrap_or_default();
        let scheme = if text("scheme") == "HTTPS" { "https" } else { "http" };
        self.port(text("port")).into_iter().all(|address| {
            let mut curl = Command::new(need::find("curl").expect(".ci/run installs curl"));
            curl.args(["--silent", "--fail", "--insecure", "--max-time", "3"]);
            let output = curl.arg(format!("{scheme}://{address}{}", text("path"))).output();
            output.expect("curl runs").status.success()
        })
    }
}

/// A Prometheus with the files of `deploy/prometheus`.
struct Prometheus {
    promtool: PathBuf,
    listen: SocketAddr,
    _process: Process,
}

impl Prometheus {
    /// Starts one. Two things differ from the files: the addresses of the pods, because Docker's DNS server has no SRV
    /// records, and the intervals, so that the test takes less time.
    fn start(program: &Path, promtool: PathBuf, secret: &Value, pods: &[SocketAddr]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let read = |file: &str| fs::read_to_string(deployed("prometheus").join(file)).expect("a file of deploy/");
        let write = |file: &str, text: &str| {
            fs::write(folder.path().join(file), text.replace("10s", "1s")).expect("a temporary folder takes a file");
        };
        mount(secret, &folder.path().join("evenkeel"));
        write("evenkeel.rules.yml", &read("evenkeel.rules.yml"));
        let settings = read("prometheus.yml");
        let (before, _) = settings
            .split_once("    dns_sd_configs:")
            .expect("it finds the pods by DNS");
        let targets: Vec<String> = pods.iter().map(|pod| format!("\"{pod}\"")).collect();
        write(
            "prometheus.yml",
            &format!(
                "{before}    static_configs: [{{ targets: [{}] }}]\n",
                targets.join(", ")
            ),
        );

        let listen = ports::free();
        let process = Spawn::new("prometheus", program, Signal::TERM)
            .arg(format!(
                "--config.file={}",
                folder.path().join("prometheus.yml").display()
            ))
            .arg(format!("--storage.tsdb.path={}", folder.path().join("data").display()))
            .arg(format!("--web.listen-address={listen}"))
            .start(folder);
        Self {
            promtool,
            listen,
            _process: process,
        }
    }

    /// Whether an expression has a result now.
    fn has(&self, expression: &str) -> bool {
        let mut promtool = Command::new(&self.promtool);
        let output = promtool
            .args(["query", "instant", &format!("http://{}", self.listen), expression])
            .output();
        let output = output.expect("promtool runs");
        output.status.success() && !output.stdout.trim_ascii().is_empty()
    }
}

#[test]
#[ignore = "system: needs prometheus"]
fn pods_form_a_cluster_and_provide_the_metric_for_the_autoscaler() {
    let (program, promtool) = (need::program("prometheus"), need::program("promtool"));
    let engine = Engine::here();
    let folder = tempfile::tempdir().expect("a temporary folder");
    let secrets = make_secrets(folder.path());
    let secrets = Value::from(yaml(&secrets));
    let read = |file: &str| Value::from(yaml(&deployed(file)));
    let mut cleanup = Cleanup::new(&engine);
    let pods = Pods::start(&mut cleanup, &read("kubernetes/evenkeel.yaml"), &secrets, folder.path());

    let expected: Vec<_> = (0..3)
        .map(|number| (format!("evenkeel-{number}"), "alive".to_owned()))
        .collect();
    for pod in &pods.names {
        wait_for("three pods that see each other alive", WAIT_TIMEOUT, || {
            (peer_states(&engine.try_run(["exec", pod, "evenkeel", "peers", "--json"])) == expected).then_some(())
        });
    }
    wait_until("a leader", || {
        engine
            .try_run(["exec", &pods.names[0], "evenkeel", "api", "/api/v1/leader"])
            .contains("\"id\"")
    });
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        wait_until(probe, || pods.succeeds(probe));
    }

    let of_metadata = |secret: &&Value| secret["metadata"]["name"] == "evenkeel-prometheus";
    let secret = secrets
        .as_array()
        .expect("documents")
        .iter()
        .find(of_metadata)
        .expect("a Secret for Prometheus");
    let prometheus = Prometheus::start(&program, promtool, secret, &pods.port("api"));
    wait_until("every pod to be scraped", || {
        prometheus.has("sum(up{job=\"evenkeel\"}) == 3")
    });
    // The query that the adapter sends to Prometheus for the autoscaler.
    let rule = &read("prometheus/adapter.yaml")[0]["externalRules"][0];
    let labels = &read("kubernetes/hpa.yaml")[0]["spec"]["metrics"][0]["external"]["metric"]["selector"]["matchLabels"];
    let text = |value: &Value| value.as_str().expect("text").to_owned();
    let query = text(&rule["metricsQuery"])
        .replace("<<.Series>>", &text(&rule["seriesQuery"]))
        .replace("<<.LabelMatchers>>", &format!("pool=\"{}\"", text(&labels["pool"])));
    wait_until("a series without connections", || {
        prometheus.has(&format!("{query} == 0"))
    });
    let request = "GET /delay/1000 HTTP/1.1\r\nHost: test\r\n\r\n".to_owned();
    let load = Load::start(&Plan {
        request,
        ..Plan::busy(pods.port("http")[0], 3)
    });
    wait_until("connections in the series", || prometheus.has(&format!("{query} > 0")));
    load.stop();
}
