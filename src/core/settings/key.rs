//! The declaration of keys: the macro [`section!`], and the fields that it consists of.

use serde_json::{Value, json};

use super::document::ValueContent;
use super::error::ValueError;
use super::level::CatalogLevel;
use super::origin::ValueOrigin;
use super::section_reader::{Condition, SectionReader};

/// Declares a struct, and the keys of the section from which it is read.
///
/// ```text
/// section! {
///     /// Documentation of the struct.
///     pub struct FailoverPolicy {
///         /// Minimum time between two moves of a node.
///         cooldown: Duration = duration("0s", "24h").default("5m"),
///     }
///     check: Self::check
/// }
/// ```
///
/// The name of a field is its key, and its documentation is the text of the reference. After `=` is a [`Field`], which
/// can use the fields above it. These are `None` there if they are invalid.
///
/// The struct gets the function `read`, which has the arguments that follow the name of the struct, if any. `check` is
/// optional, and is called if all keys are valid.
#[doc(hidden)]
#[macro_export]
macro_rules! declare_section {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $name:ident $(<$generic:ident>)? $(($($argument:ident: $argument_type:ty),*))? {
            $($(#[doc = $doc:literal])* $field:ident: $type:ty = $declaration:expr,)*
        }
        $(check: $check:expr)?
    ) => {
        $(#[$attribute])*
        $visibility struct $name $(<$generic>)? {
            $($(#[doc = $doc])* $visibility $field: $type,)*
        }

        impl $(<$generic: 'static>)? $name $(<$generic>)? {
            /// Reads the keys of the section. Returns `None` if one of them is invalid, which is reported.
            $visibility fn read(
                s: &mut $crate::settings::SectionReader<'_> $($(, $argument: $argument_type)*)?
            ) -> Option<Self> {
                $(
                    let key = $crate::settings::Declaration { name: stringify!($field), doc: concat!($($doc),*) };
                    let $field: Option<$type> = $crate::settings::Field::read($declaration, s, key);
                )*
                let section = Self { $($field: $field?),* };
                $(if s.is_checking() {
                    $check(&section, s);
                })?
                Some(section)
            }
        }
    };
}
pub use declare_section as section;

/// The name of a key, and its text in the reference.
#[derive(Clone, Copy)]
pub struct Declaration {
    /// Name of the key in its section.
    pub name: &'static str,
    /// Explanation of the key for users.
    pub doc: &'static str,
}

type ReadField<'f, T> = Box<dyn FnOnce(&mut SectionReader<'_>, Declaration) -> Option<T> + 'f>;

/// The way to read one field of a [`section!`]: from a key, from a nested section, or from neither.
pub struct Field<'f, T>(ReadField<'f, T>);

impl<'f, T: 'f> Field<'f, T> {
    /// Creates a field from the function that reads it.
    pub fn new(read: impl FnOnce(&mut SectionReader<'_>, Declaration) -> Option<T> + 'f) -> Self {
        Self(Box::new(read))
    }

    /// Creates a field that is no setting, and has this value.
    pub fn fixed(value: T) -> Self {
        Self::new(|_, _| Some(value))
    }

    /// Reads the field. Returns `None` if its value is invalid, which is reported.
    pub fn read(self, s: &mut SectionReader<'_>, key: Declaration) -> Option<T> {
        (self.0)(s, key)
    }

    /// Sets the name of the key, if it is not that of the field.
    pub fn named(self, name: &'static str) -> Self {
        Self::new(move |s, key| self.read(s, Declaration { name, ..key }))
    }

    /// Converts a valid value.
    pub fn map<U: 'f>(self, convert: impl FnOnce(T) -> U + 'f) -> Field<'f, U> {
        self.then(|value, _| Some(convert(value)))
    }

    /// Converts a valid value by a function that may report errors.
    pub fn then<U: 'f>(self, convert: impl FnOnce(T, &mut SectionReader<'_>) -> Option<U> + 'f) -> Field<'f, U> {
        Field::new(|s, key| convert(self.read(s, key)?, s))
    }

    /// Makes the key an error unless `is_met`, which is `None` if it depends on an invalid value. `text` describes the
    /// condition. Where it is not met, even a required key has a value: its example.
    pub fn only_with(self, text: &'static str, is_met: Option<bool>) -> Self {
        Self::new(move |s, key| {
            let outer = s.condition.replace(Condition { text, is_met });
            let value = self.read(s, key);
            s.condition = outer;
            value
        })
    }

    /// Makes the key an error unless one of the keys `others` is set.
    pub fn only_with_keys(self, text: &'static str, others: &'static [&str]) -> Self {
        Self::new(move |s, key| {
            self.only_with(text, Some(others.iter().any(|other| s.is_set(other))))
                .read(s, key)
        })
    }

    /// Declares that peers below `level` would misread this key of the catalog. It must precede [`Field::named`].
    pub fn since(self, level: CatalogLevel) -> Self {
        Self::new(move |s, key| {
            let value = self.since_if(level, |_| true).read(s, key);
            s.describe_level(key.name, level);
            value
        })
    }

    /// Declares that peers below `level` would misread those values of this key for which `is_new` returns true.
    pub fn since_if(self, level: CatalogLevel, is_new: fn(&T) -> bool) -> Self {
        Self::new(move |s, key| {
            let value = self.read(s, key);
            if s.is_set(key.name) && value.as_ref().is_some_and(is_new) {
                let path = s.key_path(key.name);
                let needed = s.reader.levels.entry(path).or_insert(level);
                *needed = level.max(*needed);
            }
            value
        })
    }

    /// Marks the key as the name of its element in a list. The name must be unique, and other keys can refer to it.
    pub fn unique(self) -> Self
    where
        T: ToString,
    {
        self.unique_by(T::to_string)
    }

    /// Marks the key like [`Field::unique`], if only a part of its value is the name.
    pub fn unique_by<N: ToString + 'f>(self, name_of: fn(&T) -> N) -> Self {
        Self::new(move |s, key| {
            let name = self.read(s, key);
            s.define_name(key.name, name.as_ref().map(|value| name_of(value).to_string()));
            name
        })
    }

    /// Marks the value as the name, or names, of elements in one of the lists `sections`.
    pub fn refers_to(self, sections: &'static [&'static str]) -> Self {
        Self::new(move |s, key| self.read(s, key).inspect(|_| s.add_references(key.name, sections)))
    }
}

