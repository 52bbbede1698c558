//! Locates IP addresses with a file in the MaxMind DB format: GeoLite2, GeoIP2, DB-IP, and others that store countries
//! in the same place. Evenkeel includes no such file; operators need a license for theirs.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use maxminddb::{PathElement, Reader};

use crate::model::GeoLocation;

/// Reason why a file cannot be used to locate addresses.
#[derive(Debug, thiserror::Error)]
pub enum GeoError {
    /// The file is no MaxMind DB, or is damaged.
    #[error("it is not a MaxMind DB file, or it is damaged: {0}")]
    Unreadable(String),
    /// The file is a MaxMind DB of another type, without countries.
    #[error("it contains no countries, because its type is {0:?}; use a country or city database")]
    NoCountries(String),
}

/// A database of locations, in memory.
pub struct GeoDatabase {
    reader: Reader<Vec<u8>>,
    /// Hash of the whole file, by which two databases are compared.
    hash: u64,
}

/// Path of the two-letter code in a record.
const COUNTRY: [PathElement<'_>; 2] = [PathElement::Key("country"), PathElement::Key("iso_code")];
const CONTINENT: [PathElement<'_>; 2] = [PathElement::Key("continent"), PathElement::Key("code")];

impl GeoDatabase {
    /// Reads a database from the bytes of a file and verifies all of it.
    pub fn new(bytes: Vec<u8>) -> Result<Self, GeoError> {
        let unreadable = |error: maxminddb::MaxMindDbError| GeoError::Unreadable(error.to_string());
        let hash = xxhash_rust::xxh3::xxh3_64(&bytes);
        let reader = Reader::from_source(bytes).map_err(unreadable)?;
        reader.verify().map_err(unreadable)?;

        let kind = &reader.metadata().database_type;
        if !["Country", "City", "Enterprise", "Insights", "Location"]
            .iter()
            .any(|supported| kind.contains(supported))
        {
            return Err(GeoError::NoCountries(kind.clone()));
        }
        Ok(Self { reader, hash })
    }

    /// Returns the country and continent of an address, as far as the database has them.
    pub fn whereabouts(&self, address: IpAddr) -> GeoLocation {
        let Ok(found) = self.reader.lookup(address.to_canonical()) else {
            return GeoLocation::default();
        };
        let text = |path: &[PathElement<'_>]| found.decode_path::<&str>(path).ok().flatten();
        GeoLocation {
            country: text(&COUNTRY).and_then(|code| code.parse().ok()),
            continent: text(&CONTINENT).and_then(|code| code.parse().ok()),
        }
    }

    /// Returns the type of the database, and its build time in seconds since 1970.
    pub fn type_and_build_time(&self) -> (&str, u64) {
        let metadata = self.reader.metadata();
        (&metadata.database_type, metadata.build_epoch)
    }
}

impl PartialEq for GeoDatabase {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash
    }
}

impl fmt::Debug for GeoDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Geo({:?})", self.type_and_build_time())
    }
}

/// Shared cell that holds the current database. Clones share their content.
#[derive(Clone, Debug, Default)]
pub struct GeoCell(Arc<ArcSwapOption<GeoDatabase>>);

impl GeoCell {
    /// Returns the location of an address by the current database; `None` if there is no database. Never locks or
    /// waits.
    pub fn locate(&self, address: IpAddr) -> Option<GeoLocation> {
        self.0.load().as_ref().map(|geo| geo.whereabouts(address))
    }

    /// Replaces the database.
    pub fn set(&self, geo: Option<Arc<GeoDatabase>>) {
        self.0.store(geo);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A small database for these tests; `fixture.md` lists its ranges.
    const FIXTURE: &[u8] = include_bytes!("fixture.mmdb");

    fn locate(address: &str) -> [String; 2] {
        let geo = GeoDatabase::new(FIXTURE.to_vec()).unwrap();
        let found = geo.whereabouts(address.parse().unwrap());
        [
            found.country.map(|it| it.to_string()),
            found.continent.map(|it| it.to_string()),
        ]
        .map(Option::unwrap_or_default)
    }

    #[test]
    fn addresses_have_the_country_and_continent_of_the_file() {
        assert_eq!(locate("203.0.113.7"), ["DE", "EU"]);
        assert_eq!(locate("::ffff:203.0.113.7"), ["DE", "EU"]);
        assert_eq!(locate("198.51.100.1"), ["US", "NA"]);
        assert_eq!(locate("2001:db8:1::1"), ["JP", "AS"]);
        assert_eq!(locate("192.0.2.1"), ["", ""]);
        assert_eq!(locate("10.77.0.1"), ["US", "NA"]);
    }

    #[test]
    fn invalid_databases_are_rejected() {
        assert!(matches!(
            GeoDatabase::new(b"hello".to_vec()),
            Err(GeoError::Unreadable(_))
        ));
        assert!(matches!(
            GeoDatabase::new(FIXTURE[..FIXTURE.len() / 2].to_vec()),
            Err(GeoError::Unreadable(_))
        ));
        let has_type = String::from_utf8_lossy(FIXTURE).contains("Test-Country");
        assert!(has_type, "the fixture must name its database type");
        let invalid: Vec<u8> = replaced(FIXTURE, b"Test-Country", b"Test-Numbers");
        assert!(matches!(GeoDatabase::new(invalid), Err(GeoError::NoCountries(kind)) if kind == "Test-Numbers"));
    }

    fn replaced(bytes: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
        let at = bytes.windows(from.len()).position(|window| window == from).unwrap();
        [&bytes[..at], to, &bytes[at + from.len()..]].concat()
    }

    proptest! {
        #[test]
        fn a_corrupt_database_does_not_panic(at in 0_usize..10_000, byte in any::<u8>(), ip in any::<u32>()) {
            let mut bytes = FIXTURE.to_vec();
            let at = at % bytes.len();
            bytes[at] = byte;
            if let Ok(geo) = GeoDatabase::new(bytes) {
                geo.whereabouts(IpAddr::V4(std::net::Ipv4Addr::from_bits(ip)));
            }
        }
    }
}
