//! Settings of the Docker driver, and their validation.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use evenkeel_core::model::NodeAddress;
use evenkeel_core::model::bounds::{DRIVER_TEXT_BYTES_MAX, DRIVER_TEXTS_MAX};
use evenkeel_core::settings::{
    Bool, FILE, Field, SettingType, Text, TextTable, ValueError, check_length, defaults, duration, integer, quote,
    section,
};
use evenkeel_core::sys::command::Program;

use super::container::LABEL_PREFIX;
use super::template::ContainerTemplate;

/// Default socket of a Docker engine.
const SOCKET_DEFAULT: &str = "/var/run/docker.sock";
/// Maximum length of an image name, in bytes.
const IMAGE_BYTES_MAX: usize = 512;
/// Maximum number of command arguments, variables, labels, devices and capabilities, each.
const ENTRIES_MAX: usize = 256;
/// Maximum number of networks of a container.
const NETWORKS_MAX: usize = 16;
/// Maximum length of the name of a variable, label, network, device or capability, in bytes.
const NAME_BYTES_MAX: usize = 256;
/// Minimum start timeout: one second to detect a process that exits at once, and one more.
const START_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// Maximum start and stop timeout.
const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
/// Minimum memory limit that an engine accepts.
const MEMORY_BYTES_MIN: u64 = 6 * 1024 * 1024;
/// Networks in which a container has no address of its own, so it cannot be a node.
const NETWORKS_WITHOUT_ADDRESS: [&str; 2] = ["host", "none"];

/// The address of a Docker engine. Access to it is equivalent to root access to its machine.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum EngineAddress {
    /// A Unix socket of this machine.
    Socket(PathBuf),
    /// HTTP over TCP without encryption, for an address on loopback or a proxy that restricts requests.
    Http(NodeAddress),
}

impl Default for EngineAddress {
    fn default() -> Self {
        Self::Socket(SOCKET_DEFAULT.into())
    }
}

impl fmt::Display for EngineAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(path) => write!(f, "unix://{}", path.display()),
            Self::Http(address) => write!(f, "http://{}:{}", address.host, address.port),
        }
    }
}

/// The reason why a text is not the address of an engine.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum EngineAddressError {
    /// The text is neither a path nor an address.
    #[error(
        "it is not the address of a Docker engine; write \"unix:///var/run/docker.sock\", or \"http://127.0.0.1:2375\""
    )]
    Form,
    /// TLS is not supported.
    #[error(
        "connections to a Docker engine cannot use TLS; write the path of its socket, or http://host:port of a proxy \
         on this machine"
    )]
    Tls,
}

impl FromStr for EngineAddress {
    type Err = EngineAddressError;

    fn from_str(text: &str) -> Result<Self, EngineAddressError> {
        let path = text.strip_prefix("unix://").unwrap_or(text);
        if path.starts_with('/') && !path.contains('\0') {
            return Ok(Self::Socket(path.into()));
        }

        match text.split_once("://") {
            // The port is required. Without one, 80 is hardly what the user means.
            Some(("http" | "tcp", rest)) => {
                let address: NodeAddress = rest
                    .strip_suffix('/')
                    .unwrap_or(rest)
                    .parse()
                    .map_err(|_| EngineAddressError::Form)?;
                if address.tls {
                    Err(EngineAddressError::Tls)
                } else {
                    Ok(Self::Http(address))
                }
            }
            Some(("https", _)) => Err(EngineAddressError::Tls),
            _ => Err(EngineAddressError::Form),
        }
    }
}

/// The address at which a node is reachable.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum PublishMode {
    /// The address of the container on its first network. Peers on other machines need a route to it.
    Nowhere,
    /// This address of the machine, with a free port that the engine selects at each start.
    At(IpAddr),
}

impl EngineAddress {
    /// Setting type for the address of an engine.
    pub const SETTING: Text<Self> =
        Text::parsed("the path of a socket, \"unix:///var/run/docker.sock\", or \"http://host:port\"");
}

const IMAGE: Text<String> = Text::new(
    "a string of at most 4096 bytes",
    |text| (Program::WORDS.0.parse)(check_length(text, 1, DRIVER_TEXT_BYTES_MAX)?),
    quote,
);
const LABELS: TextTable<String> = TextTable::new("{ team = \"vpn\" }", DRIVER_TEXTS_MAX, DRIVER_TEXT_BYTES_MAX);
const MEGABYTE: u64 = 1_000_000;