impl<'f, T: 'f> Field<'f, Vec<T>> {
    /// Limits the number of sections in a list.
    pub fn at_most(self, max: usize) -> Self {
        Self::new(move |s, key| match self.read(s, key)? {
            list if list.len() <= max => Some(list),
            list => s.reject(
                key.name,
                format!("there are {}, but at most {max} are allowed", list.len()),
                "remove some",
            ),
        })
    }
}

/// Returns whether the value of a key is one of `words`, for [`Field::only_with`].
pub fn is_one_of(value: Option<&str>, words: &[&str]) -> Option<bool> {
    value.map(|value| words.contains(&value))
}

/// The value of a key that is not set.
pub(super) enum Absent<T> {
    /// A default, as it would be written in the file.
    Written(ValueContent),
    /// A default with its origin, and its description if the reference cannot show it as a value.
    Value(T, ValueOrigin, Option<&'static str>),
    /// No value, and the description of what happens then.
    Optional(&'static str),
    /// An error, whose hint shows this example.
    Required(ValueContent),
}

/// A type of setting, such as a duration or a list, with its range. Its provided methods make a key of it.
pub trait SettingType: Sized + 'static {
    /// The Rust type of a parsed value.
    type Out;

    /// The type of the values in JSON, if [`Self::json_schema`] has nothing else to say.
    const JSON_TYPE: &'static str = "string";

    /// Describes the allowed values, for error messages and the reference.
    fn allowed(&self) -> String;

    /// Parses a value and checks its range.
    fn parse_value(&self, content: &ValueContent) -> Result<Self::Out, ValueError>;

    /// Formats a value as a user would write it. Secrets are not shown, only that they are set.
    fn format_value(&self, value: &Self::Out) -> String;

    /// Returns the JSON schema of the values, without their ranges.
    fn json_schema(&self) -> Value {
        json!({ "type": Self::JSON_TYPE })
    }

    /// Returns true if messages must not repeat this value, because it may be a secret.
    fn is_secret(&self, _content: &ValueContent) -> bool {
        false
    }

    /// Returns true if values are paths of files to read, which may be relative to the settings file.
    fn is_file(&self) -> bool {
        false
    }

    /// Declares a key with a default, which is written as in the file: `"5s"`, `3` or `true`.
    fn default<'f>(self, value: impl Into<ValueContent>) -> Field<'f, Self::Out> {
        declare(self, Absent::Written(value.into())).then(|value, _| value)
    }

    /// Declares a key whose default is a value that other code uses too.
    fn default_value<'f>(self, value: Self::Out) -> Field<'f, Self::Out> {
        declare(self, Absent::Value(value, ValueOrigin::Default, None)).then(|value, _| value)
    }

    /// Declares a key whose default is an empty list, table or text.
    fn default_empty<'f>(self) -> Field<'f, Self::Out>
    where
        Self::Out: Default,
    {
        self.default_value(Default::default())
    }

    /// Declares a key whose default depends on other keys, as `text` describes.
    fn derived_default<'f>(self, value: Self::Out, text: &'static str) -> Field<'f, Self::Out> {
        declare(self, Absent::Value(value, ValueOrigin::Default, Some(text))).then(|value, _| value)
    }

    /// Declares a key whose default depends on the machine, as `text` describes.
    fn machine_default<'f>(self, value: Self::Out, text: &'static str) -> Field<'f, Self::Out> {
        declare(self, Absent::Value(value, ValueOrigin::Machine, Some(text))).then(|value, _| value)
    }

    /// Declares a key that may be missing. `text` describes what happens then.
    fn optional<'f>(self, text: &'static str) -> Field<'f, Option<Self::Out>> {
        declare(self, Absent::Optional(text))
    }

    /// Declares a key that must be set. The error for a missing one shows `example`.
    fn required<'f>(self, example: impl Into<ValueContent>) -> Field<'f, Self::Out> {
        declare(self, Absent::Required(example.into())).then(|value, _| value)
    }
}

fn declare<'f, S: SettingType>(setting_type: S, absent: Absent<S::Out>) -> Field<'f, Option<S::Out>> {
    Field::new(move |s, key| s.read_key(key, &setting_type, absent))
}
