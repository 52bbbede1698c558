//! Converts JSON values to requests and responses, and finds the place of an error.
//!
//! The API has hundreds of types, and each gets its own copy of all generic code here. So that code handles no errors
//! and reads a struct in only one way, unlike `serde_path_to_error` around the deserializer of `serde_json`.

use std::cell::Cell;
use std::{fmt, ptr, slice};

use serde::de::value::BorrowedStrDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, Expected, MapAccess, SeqAccess, Unexpected,
    VariantAccess, Visitor,
};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Number, Value, map};
use serde_path_to_error::Segment;

use super::body_error::format_path;

/// Converts a JSON value to the type `T`.
pub(crate) fn read_json<T: DeserializeOwned>(json: &Value) -> Result<T, JsonShapeError> {
    let position = Cell::new(json);
    let reader = JsonReader {
        value: json,
        position: &position,
    };
    T::deserialize(reader).map_err(|error| JsonShapeError::new(json, position.get(), &error))
}

/// The place at which a JSON value does not fit a type, and the reason.
#[derive(Debug)]
pub(crate) struct JsonShapeError {
    pub(crate) path: Vec<Segment>,
    pub(crate) reason: String,
}

impl JsonShapeError {
    fn new(root: &Value, position: &Value, error: &Error) -> Self {
        Self {
            path: find_path(root, position).unwrap_or_default(),
            reason: error.to_string(),
        }
    }

    /// Returns the path as a text, such as `nodes[0].port`.
    pub(crate) fn path_text(&self) -> String {
        format_path(&Vec::from_iter(&self.path))
    }
}

impl fmt::Display for JsonShapeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path_text())?;
        }
        f.write_str(&self.reason)
    }
}

/// Returns the path from `root` to `target`, if that is a part of it.
fn find_path(root: &Value, target: &Value) -> Option<Vec<Segment>> {
    if ptr::eq(root, target) {
        return Some(Vec::new());
    }

    for (index, item) in root.as_array().into_iter().flatten().enumerate() {
        if let Some(mut path) = find_path(item, target) {
            path.insert(0, Segment::Seq { index });
            return Some(path);
        }
    }
    for (key, field) in root.as_object().into_iter().flatten() {
        if let Some(mut path) = find_path(field, target) {
            path.insert(0, Segment::Map { key: key.clone() });
            return Some(path);
        }
    }
    None
}

#[derive(Clone, Copy)]
struct JsonReader<'p, 'de> {
    value: &'de Value,
    /// The part of the document that is being read. After an error, it is the place of that error.
    position: &'p Cell<&'de Value>,
}

impl<'p, 'de> JsonReader<'p, 'de> {
    fn enter(self, value: &'de Value) -> Self {
        self.position.set(value);
        Self { value, ..self }
    }

    #[inline(never)]
    fn items(self, expected: &dyn Expected) -> Result<JsonItems<'p, 'de>, Error> {
        match self.value {
            Value::Array(items) => Ok(JsonItems {
                list: self,
                rest: items.iter(),
            }),
            other => Err(invalid_type(other, expected)),
        }
    }

    /// Returns the fields of an object. A struct, whose fields have these `names`, may also be a list of its values.
    #[inline(never)]
    fn fields(self, names: &'static [&'static str], expected: &dyn Expected) -> Result<JsonFields<'p, 'de>, Error> {
        let rest = match self.value {
            Value::Object(fields) => UnreadFields::Named(fields.iter()),
            Value::Array(items) if !names.is_empty() && items.len() <= names.len() => {
                UnreadFields::Listed(names.iter(), items.iter())
            }
            other => return Err(invalid_type(other, expected)),
        };
        Ok(JsonFields { object: self, rest })
    }

    #[inline(never)]
    fn variant(self) -> Result<JsonVariant<'p, 'de>, Error> {
        match self.value {
            Value::String(name) => Ok(JsonVariant {
                parent: self,
                name,
                content: None,
            }),
            Value::Object(fields) => match fields.iter().next() {
                Some((name, content)) if fields.len() == 1 => Ok(JsonVariant {
                    parent: self,
                    name,
                    content: Some(content),
                }),
                _ => Err(Error::invalid_value(Unexpected::Map, &"map with a single key")),
            },
            other => Err(invalid_type(other, &"string or map")),
        }
    }
}

fn invalid_type(value: &Value, expected: &dyn Expected) -> Error {
    let found = match value {
        Value::Null => Unexpected::Unit,
        Value::Bool(flag) => Unexpected::Bool(*flag),
        Value::Number(number) => match number.as_i64() {
            Some(whole) => Unexpected::Signed(whole),
            None => Unexpected::Float(number.as_f64().unwrap_or_default()),
        },
        Value::String(text) => Unexpected::Str(text),
        Value::Array(_) => Unexpected::Seq,
        Value::Object(_) => Unexpected::Map,
    };
    Error::invalid_type(found, expected)
}

