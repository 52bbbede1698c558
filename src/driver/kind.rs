//! The types of drivers in the settings.

use std::path::Path;
use std::sync::Arc;

#[cfg(feature = "docker")]
use super::docker::{Docker, DockerSettings, EngineAddress};
use super::effect::Driver;
use super::exec::{Exec, ExecSettings};
use super::owner::ContainerOwner;

/// The type of a driver, with its settings.
#[derive(Clone, Debug, PartialEq)]
pub enum DriverSettings {
    /// Runs a command.
    Exec(ExecSettings),
    /// Manages Docker containers.
    #[cfg(feature = "docker")]
    Docker(DockerSettings),
}

impl DriverSettings {
    /// Returns the Unix socket of the container engine that the driver uses.
    pub fn engine_socket(&self) -> Option<&Path> {
        match self {
            #[cfg(feature = "docker")]
            Self::Docker(DockerSettings { engine: EngineAddress::Socket(path), .. }) => Some(path),
            _ => None,
        }
    }

    /// Creates the driver. Its containers get labels of `owner`. Returns an error if the settings are invalid.
    #[cfg_attr(not(feature = "docker"), expect(unused_variables, reason = "commands have no containers"))]
    pub fn into_driver(self, owner: &ContainerOwner) -> Result<Arc<dyn Driver>, String> {
        Ok(match self {
            Self::Exec(settings) => Arc::new(Exec::new(settings)),
            #[cfg(feature = "docker")]
            Self::Docker(settings) => {
                Arc::new(Docker::new(settings, owner.clone()).map_err(|fault| fault.to_string())?)
            }
        })
    }
}
