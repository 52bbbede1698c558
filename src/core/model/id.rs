//! Names and ids of pools, nodes, peers and other items. They are validated once; afterwards, they are cheap to clone,
//! ordered and hashable.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::bounds::ID_BYTES_MAX;
use crate::settings::Text;

macro_rules! name_characters {
    () => {
        "lower-case letters (a-z), digits, and after the first character also . _ and -"
    };
}

/// Description of the characters that a name may have.
pub const NAME_CHARACTERS: &str = name_characters!();

/// Description of a valid name, for error messages.
pub const NAME_ALLOWED: &str = concat!("a name of up to 63 ", name_characters!());

const _: () = assert!(ID_BYTES_MAX == 63, "NAME_ALLOWED names the maximum");

/// The reason why a text is not a valid name or id.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum IdError {
    /// The text is empty.
    #[error("a name cannot be empty")]
    Empty,
    /// The text is longer than [`ID_BYTES_MAX`] bytes.
    #[error("a name may have at most {ID_BYTES_MAX} characters; this one has {0}")]
    TooLong(usize),
    /// The text has a character that `[a-z0-9][a-z0-9._-]*` does not allow.
    #[error("{0:?} is not allowed in a name; use {NAME_CHARACTERS}")]
    Character(char),
}

fn parse(text: &str) -> Result<Arc<str>, IdError> {
    let first = text.chars().next().ok_or(IdError::Empty)?;
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    if !plain(first) {
        return Err(IdError::Character(first));
    }
    if let Some(character) = text.chars().find(|&c| !plain(c) && !matches!(c, '.' | '_' | '-')) {
        return Err(IdError::Character(character));
    }
    if text.len() > ID_BYTES_MAX {
        return Err(IdError::TooLong(text.len()));
    }
    Ok(Arc::from(text))
}

/// Reads a name from another peer's bytes, and validates it like a name from a user.
struct NameVisitor;

impl de::Visitor<'_> for NameVisitor {
    type Value = Arc<str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Arc<str>, E> {
        parse(text).map_err(E::custom)
    }
}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        ///
        /// `[a-z0-9][a-z0-9._-]{0,62}`, so it is a legal key, file name and metric label everywhere.
        #[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
        pub struct $name(Arc<str>);

        impl $name {
            /// Setting type for such a name.
            pub const SETTING: Text<Self> = Text::parsed(NAME_ALLOWED);

            /// Returns the name or id as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = IdError;
            fn from_str(text: &str) -> Result<Self, IdError> {
                parse(text).map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str(NameVisitor).map(Self)
            }
        }
    };
}

id! {
    /// The id of a peer, which is one running instance of Evenkeel. Unique in the cluster.
    PeerId
}
id! {
    /// The name of a pool, a group of nodes that serve the same thing.
    PoolName
}
id! {
    /// The name of an API user: a person or a program.
    UserName
}
id! {
    /// The name of a folder whose files a peer serves, as given in the settings of the peer.
    FolderName
}
id! {
    /// The name of a list of client addresses, as given in the settings of a peer.
    ListName
}
id! {
    /// The name of an OpenID provider or of an issuer of tokens, as given in the settings of a peer.
    ProviderName
}
id! {
    /// The id of a node, which is one endpoint of a pool. Unique in the cluster.
    NodeId
}
id! {
    /// The name of a health check. Unique in its pool.
    CheckName
}
id! {
    /// The name of the region of a peer or node: a country code (`us`) or a cloud region (`eu-west`).
    RegionName
}
id! {
    /// The id of a server, on which nodes run and between which they can be moved. Unique in the catalog.
    ServerId
}
id! {
    /// The name of a route. Unique in the catalog.
    RouteName
}
id! {
    /// The name of a cluster. Clusters that can reach each other need different names.
    ClusterName
}
id! {
    /// The name of a listener, an address on which a peer accepts client traffic.
    ListenerName
}
id! {
    /// The name of a receiver of alerts, a webhook or a command in the settings of peers. Alert policies refer to it.
    ReceiverName
}
id! {
    /// The name of a command in the settings of a peer. Health checks refer to it.
    CommandName
}
id! {
    /// The name of a driver in the settings of peers, which moves, starts and stops nodes. Failover policies refer to
    /// it.
    DriverName
}
id! {
    /// The name of a TLS profile for connections to nodes. Unique in the settings of a peer. Pools refer to it.
    TlsName
}

impl Default for RegionName {
    fn default() -> Self {
        Self(Arc::from("default"))
    }
}

impl RegionName {
    /// Returns the empty name, under which the backup nodes of a pool are compared with its regions. No region can have
    /// it.
    pub(crate) fn backups() -> &'static Self {
        static BACKUPS: std::sync::LazyLock<RegionName> = std::sync::LazyLock::new(|| RegionName(Arc::from("")));
        &BACKUPS
    }
}

impl PoolName {
    /// Returns the empty name, which a listener has in place of a pool. No pool can have it.
    pub fn none() -> Self {
        Self(Arc::from(""))
    }

    /// Returns true if this is [`Self::none`].
    pub fn is_none(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_lower_case_ascii_with_at_most_63_characters() {
        for good in ["a", "0", "ams-1", "eu_west.2", &"x".repeat(63)] {
            assert_eq!(good.parse::<NodeId>().unwrap().as_str(), good);
        }
        for (bad, why) in [
            ("", IdError::Empty),
            ("-a", IdError::Character('-')),
            ("Web", IdError::Character('W')),
            ("a b", IdError::Character(' ')),
            ("ä", IdError::Character('ä')),
            (&"x".repeat(64), IdError::TooLong(64)),
        ] {
            assert_eq!(bad.parse::<NodeId>(), Err(why), "{bad:?}");
        }
    }
}
