//! Electors: the peers that vote in elections.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use xxhash_rust::xxh3::xxh3_64;

use super::bounds::ELECTORS_MAX;
use super::id::PeerId;

/// The electors of a cluster: 1 to [`ELECTORS_MAX`] peers, sorted by id, without duplicates.
#[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Electors(Arc<[PeerId]>);

/// The reason why peers cannot be the electors.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ElectorsError {
    /// The list is empty.
    #[error("a cluster needs at least one elector")]
    Nobody,
    /// A peer is listed twice.
    #[error("elector {0} is listed twice")]
    Twice(PeerId),
    /// The list has more than [`ELECTORS_MAX`] peers.
    #[error("{0} electors exceed the limit of {ELECTORS_MAX}; name 3, 5 or 7 of the peers")]
    TooMany(usize),
}

/// A warning about the number of electors.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ElectorsWarning {
    /// One elector: without it, there is no failover.
    Single,
    /// Two electors: failover needs both.
    Pair,
    /// An even number of electors: it tolerates no more failures than one elector fewer.
    Even,
}

impl fmt::Display for ElectorsWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Single => "one elector: while it is down, failover and changes are unavailable; use three",
            Self::Pair => "two electors: while one is down, failover and changes are unavailable; use three",
            Self::Even => "an even number of electors tolerates no more failures than one elector fewer",
        })
    }
}

/// A hash of a cluster's list of electors. It is the same in every version.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct ElectorsHash(u64);

impl Electors {
    /// Creates the electors with these ids, given in any order.
    pub fn new(ids: impl IntoIterator<Item = PeerId>) -> Result<Self, ElectorsError> {
        let mut ids: Vec<PeerId> = ids.into_iter().collect();
        ids.sort_unstable();
        if let Some(pair) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(ElectorsError::Twice(pair[0].clone()));
        }
        match ids.len() {
            0 => Err(ElectorsError::Nobody),
            count if count > ELECTORS_MAX => Err(ElectorsError::TooMany(count)),
            _ => Ok(Self(ids.into())),
        }
    }

    /// Creates a list with only one elector.
    pub fn alone(id: PeerId) -> Self {
        Self([id].into())
    }

    /// Returns all electors, sorted by id.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &PeerId> {
        self.0.iter()
    }

    /// Returns all electors except `own`, sorted by id.
    pub fn others<'a>(&'a self, own: &'a PeerId) -> impl Iterator<Item = &'a PeerId> {
        self.0.iter().filter(move |id| *id != own)
    }

    /// Returns the number of electors, which is never 0.
    #[expect(clippy::len_without_is_empty, reason = "there is always one")]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the peer with this id is an elector.
    pub fn contains(&self, id: &PeerId) -> bool {
        self.0.binary_search(id).is_ok()
    }

    /// Returns a list of these electors and one more peer.
    pub fn with(&self, id: PeerId) -> Result<Self, ElectorsError> {
        Self::new(self.0.iter().cloned().chain([id]))
    }

    /// Returns a list of these electors without this peer. Fails if no elector would be left.
    pub fn without(&self, id: &PeerId) -> Result<Self, ElectorsError> {
        Self::new(self.others(id).cloned())
    }

    /// Returns a warning if the number of electors is unwise.
    pub fn warning(&self) -> Option<ElectorsWarning> {
        match self.len() {
            1 => Some(ElectorsWarning::Single),
            2 => Some(ElectorsWarning::Pair),
            even if even % 2 == 0 => Some(ElectorsWarning::Even),
            _ => None,
        }
    }

    /// Returns a hash by which peers compare their lists of electors.
    pub fn hash(&self) -> ElectorsHash {
        // No id contains a zero byte, so different lists have different bytes.
        let mut bytes = Vec::new();
        for id in &*self.0 {
            bytes.extend_from_slice(id.as_str().as_bytes());
            bytes.push(0);
        }
        ElectorsHash(xxh3_64(&bytes))
    }
}

impl fmt::Display for Electors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, id) in self.0.iter().enumerate() {
            write!(f, "{}{id}", if at == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

impl fmt::Debug for Electors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{self}}}")
    }
}

impl Serialize for Electors {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter())
    }
}

impl<'de> Deserialize<'de> for Electors {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let ids = Vec::<PeerId>::deserialize(deserializer)?;
        if !ids.is_sorted() {
            return Err(de::Error::custom("electors are sorted by id"));
        }
        Self::new(ids).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn electors(ids: &str) -> Electors {
        Electors::new(ids.split(',').map(|id| id.parse().unwrap())).unwrap()
    }

    #[test]
    fn electors_are_sorted_and_unique() {
        assert_eq!(electors("c,a,b").to_string(), "a,b,c");
        let id = |id: &str| id.parse::<PeerId>().unwrap();
        assert_eq!(
            Electors::new([id("a"), id("b"), id("a")]),
            Err(ElectorsError::Twice(id("a")))
        );
        assert_eq!(Electors::new([]), Err(ElectorsError::Nobody));
        let many = (0..=ELECTORS_MAX).map(|number| id(&format!("p{number}")));
        assert_eq!(Electors::new(many), Err(ElectorsError::TooMany(ELECTORS_MAX + 1)));
    }

    #[test]
    fn electors_can_be_added_and_removed() {
        let id = |id: &str| id.parse::<PeerId>().unwrap();
        assert_eq!(electors("a,c").with(id("b")), Ok(electors("a,b,c")));
        assert_eq!(electors("a,c").with(id("c")), Err(ElectorsError::Twice(id("c"))));
        assert_eq!(electors("a,c").without(&id("c")), Ok(electors("a")));
        assert_eq!(electors("a").without(&id("a")), Err(ElectorsError::Nobody));
    }

    #[test]
    fn one_two_and_even_numbers_of_electors_cause_a_warning() {
        let warnings: Vec<_> = ["a", "a,b", "a,b,c", "a,b,c,d", "a,b,c,d,e"]
            .iter()
            .map(|ids| electors(ids).warning())
            .collect();
        let (single, pair, even) = (ElectorsWarning::Single, ElectorsWarning::Pair, ElectorsWarning::Even);
        assert_eq!(warnings, [Some(single), Some(pair), None, Some(even), None]);
    }

    /// The hash must never change, because peers of different versions compare it.
    #[test]
    fn the_hash_is_the_same_in_all_versions() {
        assert_eq!(electors("a,b,c").hash(), electors("c,b,a").hash());
        assert_ne!(electors("a,b").hash(), electors("a,b,c").hash());
        assert_ne!(electors("ab,c").hash(), electors("a,bc").hash());
        assert_eq!(electors("a,b,c").hash(), ElectorsHash(7_481_124_173_643_337_706));
    }
}
