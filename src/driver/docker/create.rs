//! Creation of containers.

use std::fmt::Display;
use std::path::Path;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};
use serde_json::{Value, json};
use tokio::fs::File;
use tokio::io::AsyncReadExt;

use super::super::effect::{Effect, EffectError};
use super::super::location::ContainerAddresses;
use super::super::owner::ContainerOwner;
use super::Docker;
use super::client::{DockerClient, DockerError};
use super::container::{self, Container, ContainerPhase, NodeContainers};
use super::network::FirstNetwork;
use super::settings::{DockerSettings, DockerSettingsError, PublishMode};
use super::template::ContainerTemplate;

/// The parsed templates of the settings.
#[derive(Debug)]
pub(super) struct ContainerTexts {
    command: Vec<ContainerTemplate>,
    environment: Vec<(String, ContainerTemplate)>,
    labels: Vec<(String, ContainerTemplate)>,
}

impl ContainerTexts {
    pub(super) fn from_settings(settings: &DockerSettings) -> Result<Self, DockerSettingsError> {
        let parse = |key: String, text: &str| {
            text.parse::<ContainerTemplate>().map_err(|error| DockerSettingsError {
                key,
                why: error.to_string(),
            })
        };

        let mut command = Vec::new();
        for (index, word) in settings.command.iter().enumerate() {
            command.push(parse(format!("command[{index}]"), word)?);
        }

        let mut environment = Vec::new();
        for (name, text) in &settings.environment {
            environment.push((name.clone(), parse(format!("environment.{name}"), text)?));
        }

        let mut labels = Vec::new();
        for (name, text) in &settings.labels {
            labels.push((name.clone(), parse(format!("labels.{name}"), text)?));
        }

        Ok(Self {
            command,
            environment,
            labels,
        })
    }

    /// Returns the environment values for this effect. Values that cannot be filled in are left out.
    pub(super) fn environment_values(&self, effect: &Effect) -> impl Iterator<Item = String> {
        self.environment.iter().filter_map(|(_, value)| value.fill(effect).ok())
    }

    /// Returns whether containers get the region of their node, for example to choose a VPN server.
    pub(super) fn use_region(&self) -> bool {
        self.command
            .iter()
            .chain(self.environment.iter().map(|(_, value)| value))
            .any(ContainerTemplate::uses_region)
    }
}

impl Docker {
    /// Returns the container that was created for the plan of this effect. If there is none, creates it with a label
    /// that names `previous`, the container that it replaces.
    pub(super) async fn ensure_own_container(
        &self,
        client: &DockerClient<'_>,
        effect: &Effect,
        containers: &NodeContainers,
        previous: Option<&Container>,
    ) -> Result<Container, EffectError> {
        if let Some(own) = containers
            .own
            .iter()
            .find(|container| container.state != ContainerPhase::Going)
        {
            return Ok(own.clone());
        }

        // Any containers that the plan still has are being removed, but that removal may not have finished.
        self.remove_all(client, &containers.own.iter().collect::<Vec<_>>())
            .await?;

        self.create_container(client, effect, previous).await
    }

    /// Creates the container for an effect. Pulls the image if it is missing, and uses a longer name if the preferred
    /// name is taken.
    async fn create_container(
        &self,
        client: &DockerClient<'_>,
        effect: &Effect,
        previous: Option<&Container>,
    ) -> Result<Container, EffectError> {
        let preferred_name = container::container_name(effect);
        let create_error =
            |why: &dyn Display| EffectError::new(format!("cannot create container {preferred_name}: {why}"));
        let previous_id = previous.map(|previous| previous.id.as_str());

        // Plans of several regions run at once. They must neither choose the same address nor create a network twice.
        let _turn = if self.creates_networks(client) {
            Some(self.address_choice.lock().await)
        } else {
            None
        };
        let network = self
            .ensure_first_network(client, effect)
            .await
            .map_err(|error| create_error(&error))?;
        let body = build_create_request(
            &self.settings,
            &self.texts,
            effect,
            previous_id,
            network.as_ref(),
            &self.owner,
        )
        .map_err(|why| create_error(&why))?;

        let mut created = client.create(&preferred_name, &body).await;
        if created.as_ref().is_err_and(DockerError::is_not_found) && self.is_image_missing(client).await {
            self.pull_missing_image(client)
                .await
                .map_err(|why| create_error(&why))?;
            created = client.create(&preferred_name, &body).await;
        }

        let (id, name) = match created {
            Ok(id) => (id, preferred_name.clone()),
            Err(error) if error.is_conflict() => self
                .resolve_name_conflict(client, effect, &preferred_name, &body)
                .await
                .map_err(|error| create_error(&error))?,
            Err(error) => return Err(create_error(&error)),
        };
        Ok(Container {
            id,
            name,
            node: effect.node.id.clone(),
            plan_id: Some(effect.plan_id),
            before: previous.map(|previous| previous.id.clone()),
            created_s: 0,
            location: ContainerAddresses::default(),
            shares_network: false,
            state: ContainerPhase::New,
            is_healthy: None,
        })
    }