const PUBLISH: Text<PublishMode> = Text::new(
    "\"container\", or an IP address of this machine",
    |text| match text {
        "container" => Ok(PublishMode::Nowhere),
        text => text
            .parse::<IpAddr>()
            .map(PublishMode::At)
            .map_err(|_| ValueError::new("it is not an IP address")),
    },
    |publish| match publish {
        PublishMode::Nowhere => quote(&"container"),
        PublishMode::At(ip) => quote(ip),
    },
);

section! {
    /// Settings for the containers of nodes.
    ///
    /// The values of [`Self::environment`] and [`Self::labels`] and the arguments in [`Self::command`] are
    /// [`ContainerTemplate`]s.
    #[derive(Clone, PartialEq)]
    pub struct DockerSettings {
        /// Address of the Docker engine. Whoever can use the engine has root access to its machine.
        engine: EngineAddress = EngineAddress::SETTING.default_value(EngineAddress::default()),
        /// Image of the containers.
        image: String = IMAGE.required("vpn-exit:1"),
        /// Pulls an image that is missing. The first move then takes longer.
        pull: bool = Bool.default(false),
        /// A `config.json` of Docker, as `docker login` writes it. With `pull`, the login for the registry of the image
        /// is used. The file is read for each pull.
        registry_login_file: Option<PathBuf> = FILE.optional("no login"),
        /// Port on which the node listens in its container.
        port: u16 = integer(1, 65_535).required(8_000),
        /// Address at which the node is reached. `container`: at the address of its container in the first network. An
        /// IP address of this machine: at this address and a free port that the engine chooses.
        publish: PublishMode = PUBLISH.default("container"),
        /// Labels of the containers, in addition to `evenkeel.*`, with placeholders as in `environment`.
        labels: BTreeMap<String, String> = LABELS.default_empty(),
        /// Networks of the containers. The node has its address in the first one. Empty: a network that the driver
        /// creates for each pool; with an address in `publish`, the default network of the engine.
        networks: Vec<String> = Program::WORDS.default_empty(),
        /// Devices of the machine that the containers can use, such as `/dev/net/tun`.
        devices: Vec<String> = Program::WORDS.default_empty(),
        /// Additional Linux capabilities of the containers, such as `NET_ADMIN`.
        capabilities: Vec<String> = Program::WORDS.default_empty(),
        /// Memory limit of a container in MB (1,000,000 bytes). A container that needs more is killed.
        memory_max_bytes: Option<u64> = integer::<u64>(7, 100_000_000)
            .optional("unlimited")
            .map(|megabytes| megabytes.map(|megabytes| megabytes * MEGABYTE))
            .named("memory_max_mb"),
        /// Time that a container may take to run and, if its image has a health check, to be healthy.
        start_timeout: Duration = duration("2s", "1h").default("1m"),
        /// Time that a container may take to stop before it is killed.
        stop_timeout: Duration = duration("0s", "1h").default("10s"),
        /// Command with arguments; empty for the command of the image.
        command: Vec<String> = Field::fixed(Vec::new()),
        /// Environment variables.
        environment: BTreeMap<String, String> = Field::fixed(BTreeMap::new()),
    }
}

/// An invalid setting of a Docker driver.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{key}: {why}")]
pub struct DockerSettingsError {
    /// Key of the setting, such as `environment.NAME` for an entry of a table.
    pub key: String,
    /// Reason why the setting is invalid, with valid alternatives.
    pub why: String,
}

impl DockerSettings {
    /// Creates settings for containers of this image with the defaults: 60 s to start, 10 s to stop. `port` is the port
    /// of the node inside the container.
    pub fn of_image(image: impl Into<String>, port: u16) -> Self {
        Self {
            image: image.into(),
            port,
            ..defaults(Self::read)
        }
    }