/// Leaves values without parts to `serde_json`.
macro_rules! forward_to_value {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.value.$method(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for JsonReader<'_, 'de> {
    type Error = Error;

    forward_to_value! {
        deserialize_bool deserialize_char deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 deserialize_f32 deserialize_f64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_unit deserialize_identifier deserialize_ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Null => visitor.visit_unit(),
            Value::Bool(flag) => visitor.visit_bool(*flag),
            Value::Number(number) => number.deserialize_any(visitor),
            Value::String(text) => visitor.visit_borrowed_str(text),
            Value::Array(_) => self.deserialize_seq(visitor),
            Value::Object(_) => self.deserialize_map(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let items = self.items(&visitor)?;
        visitor.visit_seq(items)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        let items = self.items(&visitor)?;
        if items.rest.len() > length {
            return Err(Error::invalid_length(items.rest.len(), &"fewer elements in array"));
        }
        visitor.visit_seq(items)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", &[], visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let fields = self.fields(names, &visitor)?;
        visitor.visit_map(fields)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self.variant()?)
    }
}

struct JsonItems<'p, 'de> {
    list: JsonReader<'p, 'de>,
    rest: slice::Iter<'de, Value>,
}

impl<'de> SeqAccess<'de> for JsonItems<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(item) = self.rest.next() else {
            self.list.position.set(self.list.value);
            return Ok(None);
        };
        seed.deserialize(self.list.enter(item)).map(Some)
    }
}

struct JsonFields<'p, 'de> {
    object: JsonReader<'p, 'de>,
    rest: UnreadFields<'de>,
}

enum UnreadFields<'de> {
    Named(map::Iter<'de>),
    Listed(slice::Iter<'static, &'static str>, slice::Iter<'de, Value>),
}

impl<'de> JsonFields<'_, 'de> {
    /// Moves the position to the next field, and returns its name.
    #[inline(never)]
    fn advance(&mut self) -> Option<&'de str> {
        // Errors after the last field, such as a missing one, are about the whole object.
        self.object.position.set(self.object.value);

        match &mut self.rest {
            UnreadFields::Named(fields) => {
                let (name, value) = fields.next()?;
                self.object.position.set(value);
                Some(name.as_str())
            }
            UnreadFields::Listed(names, values) => {
                self.object.position.set(values.next()?);
                names.next().copied()
            }
        }
    }
}

impl<'de> MapAccess<'de> for JsonFields<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        match self.advance() {
            Some(name) => seed.deserialize(JsonKeyReader(name)).map(Some),
            None => Ok(None),
        }
    }

    // All fields of the same type share one copy.
    #[inline(never)]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let value = self.object.position.get();
        seed.deserialize(JsonReader { value, ..self.object })
    }
}

/// The key of an object. JSON writes it as a string even if it is a number.
struct JsonKeyReader<'de>(&'de str);

macro_rules! parse_key_as_number {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.0.parse::<Number>()?.deserialize_any(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for JsonKeyReader<'de> {
    type Error = Error;

    parse_key_as_number! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
    }

    forward_to_deserialize_any! {
        bool f32 f64 char str string bytes byte_buf option unit unit_struct seq tuple tuple_struct map struct
        identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_str(self.0)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(BorrowedStrDeserializer::<Error>::new(self.0))
    }
}

/// A variant of an enum: `"name"`, or `{"name": content}`.
struct JsonVariant<'p, 'de> {
    parent: JsonReader<'p, 'de>,
    name: &'de str,
    content: Option<&'de Value>,
}

impl<'p, 'de> JsonVariant<'p, 'de> {
    fn enter_content(self, expected: &str) -> Result<JsonReader<'p, 'de>, Error> {
        match self.content {
            Some(content) => Ok(self.parent.enter(content)),
            None => Err(Error::invalid_type(Unexpected::UnitVariant, &expected)),
        }
    }
}

impl<'de> EnumAccess<'de> for JsonVariant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let variant = seed.deserialize(JsonKeyReader(self.name))?;
        Ok((variant, self))
    }
}

impl<'de> VariantAccess<'de> for JsonVariant<'_, 'de> {
    type Error = Error;

    #[inline(never)]
    fn unit_variant(self) -> Result<(), Error> {
        match self.content {
            Some(content) => Deserialize::deserialize(self.parent.enter(content)),
            None => Ok(()),
        }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.enter_content("newtype variant")?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.enter_content("tuple variant")?.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        self.enter_content("struct variant")?.deserialize_map(visitor)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::read_json;

    #[derive(Debug, Default, Deserialize, PartialEq)]
    #[serde(default, deny_unknown_fields)]
    struct Drawing {
        title: Option<String>,
        figures: Vec<DrawnFigure>,
        layers: BTreeMap<u16, Drawing>,
        rest: Value,
    }

    #[derive(Debug, Deserialize, PartialEq)]
    enum DrawnFigure {
        Dot,
        Circle(f64),
        Line(u8, u8),
        Square { side: u8 },
    }

    #[test]
    fn values_and_errors_are_those_of_serde_json() {
        for json in [
            json!({"title": null, "rest": [1, -1, 0.5, {"a": true}]}),
            json!({"figures": ["Dot", {"Circle": 1}, {"Line": [1, 2]}, {"Square": {"side": 3}}]}),
            json!({"layers": {"7": {"title": "a"}, "8": ["b", ["Dot"]]}}),
            json!(null),
            json!({"title": 5}),
            json!({"title": "a", "color": 5}),
            json!({"layers": []}),
            json!({"figures": 5}),
            json!({"figures": ["Dot", "Star"]}),
            json!({"figures": [{}]}),
            json!({"figures": [{"Line": [1, 300]}]}),
            json!({"figures": [{"Line": [1, 2, 3]}]}),
            json!({"figures": [{"Square": {"other": 1}}]}),
        ] {
            let expected: Result<Drawing, _> = serde_path_to_error::deserialize(&json);
            let read = read_json::<Drawing>(&json).map_err(|error| error.to_string());
            assert_eq!(read, expected.map_err(|error| error.to_string()), "{json}");
        }
    }
}
