//! Adds the drivers of a program to the settings of its peer.

use std::error::Error;
use std::iter::successors;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::bounds::DRIVERS_MAX;
use evenkeel_core::model::{self, DriverName, NodeAddress};
use evenkeel_driver::{
    ActionFuture, DriverAction, DriverSettings, Effect, EffectFunction, EffectResult, EmbeddedDriverSettings,
    NODE_LOCKS_FOLDER,
};
use tokio::runtime::Handle;

use super::{DriverError, DriverStep, MissingMethodError, NodeDriver};
use crate::config::Settings;
use crate::peer::PeerSettings;

/// Maximum number of sources of an error that are reported.
const SOURCES_MAX: usize = 8;

/// The drivers that a program has given to a builder.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProgramDrivers(Vec<NamedDriver>);

#[derive(Clone, Debug)]
struct NamedDriver {
    name: String,
    function: EffectFunction,
    timeout: Duration,
}

impl ProgramDrivers {
    /// Adds a driver. [`Self::install`] checks its name.
    pub(crate) fn add(&mut self, name: String, driver: impl NodeDriver) {
        let timeout = driver.timeout();
        let driver = Arc::new(driver);
        let function = move |effect: Effect| -> ActionFuture { Box::pin(run_effect(Arc::clone(&driver), effect)) };
        self.0.push(NamedDriver {
            name,
            function: EffectFunction(Arc::new(function)),
            timeout,
        });
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.0.iter().map(|driver| driver.name.clone()).collect()
    }

    /// Adds the drivers to the settings. Their steps will use the current runtime.
    pub(crate) fn install(&self, settings: &mut Settings) -> Result<(), String> {
        for driver in &self.0 {
            driver
                .install(&mut settings.peer)
                .map_err(|why| format!("cannot add driver {:?}: {why}", driver.name))?;
        }
        Ok(())
    }
}

impl NamedDriver {
    fn install(&self, peer: &mut PeerSettings) -> Result<(), String> {
        let name = self.name.parse::<DriverName>().map_err(|error| error.to_string())?;
        if name.as_str() == model::FailoverDriver::STATIC {
            return Err("this name is reserved for moves without a driver; choose another name".to_owned());
        }
        if peer.drivers.contains_key(&name) {
            return Err("another driver has this name; choose another name".to_owned());
        }
        if peer.drivers.len() >= DRIVERS_MAX {
            return Err(format!("a peer may have at most {DRIVERS_MAX} drivers"));
        }
        if peer.is_transient() {
            return Err("it needs a data folder to record its steps; call `data_dir` of the builder".to_owned());
        }
        if self.timeout.is_zero() {
            return Err("its `timeout` is zero; return the time that a step may take".to_owned());
        }

        let settings = EmbeddedDriverSettings {
            function: self.function.clone(),
            runtime: Handle::try_current().map_err(|error| error.to_string())?,
            timeout: self.timeout,
            folder: peer.data_dir.join(NODE_LOCKS_FOLDER),
        };
        peer.drivers.insert(name, DriverSettings::Embedded(settings));
        Ok(())
    }
}

/// Carries out an effect. Returns `None` if the driver has no method for it.
async fn run_effect(driver: Arc<impl NodeDriver>, effect: Effect) -> Result<Option<EffectResult>, String> {
    match call_method(&*driver, effect).await {
        Ok(address) => Ok(Some(EffectResult {
            address: address.as_ref().map(ToString::to_string),
            note: "the Rust driver succeeded".to_owned(),
        })),
        Err(error) if error.is::<MissingMethodError>() => Ok(None),
        Err(error) => Err(describe_with_sources(&*error)),
    }
}

/// Calls the method for an effect, and returns the new address of the node.
async fn call_method(driver: &impl NodeDriver, effect: Effect) -> Result<Option<NodeAddress>, DriverError> {
    let action = effect.action;
    let step = DriverStep::from_effect(effect)?;
    match action {
        DriverAction::Probe => driver.probe(&step).await.map(|()| None),
        DriverAction::Switch => driver.switch(&step).await,
        DriverAction::Finish => driver.finish(&step).await.map(|()| None),
        DriverAction::Undo => driver.undo(&step).await,
        DriverAction::Start => driver.start(&step).await.map(Some),
        DriverAction::Stop => driver.stop(&step).await.map(|()| None),
    }
}

fn describe_with_sources(error: &dyn Error) -> String {
    let mut text = error.to_string();
    for source in successors(error.source(), |&source| source.source()).take(SOURCES_MAX) {
        // Many errors have the text of their source in their own text.
        let cause = source.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}
