//! The types of drivers in the settings.

use std::path::Path;
use std::sync::Arc;

#[cfg(feature = "docker")]
use super::docker::{Docker, DockerSettings, EngineAddress};
use super::effect::Driver;
use super::embedded::{EmbeddedDriver, EmbeddedDriverSettings};
use super::exec::{Exec, ExecSettings};
use super::owner::ContainerOwner;
use super::server_probe::ProbeGuard;

/// The type of a driver, with its settings.
#[derive(Clone, Debug, PartialEq)]
pub enum DriverSettings {
    /// Runs a command.
    Exec(ExecSettings),
    /// Calls the program that embeds the peer.
    Embedded(EmbeddedDriverSettings),
    /// Manages Docker containers.
    #[cfg(feature = "docker")]
    Docker(DockerSettings),
}

impl DriverSettings {
    /// Returns the Unix socket of the container engine that the driver uses.
    pub fn engine_socket(&self) -> Option<&Path> {
        match self {
            #[cfg(feature = "docker")]
            Self::Docker(DockerSettings {
                engine: EngineAddress::Socket(path),
                ..
            }) => Some(path),
            _ => None,
        }
    }

    /// Creates the driver. Its containers get labels of `owner`. Returns an error if the settings are invalid.
    #[cfg_attr(
        not(feature = "docker"),
        expect(unused_variables, reason = "commands have no containers")
    )]
    pub fn into_driver(self, owner: &ContainerOwner, guard: Arc<ProbeGuard>) -> Result<Arc<dyn Driver>, String> {
        Ok(match self {
            Self::Exec(settings) => Arc::new(Exec::new(settings).with_probe_guard(guard)),
            Self::Embedded(settings) => Arc::new(EmbeddedDriver::new(settings, guard)),
            #[cfg(feature = "docker")]
            Self::Docker(settings) => {
                let docker = Docker::new(settings, owner.clone()).map_err(|fault| fault.to_string())?;
                Arc::new(docker.with_probe_guard(guard))
            }
        })
    }
}

#[cfg(all(test, feature = "docker"))]
mod tests {
    use std::collections::BTreeMap;
    use std::net::TcpListener;
    use std::time::Duration;

    use evenkeel_core::sys::command::Program;

    use super::*;
    use crate::effect::{DriverAction, Effect};
    use crate::fence::samples::{effect, server};
    use crate::owner::locate_folder;

    #[tokio::test]
    async fn no_driver_probes_an_address_that_the_guard_refuses() {
        let folder = tempfile::tempdir().unwrap();
        let owner = ContainerOwner {
            former_clusters: Arc::new(Vec::new),
            peer: "attic".parse().unwrap(),
            folder: locate_folder(folder.path()),
            cluster: Arc::new(|| None),
        };
        let program = Program {
            command: vec!["/bin/false".to_owned()],
            environment: BTreeMap::new(),
            timeout: Duration::from_secs(60),
        };
        let exec = ExecSettings {
            program,
            probes: false,
            locates: false,
            folder: folder.path().to_owned(),
        };

        let camera = TcpListener::bind("127.0.0.1:0").unwrap();
        camera.set_nonblocking(true).unwrap();
        let address = format!("localhost:{}", camera.local_addr().unwrap().port());
        let probe = Effect {
            to: Some(server("camera", &address)),
            ..effect((2, 7), DriverAction::Probe)
        };

        for settings in [
            DriverSettings::Exec(exec),
            DriverSettings::Docker(DockerSettings::of_image("app", 8000)),
        ] {
            let driver = settings
                .into_driver(&owner, Arc::new(|_, _| Err("not listed".to_owned())))
                .unwrap();

            assert_eq!(driver.act(&probe).await.unwrap().note, "not probed: not listed");
            assert!(camera.accept().is_err(), "{driver:?} has connected");
        }
    }
}
