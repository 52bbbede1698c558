//! The minimum election timeout.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, de};

/// The minimum election timeout. For this time after a heartbeat of a leader, and after each start, a peer does not
/// vote. It is at most [`MinElectionTimeout::MAX`], so that a message of one peer cannot silence another one for
/// longer.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct MinElectionTimeout(u32);

impl MinElectionTimeout {
    /// Maximum value of the minimum election timeout.
    pub const MAX: Duration = Duration::from_secs(600);

    /// Creates a minimum election timeout, in whole milliseconds; `None` above [`MinElectionTimeout::MAX`].
    pub fn new(duration: Duration) -> Option<Self> {
        if duration > Self::MAX {
            return None;
        }
        u32::try_from(duration.as_millis()).ok().map(Self)
    }

    /// Returns the minimum election timeout as a duration.
    pub fn get(self) -> Duration {
        Duration::from_millis(u64::from(self.0))
    }
}

impl<'de> Deserialize<'de> for MinElectionTimeout {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let ms = u32::deserialize(deserializer)?;
        Self::new(Duration::from_millis(u64::from(ms)))
            .ok_or_else(|| de::Error::custom(format_args!("{ms} ms is not a valid minimum election timeout")))
    }
}