    /// Returns true if the engine confirms that it does not have the image of the settings.
    async fn is_image_missing(&self, client: &DockerClient<'_>) -> bool {
        matches!(client.has_image(&self.settings.image).await, Ok(false))
    }

    /// Reuses the container named `taken_name` if it was made for the same node and plan. Otherwise creates a container
    /// with a longer name. Returns the id and the name of the container.
    async fn resolve_name_conflict(
        &self,
        client: &DockerClient<'_>,
        effect: &Effect,
        taken_name: &str,
        body: &Value,
    ) -> Result<(String, String), DockerError> {
        let node_and_plan = (Some(effect.node.id.clone()), Some(effect.plan_id));
        let name_holder = client.inspect(taken_name).await?;
        if let Some(holder) = name_holder
            && holder.made_for == node_and_plan
        {
            // An earlier request has created the container, and its response was lost.
            return Ok((holder.id, taken_name.to_owned()));
        }

        // The name belongs to a container of a user or of another cluster.
        let longer_name = format!("{taken_name}.{}", self.owner.cluster_id());
        let id = client.create(&longer_name, body).await?;
        Ok((id, longer_name))
    }

    /// Pulls the image of the containers, if the settings permit it.
    async fn pull_missing_image(&self, client: &DockerClient<'_>) -> Result<(), String> {
        let DockerSettings { engine, image, .. } = &self.settings;
        if !self.settings.pull {
            return Err(format!(
                "the Docker engine at {engine} has no image {image}; pull it on this machine, or set pull = true"
            ));
        }

        let cannot_pull = |why: &dyn Display| format!("cannot pull image {image}: {why}");
        let login = match &self.settings.registry_login_file {
            Some(file) => read_registry_login(file, image)
                .await
                .map_err(|why| cannot_pull(&why))?,
            None => None,
        };
        client
            .pull(image, login.as_deref())
            .await
            .map_err(|error| cannot_pull(&error))
    }
}

/// Returns the request that creates the container for an effect, with a label that has the id of the previous one.
/// `network` is its first network. Returns an error if a template cannot be filled in.
fn build_create_request(
    settings: &DockerSettings,
    texts: &ContainerTexts,
    effect: &Effect,
    previous_id: Option<&str>,
    network: Option<&FirstNetwork>,
    owner: &ContainerOwner,
) -> Result<Value, String> {
    let command: Vec<String> = texts
        .command
        .iter()
        .map(|word| word.fill(effect))
        .collect::<Result<_, _>>()?;
    let variable = |(name, value): &(String, ContainerTemplate)| Ok(format!("{name}={}", value.fill(effect)?));
    let environment: Vec<String> = texts.environment.iter().map(variable).collect::<Result<_, String>>()?;
    let mut labels = container::container_labels(effect, previous_id, owner);
    for (name, text) in &texts.labels {
        labels.insert(name.clone(), text.fill(effect)?);
    }

    let port = format!("{}/tcp", settings.port);
    let mut body = json!({
        "Image": settings.image,
        "Env": environment,
        "Labels": labels,
        "ExposedPorts": { (port.as_str()): {} },
        "HostConfig": host_config(settings, &port, network.map(|network| network.name.as_str())),
    });
    if !command.is_empty() {
        body["Cmd"] = json!(command);
    }
    // Old engines accept only one network here. The others are connected before the start.
    if let Some(FirstNetwork {
        name,
        address,
        name_servers,
    }) = network
    {
        if !name_servers.is_empty() {
            body["HostConfig"]["Dns"] = json!(name_servers);
        }

        let mut endpoint = json!({});
        if let Some(address) = address {
            endpoint["IPAMConfig"] = json!({ "IPv4Address": address });
            body["Labels"][container::ADDRESS_LABEL] = json!(address);
        }
        body["NetworkingConfig"] = json!({ "EndpointsConfig": { (name.as_str()): endpoint } });
    }
    Ok(body)
}

