//! JSON documents of the catalog: strict parsing and a canonical encoding.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use evenkeel_core::model::ValueHash;
use evenkeel_core::model::bounds::VALUE_BODY_BYTES_MAX;
use schemars::JsonSchema;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Number, Value};

/// A JSON object in a catalog document. Its keys have no reliable order: they are sorted, unless a program that embeds
/// a peer turns on the feature `preserve_order` of `serde_json`.
pub type JsonObject = serde_json::Map<String, Value>;

/// Reason why bytes cannot be parsed as a catalog document.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum JsonError {
    /// The document is larger than a catalog may be.
    #[error("it has {length} bytes; a catalog may have at most {VALUE_BODY_BYTES_MAX}")]
    TooLong {
        /// Size of the document, in bytes.
        length: usize,
    },
    /// The document is not valid JSON, is nested too deeply, or has a duplicate key.
    #[error("it is not valid JSON: {0}")]
    Unreadable(String),
    /// The document is empty, or has only white space.
    #[error("it is empty: write {{ ... }}")]
    Empty,
    /// The document is JSON, but not an object.
    #[error("it is not an object: write {{ ... }}")]
    NoObject,
}

/// Parses a JSON object. Duplicate keys are errors, because two parsers could use different ones of them.
pub fn parse_object(bytes: &[u8]) -> Result<JsonObject, JsonError> {
    if bytes.len() > VALUE_BODY_BYTES_MAX {
        return Err(JsonError::TooLong { length: bytes.len() });
    }
    if bytes.trim_ascii().is_empty() {
        return Err(JsonError::Empty);
    }

    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let unreadable = |error: serde_json::Error| JsonError::Unreadable(error.to_string());
    let value = StrictJsonVisitor.deserialize(&mut deserializer).map_err(unreadable)?;
    deserializer.end().map_err(unreadable)?;
    match value {
        Value::Object(object) => Ok(object),
        _ => Err(JsonError::NoObject),
    }
}

/// Encodes a catalog document in its canonical form: keys sorted by their bytes, no spaces.
pub fn encode_canonical(object: &JsonObject) -> Vec<u8> {
    // Serialization cannot fail for a tree of JSON values.
    serde_json::to_vec(&sort_keys(object)).unwrap_or_default()
}

/// A JSON value that is serialized with sorted keys. A sorted copy would need ten times the size of its encoding.
struct SortedValue<'v>(&'v Value);

fn sort_keys(object: &JsonObject) -> BTreeMap<&String, SortedValue<'_>> {
    object.iter().map(|(key, value)| (key, SortedValue(value))).collect()
}

impl Serialize for SortedValue<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Object(object) => sort_keys(object).serialize(serializer),
            Value::Array(items) => serializer.collect_seq(items.iter().map(SortedValue)),
            value => value.serialize(serializer),
        }
    }
}

/// ETag of a catalog document or of a part of it: the first 16 bytes of the SHA-256 of its canonical form.
#[derive(Clone, Copy, Debug, Eq, Hash, JsonSchema, Ord, PartialEq, PartialOrd)]
#[schemars(with = "String")]
pub struct Etag([u8; 16]);

impl Etag {
    /// Creates an ETag from its bytes.
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the bytes of the ETag.
    pub const fn bytes(&self) -> [u8; 16] {
        self.0
    }

    /// Computes the ETag of a catalog document or of a part of it.
    pub fn of(object: &JsonObject) -> Self {
        Self::from_content(&encode_canonical(object))
    }

    pub(super) fn from_content(content: &[u8]) -> Self {
        let mut first = [0; 16];
        first.copy_from_slice(&ValueHash::of(content).bytes()[..16]);
        Self(first)
    }
}

impl fmt::Display for Etag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// Error for a text that is not an [`Etag`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("an ETag of the catalog must be 32 hexadecimal digits in lower case, in quotes")]
pub struct EtagError;

impl FromStr for Etag {
    type Err = EtagError;