    /// Returns all invalid settings.
    pub fn faults(&self) -> Vec<DockerSettingsError> {
        let mut faults = DockerSettingsErrors(Vec::new());

        if let EngineAddress::Socket(path) = &self.engine
            && !path.is_absolute()
        {
            faults.add("engine", EngineAddressError::Form.to_string());
        }
        if !is_image_name(&self.image) {
            faults.add(
                "image",
                "it is not the name of an image, such as \"registry.example/name:tag\"",
            );
        }
        if self.port == 0 {
            faults.add("port", "0 is not allowed, use 1 to 65535");
        }
        if let PublishMode::At(ip) = self.publish
            && (ip.is_unspecified() || ip.is_multicast())
        {
            faults.add(
                "publish",
                format!("other machines cannot connect to {ip}; write the address at which peers reach this machine"),
            );
        }

        self.find_faulty_texts(&mut faults);
        self.find_faulty_names(&mut faults);

        if self
            .memory_max_bytes
            .is_some_and(|bytes| bytes < MEMORY_BYTES_MIN || i64::try_from(bytes).is_err())
        {
            faults.add(
                "memory_max_mb",
                format!("write 7 or more: Docker needs at least {MEMORY_BYTES_MIN} bytes (6 MiB)"),
            );
        }
        if !(START_TIMEOUT_MIN..=TIMEOUT_MAX).contains(&self.start_timeout) {
            faults.add("start_timeout", "it is not within \"2s\" to \"1h\"");
        }
        if self.stop_timeout > TIMEOUT_MAX {
            faults.add("stop_timeout", "it is not within \"0s\" to \"1h\"");
        }

        faults.0
    }

    fn find_faulty_texts(&self, faults: &mut DockerSettingsErrors) {
        faults.check_count("command", self.command.len(), ENTRIES_MAX);
        for (index, word) in self.command.iter().enumerate() {
            faults.check_template(&format!("command[{index}]"), word);
        }

        faults.check_count("environment", self.environment.len(), ENTRIES_MAX);
        for (name, value) in &self.environment {
            let key = format!("environment.{name}");
            if !is_name(name) || name.contains('=') {
                faults.add(&key, "it is not a valid name for a variable");
            }
            faults.check_template(&key, value);
        }

        faults.check_count("labels", self.labels.len(), ENTRIES_MAX);
        for (name, value) in &self.labels {
            let key = format!("labels.{name}");
            if !is_name(name) {
                faults.add(&key, "it is not a valid name for a label");
            }
            if name.starts_with(LABEL_PREFIX) {
                let why = format!("names that begin with {LABEL_PREFIX} are reserved for the driver");
                faults.add(&key, why);
            }
            faults.check_template(&key, value);
        }
    }

    fn find_faulty_names(&self, faults: &mut DockerSettingsErrors) {
        faults.check_count("networks", self.networks.len(), NETWORKS_MAX);
        for (index, network) in self.networks.iter().enumerate() {
            let key = format!("networks[{index}]");
            if !is_name(network) {
                faults.add(&key, "it is not the name of a network");
            }
            if NETWORKS_WITHOUT_ADDRESS.contains(&network.as_str()) || network.starts_with("container:") {
                faults.add(
                    &key,
                    format!("in the network {network}, a container has no address of its own"),
                );
            }
            if self.networks[..index].contains(network) {
                faults.add(&key, "it is listed twice");
            }
        }

        faults.check_count("devices", self.devices.len(), ENTRIES_MAX);
        for (index, device) in self.devices.iter().enumerate() {
            if !is_name(device) || !Path::new(device).is_absolute() {
                faults.add(
                    &format!("devices[{index}]"),
                    "it is not the absolute path of a device, such as \"/dev/net/tun\"",
                );
            }
        }

        faults.check_count("capabilities", self.capabilities.len(), ENTRIES_MAX);
        for (index, capability) in self.capabilities.iter().enumerate() {
            let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
            if !is_name(capability) || !capability.bytes().all(is_allowed) {
                faults.add(
                    &format!("capabilities[{index}]"),
                    "it is not the name of a capability, such as \"NET_ADMIN\"",
                );
            }
        }
    }
}

/// Leaves out the values of the environment, which may be secret.
impl fmt::Debug for DockerSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            engine,
            image,
            pull,
            registry_login_file,
            command,
            environment,
            labels,
            networks,
            port,
            publish,
            devices,
            capabilities,
            memory_max_bytes,
            start_timeout,
            stop_timeout,
        } = self;

        f.debug_struct("DockerSettings")
            .field("engine", engine)
            .field("image", image)
            .field("pull", pull)
            .field("registry_login_file", registry_login_file)
            .field("command", command)
            .field("environment", &environment.keys().collect::<Vec<_>>())
            .field("labels", labels)
            .field("networks", networks)
            .field("port", port)
            .field("publish", publish)
            .field("devices", devices)
            .field("capabilities", capabilities)
            .field("memory_max_bytes", memory_max_bytes)
            .field("start_timeout", start_timeout)
            .field("stop_timeout", stop_timeout)
            .finish()
    }
}