/// Returns the host configuration. It has no restart policy, because the cluster decides if and where a node is started
/// again.
fn host_config(settings: &DockerSettings, port: &str, network: Option<&str>) -> Value {
    let device = |path| json!({ "PathOnHost": path, "PathInContainer": path, "CgroupPermissions": "rwm" });
    let devices: Vec<Value> = settings.devices.iter().map(device).collect();
    let mut config = json!({ "Devices": devices, "CapAdd": settings.capabilities });

    if let Some(bytes) = settings.memory_max_bytes {
        config["Memory"] = json!(bytes);
        // Memory and swap together. By default, the engine allows as much swap again.
        config["MemorySwap"] = json!(bytes);
    }
    if let Some(network) = network {
        config["NetworkMode"] = json!(network);
    }
    if let PublishMode::At(ip) = settings.publish {
        // Without a port, the engine selects a free one.
        config["PortBindings"] = json!({ port: [{ "HostIp": ip, "HostPort": "" }] });
    }
    config
}

/// Maximum size of the file in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// The registry of images whose name has none.
const REGISTRY_DEFAULT: &str = "docker.io";

/// Returns the login for the registry of an image as the header `X-Registry-Auth`, or `None` if the file has none.
/// Errors never show the content of the file.
async fn read_registry_login(file: &Path, image: &str) -> Result<Option<String>, String> {
    let mut text = Vec::new();
    let read = async {
        File::open(file)
            .await?
            .take(FILE_BYTES_MAX)
            .read_to_end(&mut text)
            .await
    };
    read.await
        .map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    find_login(&text, image).map_err(|why| format!("{}: {why}", file.display()))
}

/// Looks up the registry of `image` in the text of Docker's `config.json`. Returns its login as the value of the header
/// `X-Registry-Auth`, or `None` if the registry is not listed.
fn find_login(text: &[u8], image: &str) -> Result<Option<String>, String> {
    let config: Value = serde_json::from_slice(text).map_err(|_| "it is not a config.json of Docker")?;
    let registry = registry_of_image(image);
    let mut logins = config["auths"].as_object().into_iter().flatten();
    let Some((address, login)) = logins.find(|(address, _)| registry_of_login(address) == registry) else {
        return Ok(None);
    };

    let credentials = decode_credentials(login).unwrap_or_default();
    let (user, password) = credentials.split_once(':').unwrap_or_default();
    let token = login["identitytoken"].as_str().unwrap_or_default();
    if password.is_empty() && token.is_empty() {
        return Err(format!(
            "the password for {registry} is missing, because a credential helper has it; log in with a file that names \
                no helper: docker --config FOLDER login {registry}"
        ));
    }

    let header = json!({ "username": user, "password": password, "identitytoken": token, "serveraddress": address });
    Ok(Some(BASE64_URL_SAFE.encode(header.to_string())))
}

/// Returns the text "user:password" that the field `auth` of a login holds in Base64.
fn decode_credentials(login: &Value) -> Option<String> {
    let bytes = BASE64_STANDARD.decode(login["auth"].as_str()?).ok()?;
    String::from_utf8(bytes).ok()
}

/// Returns the registry of an image: `registry.example:5000` for `registry.example:5000/team/exit:1`.
fn registry_of_image(image: &str) -> &str {
    let first = image.split_once('/').map(|(first, _)| first);
    first
        .filter(|first| first.contains(['.', ':']) || *first == "localhost")
        .unwrap_or(REGISTRY_DEFAULT)
}