    fn from_str(text: &str) -> Result<Self, EtagError> {
        let digits = text
            .strip_prefix('"')
            .and_then(|text| text.strip_suffix('"'))
            .unwrap_or(text);
        if digits.len() != 32 || !digits.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b)) {
            return Err(EtagError);
        }

        let mut bytes = [0; 16];
        for (index, byte) in bytes.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&digits[2 * index..2 * index + 2], 16).map_err(|_| EtagError)?;
        }
        Ok(Self(bytes))
    }
}

impl Serialize for Etag {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Etag {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// Deserializer for any JSON value that rejects duplicate keys.
struct StrictJsonVisitor;

impl<'de> DeserializeSeed<'de> for StrictJsonVisitor {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for StrictJsonVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Number(value.into()))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Value, E> {
        Number::from_f64(value)
            .map(Value::Number)
            .ok_or_else(|| E::custom("a number is too large"))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = list.next_element_seed(Self)? {
            values.push(value);
        }
        Ok(Value::Array(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut object = JsonObject::new();
        while let Some(key) = map.next_key::<String>()? {
            let value = map.next_value_seed(Self)?;
            if object.insert(key.clone(), value).is_some() {
                return Err(de::Error::custom(format_args!("duplicate key {key:?}")));
            }
        }
        Ok(Value::Object(object))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn object(text: &str) -> JsonObject {
        parse_object(text.as_bytes()).unwrap()
    }

    #[test]
    fn equal_documents_have_the_same_encoding() {
        let first = object(r#"{"b": [1, {"y": null, "x": "t"}], "a": 0.5}"#);
        let second = object("{\"a\":0.5,\n\"b\":[1,{\"x\":\"\\u0074\",\"y\":null}]}");
        assert_eq!(encode_canonical(&first), br#"{"a":0.5,"b":[1,{"x":"t","y":null}]}"#);
        assert_eq!(Etag::of(&first), Etag::of(&second));
        assert_ne!(
            Etag::of(&first),
            Etag::of(&object(r#"{"a":0.5,"b":[{"x":"t","y":null},1]}"#)),
            "the order of list elements matters"
        );
    }

    #[test]
    fn ambiguous_and_invalid_documents_are_rejected() {
        for (text, reason) in [
            (r#"{"a": 1, "a": 1}"#, "duplicate key \"a\""),
            (r#"{"a": [{"b": 1, "b": 2}]}"#, "duplicate key \"b\""),
            (r#"{"a": 1} {"#, "trailing"),
            (r#"{"a": 1e999}"#, "number"),
            ("[1]", "not an object"),
            ("", "it is empty"),
            (" \n", "it is empty"),
            ("{", "EOF"),
            ("{\"a\": \"\\ud800\"}", "hex escape"),
        ] {
            let error = parse_object(text.as_bytes()).expect_err(text).to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
        let deep = format!("{}{}", "{\"a\":".repeat(200), "1");
        assert!(
            parse_object(deep.as_bytes())
                .unwrap_err()
                .to_string()
                .contains("recursion"),
            "nested too deep"
        );
        let long = vec![b' '; VALUE_BODY_BYTES_MAX + 1];
        assert_eq!(parse_object(&long), Err(JsonError::TooLong { length: long.len() }));
    }

    #[test]
    fn an_etag_is_parsed_with_or_without_quotes() {
        let etag = Etag::of(&object("{}"));
        assert_eq!(etag.to_string().parse(), Ok(etag));
        assert_eq!(format!("\"{etag}\"").parse(), Ok(etag));
        for invalid in [
            "",
            "\"",
            "W/\"44136fa355b3678a1146ad16f7e8649e\"",
            "44136FA355b3678a1146ad16f7e8649e",
        ] {
            assert_eq!(invalid.parse::<Etag>(), Err(EtagError), "{invalid}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_rejected_or_have_a_stable_encoding(bytes: Vec<u8>) {
            if let Ok(object) = parse_object(&bytes) {
                prop_assert_eq!(encode_canonical(&parse_object(&encode_canonical(&object)).unwrap()), encode_canonical(&object));
            }
        }
    }
}
