//! Drivers, which carry out plans on nodes, and the executor, which ensures that each effect runs once and that
//! requests of former leaders are rejected.
//!
//! A driver has no knowledge of leaders and peers. It gets the [`Effect`]s on a node one at a time, in the order of the
//! plan. If it gets the same one again ([`Effect::again`]), it finds the work that is already done. The executor stores
//! on disk the last term and plan that changed each node. It rejects older requests, and responds to repeated ones with
//! the stored result.
//!
//! `executor/` processes the orders of leaders (`order.rs`), and `fence/` has the state that it stores. The drivers
//! are `exec/`, `docker/` and `embedded/`. `container_measurement.rs` is about measurements from inside a container.
//!
//! `container_watch.rs` tracks the addresses of containers, and `location.rs` compares them with those of their nodes.
//! `located_containers.rs` and `restart_watch.rs` decide which addresses stay valid while a driver or its engine does
//! not respond.

mod container_measurement;
mod container_watch;
mod describe;
#[cfg(feature = "docker")]
mod docker;
mod effect;
mod embedded;
mod exec;
mod executor;
mod fence;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
mod kind;
mod located_containers;
mod location;
mod order;
mod owner;
#[cfg(test)]
mod released;
mod restart_watch;
mod server_probe;

pub use container_measurement::{
    MeasurementGuard, MeasurementKind, MeasurementRequest, MeasurementResult, NO_CONNECTION,
};
#[cfg(feature = "docker")]
pub use docker::{
    ContainerPort, ContainerTemplate, ContainerTemplateError, Docker, DockerSettings, DockerSettingsError,
    EngineAddress, EngineAddressError, LabeledContainer, PublishMode, watch_labeled,
};
pub use effect::{Driver, DriverAction, Effect, EffectError, EffectNode, EffectResult, EffectServer, NodeUsage};
pub use embedded::{ActionFuture, EffectFunction, EmbeddedDriverSettings};
pub use exec::{Exec, ExecSettings, NODE_LOCKS_FOLDER};
pub use executor::Executor;
pub use kind::DriverSettings;
pub use located_containers::{ContainerSigns, LocatedContainers};
pub use location::{
    AddressProblem, ContainerAddresses, ContainerDriver, ContainerLocation, ContainerLocations, ContainerPresence,
    NetworkAddress,
};
pub use order::{DriverList, DriverStatus, ExecutorRequest, ExecutorResponse};
pub use owner::{ContainerOwner, locate_folder};
pub use restart_watch::{ConnectionHistory, RestartWatch};
pub use server_probe::ProbeGuard;