/// Returns the registry of a login, which may be written as a URL.
fn registry_of_login(address: &str) -> &str {
    let address = address.split_once("://").map_or(address, |(_, address)| address);
    match address.split('/').next() {
        Some("index.docker.io") | None => REGISTRY_DEFAULT,
        Some(registry) => registry,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{effect, owner, server};
    use super::*;
    use crate::effect::DriverAction;

    #[test]
    fn containers_with_the_region_in_their_command_or_environment_may_use_it() {
        let plain = DockerSettings::of_image("exit-node:1", 8000);
        let uses_region = |settings: &DockerSettings| ContainerTexts::from_settings(settings).unwrap().use_region();
        assert!(!uses_region(&DockerSettings {
            command: vec!["--name".into(), "{node}".into()],
            ..plain.clone()
        }));
        assert!(uses_region(&DockerSettings {
            command: vec!["--exit={region}".into()],
            ..plain.clone()
        }));
        let environment = [("COUNTRY".to_owned(), "{region}".to_owned())].into();
        assert!(uses_region(&DockerSettings { environment, ..plain }));
    }

    #[test]
    fn a_create_request_has_all_settings_and_the_labels_of_the_plan() {
        let mut settings = DockerSettings::of_image("exit-node:1", 8000);
        settings.command = vec!["--name".into(), "{node}".into()];
        settings.environment.insert("VPN".into(), "{server.host}".into());
        settings.labels.insert("team".into(), "{pool}".into());
        settings.networks = vec!["vpn".into(), "metrics".into()];
        settings.publish = PublishMode::At("127.0.0.1".parse().unwrap());
        settings.devices = vec!["/dev/net/tun".into()];
        settings.capabilities = vec!["NET_ADMIN".into()];
        settings.memory_max_bytes = Some(64 << 20);
        let mut effect = effect(DriverAction::Switch, 42);
        effect.to = Some(server("vpn-3", "10.0.0.3:51820", &[]));
        let texts = ContainerTexts::from_settings(&settings).unwrap();
        let network = FirstNetwork {
            name: "vpn".into(),
            address: None,
            name_servers: Vec::new(),
        };
        let body = build_create_request(&settings, &texts, &effect, None, Some(&network), &owner("ams-1", 7)).unwrap();
        let body = serde_json::to_value(&body).unwrap();
        let expected = serde_json::json!({
            "Image": "exit-node:1",
            "Cmd": ["--name", "us-1"],
            "Env": ["VPN=10.0.0.3"],
            "ExposedPorts": {"8000/tcp": {}},
            "Labels": {
                "team": "exits",
                "evenkeel.node": "us-1",
                "evenkeel.intent": "i42",
                "evenkeel.before": "",
                "evenkeel.term": "3",
                "evenkeel.pool": "exits",
                "evenkeel.region": "us",
                "evenkeel.server": "vpn-3",
                "evenkeel.cluster": "07".repeat(16),
                "evenkeel.peer": "ams-1",
                "evenkeel.data_dir": "8:1:/var/lib/evenkeel/ams-1",
            },
            "HostConfig": {
                "Memory": 67_108_864,
                "MemorySwap": 67_108_864,
                "Devices": [{"PathOnHost": "/dev/net/tun", "PathInContainer": "/dev/net/tun", "CgroupPermissions": "rwm"}],
                "CapAdd": ["NET_ADMIN"],
                "NetworkMode": "vpn",
                "PortBindings": {"8000/tcp": [{"HostIp": "127.0.0.1", "HostPort": ""}]},
            },
            "NetworkingConfig": {"EndpointsConfig": {"vpn": {}}},
        });
        assert_eq!(body, expected);
    }

    #[test]
    fn the_login_is_that_of_the_registry_of_the_image() {
        let auth = |login: &str| json!({ "auth": BASE64_STANDARD.encode(login) });
        let config = json!({ "credsStore": "desktop", "auths": {
            "https://index.docker.io/v1/": auth("ada:hub:1"),
            "registry.example:5000": auth("bob:secret-2"),
            "https://cloud.example": { "auth": auth("0:")["auth"], "identitytoken": "token-3" },
            "helped.example": {},
        } });
        for (image, expected) in [
            ("exit:1", Some(("ada", "hub:1", ""))),
            ("team/exit", Some(("ada", "hub:1", ""))),
            ("docker.io/team/exit", Some(("ada", "hub:1", ""))),
            ("registry.example:5000/exit@sha256:00", Some(("bob", "secret-2", ""))),
            ("cloud.example/a/exit", Some(("0", "", "token-3"))),
            ("registry.example/exit", None),
            ("localhost/exit", None),
        ] {
            let login = find_login(config.to_string().as_bytes(), image).unwrap();
            let login = login.map(|login| {
                serde_json::from_slice::<Value>(&BASE64_URL_SAFE.decode(login).unwrap()).expect("it is JSON")
            });
            let texts = login.as_ref().map(|login| {
                let text = |key: &str| login[key].as_str().expect("it is a text");
                (text("username"), text("password"), text("identitytoken"))
            });
            assert_eq!(texts, expected, "{image}");
        }
        let error = find_login(config.to_string().as_bytes(), "helped.example/exit").unwrap_err();
        assert!(error.contains("docker --config FOLDER login helped.example"), "{error}");
        let error = find_login(b"{\"auths\": secret", "exit").unwrap_err();
        assert!(!error.contains("secret"), "{error}");
    }
}