struct DockerSettingsErrors(Vec<DockerSettingsError>);

impl DockerSettingsErrors {
    fn add(&mut self, key: &str, why: impl Into<String>) {
        self.0.push(DockerSettingsError {
            key: key.to_owned(),
            why: why.into(),
        });
    }

    fn check_count(&mut self, key: &str, count: usize, max: usize) {
        if count > max {
            self.add(key, format!("there are {count}, at most {max} are allowed"));
        }
    }

    fn check_template(&mut self, key: &str, text: &str) {
        if let Err(error) = text.parse::<ContainerTemplate>() {
            self.add(key, error.to_string());
        }
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.len() <= NAME_BYTES_MAX && !text.chars().any(char::is_control)
}

/// Returns true if the text can be the name of an image. It becomes part of a URL path, so other characters are
/// rejected.
fn is_image_name(text: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-' | b'/' | b':' | b'@');
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.len() <= IMAGE_BYTES_MAX
        && !text.contains("..")
        && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn an_engine_address_is_a_unix_socket_or_an_http_url() {
        assert_eq!(EngineAddress::default().to_string(), "unix:///var/run/docker.sock");
        for (text, shown) in [
            ("/run/docker.sock", "unix:///run/docker.sock"),
            ("unix:///run/docker.sock", "unix:///run/docker.sock"),
            ("http://127.0.0.1:2375", "http://127.0.0.1:2375"),
            ("tcp://Proxy:2375/", "http://proxy:2375"),
            ("http://[::1]:2375", "http://[::1]:2375"),
        ] {
            assert_eq!(
                text.parse::<EngineAddress>().map(|engine| engine.to_string()),
                Ok(shown.to_owned()),
                "{text}"
            );
        }
        for text in [
            "",
            "run/docker.sock",
            "unix://docker.sock",
            "http://proxy",
            "http://https://a",
            "ssh://a:1",
            "a:1",
        ] {
            assert!(text.parse::<EngineAddress>().is_err(), "{text}");
        }
        assert_eq!("https://a:2376".parse::<EngineAddress>(), Err(EngineAddressError::Tls));
    }

    #[test]
    fn all_invalid_settings_are_reported_together() {
        assert_eq!(
            DockerSettings::of_image("registry.example:5000/a/exit-node:1.2", 8000).faults(),
            []
        );
        let texts = |pairs: &[(&str, &str)]| {
            pairs
                .iter()
                .map(|&(name, value)| (name.to_owned(), value.to_owned()))
                .collect::<BTreeMap<_, _>>()
        };
        let faulty = DockerSettings {
            engine: EngineAddress::Socket("docker.sock".into()),
            command: vec!["ok".into(), "{what}".into()],
            environment: texts(&[("A=B", "x"), ("VPN", "{server.name}"), ("WELL", "{server.id}")]),
            labels: texts(&[("evenkeel.node", "a"), ("mine", "{")]),
            networks: vec!["vpn".into(), "host".into(), "vpn".into()],
            publish: PublishMode::At(Ipv4Addr::UNSPECIFIED.into()),
            devices: vec!["tun".into()],
            capabilities: vec!["net_admin".into()],
            memory_max_bytes: Some(1024),
            start_timeout: Duration::from_secs(1),
            stop_timeout: Duration::from_secs(3_601),
            ..DockerSettings::of_image("an image", 0)
        };
        let keys: Vec<String> = faulty.faults().into_iter().map(|fault| fault.key).collect();
        let expected = [
            "engine",
            "image",
            "port",
            "publish",
            "command[1]",
            "environment.A=B",
            "environment.VPN",
            "labels.evenkeel.node",
            "labels.mine",
            "networks[1]",
            "networks[2]",
            "devices[0]",
            "capabilities[0]",
            "memory_max_mb",
            "start_timeout",
            "stop_timeout",
        ];
        assert_eq!(keys, expected);
    }

    #[test]
    fn environment_values_are_never_shown() {
        let mut settings = DockerSettings::of_image("exit-node", 8000);
        settings.environment.insert("VPN_PASSWORD".into(), "hunter2 {".into());
        let shown = format!("{settings:?} {:?}", settings.faults());
        assert!(shown.contains("VPN_PASSWORD") && !shown.contains("hunter2"), "{shown}");
    }
}
