//! A driver for simulated peers. It takes some time for each effect, and records it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use evenkeel_driver::{Driver, DriverAction, Effect, EffectError, EffectResult};
use tokio::time::sleep;

use super::lock;

const PROBE_TIME: Duration = Duration::from_millis(20);
const EFFECT_TIME: Duration = Duration::from_millis(700);

/// The effects that changed a node, in the order of their start, each with its peer.
pub(super) type Journal = Arc<Mutex<Vec<(usize, Effect)>>>;

/// The driver of one peer.
#[derive(Debug)]
pub(super) struct RecordingDriver {
    pub(super) peer: usize,
    pub(super) journal: Journal,
}

#[async_trait]
impl Driver for RecordingDriver {
    async fn act(&self, effect: &Effect) -> Result<EffectResult, EffectError> {
        if effect.action == DriverAction::Probe {
            sleep(PROBE_TIME).await;
            return Ok(EffectResult::default());
        }
        lock(&self.journal).push((self.peer, effect.clone()));
        sleep(EFFECT_TIME).await;
        let server = match effect.action {
            DriverAction::Switch => effect.to.as_ref(),
            DriverAction::Undo => effect.from.as_ref(),
            _ => None,
        };
        Ok(EffectResult {
            address: server.map(|server| server.address.clone()),
            ..EffectResult::default()
        })
    }

    fn can_locate(&self) -> bool {
        false
    }
}
