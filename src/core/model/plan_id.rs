//! Ids of the leader's plans to move, start or stop nodes.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The id of a plan to move, start or stop a node: the revision of the catalog that the plan was committed with,
/// written as `i42`. Ids are unique, and later plans have higher numbers, also under different leaders.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct PlanId(u64);

/// The error for a text that is not a valid [`PlanId`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the id of a plan is the letter i and a number: i42")]
pub struct PlanIdError;

impl PlanId {
    /// Returns the id of the plan that was committed with this revision.
    pub const fn of_revision(revision: u64) -> Self {
        Self(revision)
    }

    /// Returns the catalog revision with which the plan was committed.
    pub const fn revision(self) -> u64 {
        self.0
    }
}

impl fmt::Display for PlanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("i{}", self.0))
    }
}

impl FromStr for PlanId {
    type Err = PlanIdError;

    fn from_str(text: &str) -> Result<Self, PlanIdError> {
        let number = text
            .strip_prefix('i')
            .filter(|number| number.bytes().all(|b| b.is_ascii_digit()));
        let id = number
            .and_then(|number| number.parse().ok())
            .map(Self)
            .ok_or(PlanIdError)?;
        // Each id has only one spelling: leading zeros are not allowed.
        if id.to_string() == text {
            Ok(id)
        } else {
            Err(PlanIdError)
        }
    }
}

impl Serialize for PlanId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for PlanId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_id_contains_the_revision() {
        let id = PlanId::of_revision(42);
        assert_eq!(id.to_string(), "i42");
        assert_eq!("i42".parse(), Ok(id));
        assert!(id < PlanId::of_revision(100));
        for bad in ["", "i", "42", "i-1", "i042", "i4x", "i99999999999999999999999"] {
            assert_eq!(bad.parse::<PlanId>(), Err(PlanIdError), "{bad}");
        }
    }
}
