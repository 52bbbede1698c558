//! Codes of countries and continents.

use std::fmt;
use std::str::FromStr;

/// The error for a text that is not the code of a country or continent.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum GeoCodeError {
    /// The text is not a code of two letters.
    #[error("a country must be a two-letter code of ISO 3166-1: DE, US")]
    Country,
    /// The text is not one of the seven continents.
    #[error("a continent must be one of AF, AN, AS, EU, NA, OC, SA")]
    Continent,
}

/// A country by its two-letter code (ISO 3166-1 alpha-2), as in GeoIP files. The code may be of no existing country,
/// because the list of countries changes.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Country([u8; 2]);

/// A continent by its two-letter code, as in GeoIP files.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Continent([u8; 2]);

/// The codes of Africa, Antarctica, Asia, Europe, North America, Oceania and South America.
const CONTINENTS: [[u8; 2]; 7] = [*b"AF", *b"AN", *b"AS", *b"EU", *b"NA", *b"OC", *b"SA"];

fn parse_two_letters(text: &str) -> Option<[u8; 2]> {
    let code: [u8; 2] = text.as_bytes().try_into().ok()?;
    code.iter()
        .all(u8::is_ascii_alphabetic)
        .then(|| code.map(|letter| letter.to_ascii_uppercase()))
}

impl FromStr for Country {
    type Err = GeoCodeError;

    fn from_str(text: &str) -> Result<Self, GeoCodeError> {
        parse_two_letters(text).map(Self).ok_or(GeoCodeError::Country)
    }
}

impl FromStr for Continent {
    type Err = GeoCodeError;

    fn from_str(text: &str) -> Result<Self, GeoCodeError> {
        parse_two_letters(text)
            .filter(|code| CONTINENTS.contains(code))
            .map(Self)
            .ok_or(GeoCodeError::Continent)
    }
}

impl fmt::Display for Country {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.0).unwrap_or_default())
    }
}

impl fmt::Display for Continent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.0).unwrap_or_default())
    }
}

/// The location of an IP address, as far as it is known.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct GeoLocation {
    /// Country of the address.
    pub country: Option<Country>,
    /// Continent of the address.
    pub continent: Option<Continent>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_have_two_letters_in_any_case() {
        assert_eq!("de".parse::<Country>().unwrap().to_string(), "DE");
        assert_eq!("na".parse::<Continent>().unwrap().to_string(), "NA");
        for text in ["", "D", "DEU", "d1", "ü", "*"] {
            assert_eq!(text.parse::<Country>(), Err(GeoCodeError::Country), "{text}");
        }
        assert_eq!("XX".parse::<Continent>(), Err(GeoCodeError::Continent));
    }
}
