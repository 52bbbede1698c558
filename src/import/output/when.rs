//! The conditions of routes, and their combination by and, or and not.

use evenkeel_core::model::bounds::{CONDITIONS_DEPTH_MAX, ROUTE_VALUES_MAX};
use evenkeel_core::model::{Cidr, HostPattern, Method, PathPattern, PathRegex};

use super::table::{TomlTable, Value};
use crate::patterns;

/// The keys that have only one value.
const SINGLE_KEYS: [&str; 2] = ["path_regex", "scheme"];

/// The `when` of a route. The default matches everything.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct When {
    /// Each key must match with one of its values.
    keys: Vec<(&'static str, Vec<Value>)>,
    any: Vec<When>,
    not: Vec<When>,
    is_never: bool,
}

impl When {
    pub(crate) fn never() -> Self {
        Self {
            is_never: true,
            ..Self::default()
        }
    }

    pub(crate) fn from_bool(matches: bool) -> Self {
        if matches { Self::default() } else { Self::never() }
    }

    /// Returns the condition that a key matches one of these values.
    pub(crate) fn one_of<T: Into<Value>>(key: &'static str, values: impl IntoIterator<Item = T>) -> Self {
        let values: Vec<Value> = values.into_iter().map(Into::into).collect();
        let groups = values.chunks(ROUTE_VALUES_MAX).map(|chunk| Self {
            keys: vec![(key, chunk.to_vec())],
            ..Self::default()
        });
        Self::from_alternatives(groups.collect())
    }

    /// Returns the condition for a path, or for all paths that begin with it; `None` if it is too long.
    pub(crate) fn path(text: &str, is_prefix: bool) -> Option<Self> {
        if is_prefix && text == "/" {
            return Some(Self::default());
        }

        let pattern = if is_prefix { format!("{text}*") } else { text.to_owned() };
        if !text.contains('*') && pattern.parse::<PathPattern>().is_ok() {
            return Some(Self::one_of("path", [pattern]));
        }
        let regex = format!("^{}{}", patterns::escape(text), if is_prefix { "" } else { "$" });
        regex.parse::<PathRegex>().is_ok().then(|| Self::path_regex(&regex))
    }

    pub(crate) fn path_regex(regex: &str) -> Self {
        Self::one_of("path_regex", [regex])
    }

    pub(crate) fn scheme(is_https: bool) -> Self {
        Self::one_of("scheme", [if is_https { "https" } else { "http" }])
    }

    /// Returns the condition for one of these hosts or server names; `None` if one is no valid pattern.
    pub(crate) fn hosts(key: &'static str, patterns: &[String]) -> Option<Self> {
        let mut hosts: Vec<String> = Vec::new();
        for pattern in patterns {
            let host = pattern.parse::<HostPattern>().ok()?.to_string();
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        Some(Self::one_of(key, hosts))
    }

    /// Returns the condition for one of these methods; `None` if one is not valid.
    pub(crate) fn methods(methods: &[String]) -> Option<Self> {
        let are_valid = methods.iter().all(|method| method.parse::<Method>().is_ok());
        are_valid.then(|| Self::one_of("method", methods.to_vec()))
    }

    /// Returns the condition for a client in one of these ranges; `None` if one is not valid.
    pub(crate) fn clients(ranges: &[String]) -> Option<Self> {
        let are_valid = ranges.iter().all(|range| range.parse::<Cidr>().is_ok());
        are_valid.then(|| Self::one_of("client", ranges.to_vec()))
    }

    /// Returns the condition for a `header`, `cookie` or `query` with one of these values, or without them any value.
    pub(crate) fn named(key: &'static str, name: &str, values: &[String], ignores_case: bool) -> Option<Self> {
        let is_name = (1..=128).contains(&name.len())
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        let is_value = |value: &String| value.parse::<evenkeel_core::model::TextPattern>().is_ok();
        if !is_name || !values.iter().all(is_value) {
            return None;
        }

        let any_value = TomlTable::with_key("name", name);
        if values.is_empty() {
            return Some(Self::one_of(key, [any_value]));
        }
        let matchers = values.chunks(ROUTE_VALUES_MAX).map(|chunk| {
            let values = Value::one_or_more(chunk.iter().cloned().map(Value::from).collect());
            let matcher = any_value.clone().with("value", values);
            if ignores_case {
                matcher.with("ignore_case", true)
            } else {
                matcher
            }
        });
        Some(Self::one_of(key, matchers))
    }

    pub(crate) fn is_always(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn is_never(&self) -> bool {
        self.is_never
    }

    /// Returns the condition that one of the alternatives matches.
    pub(crate) fn any_of(alternatives: impl IntoIterator<Item = Self>) -> Self {
        let mut joined: Vec<Self> = Vec::new();
        for alternative in alternatives.into_iter().flat_map(Self::into_alternatives) {
            if alternative.is_always() {
                return alternative;
            }

            let key = alternative.only_key().filter(|key| !SINGLE_KEYS.contains(key));
            let has_room = |other: &Self| other.keys[0].1.len() + alternative.keys[0].1.len() <= ROUTE_VALUES_MAX;
            match joined
                .iter_mut()
                .find(|other| key.is_some() && other.only_key() == key && has_room(other))
            {
                Some(other) => other.keys[0].1.extend(alternative.keys[0].1.clone()),
                None => joined.push(alternative),
            }
        }
        Self::from_alternatives(joined)
    }

    fn from_alternatives(mut any: Vec<Self>) -> Self {
        match any.len() {
            0 => Self::never(),
            1 => any.remove(0),
            _ => Self { any, ..Self::default() },
        }
    }

    fn into_alternatives(self) -> Vec<Self> {
        if self.is_never {
            Vec::new()
        } else if self.keys.is_empty() && self.not.is_empty() && !self.any.is_empty() {
            self.any
        } else {
            vec![self]
        }
    }

    /// Returns the key if there is no other condition.
    fn only_key(&self) -> Option<&'static str> {
        match &self.keys[..] {
            [(key, _)] if self.any.is_empty() && self.not.is_empty() => Some(key),
            _ => None,
        }
    }

    pub(crate) fn negated(self) -> Self {
        if self.is_never || self.is_always() {
            return Self::from_bool(self.is_never);
        }
        if self.only_key() == Some("scheme") {
            return Self::scheme(self != Self::scheme(true));
        }
        if self.keys.is_empty() && self.any.is_empty() {
            return Self::any_of(self.not);
        }
        Self {
            not: self.into_alternatives(),
            ..Self::default()
        }
    }

    /// Returns the condition that both match. The keys of `self` stay at the top, where a redirect finds its groups.
    pub(crate) fn and(mut self, other: Self) -> Self {
        if self.is_never || other.is_never {
            return Self::never();
        }

        let mut nested = Self::default();
        for (key, values) in other.keys {
            match self.keys.iter().find(|(known, _)| *known == key) {
                None => self.keys.push((key, values)),
                Some((_, known_values)) if *known_values == values => {}
                Some(_) if key == "scheme" => return Self::never(),
                Some(_) => nested.keys.push((key, values)),
            }
        }
        self.not.extend(other.not);

        for group in [Self::from_alternatives(other.any), nested] {
            if group.is_never || group.is_always() {
                continue;
            }
            if self.any.is_empty() {
                self.any = group.into_alternatives();
            } else {
                self.not.push(group.negated());
            }
        }
        self
    }

    pub(crate) fn and_not(self, other: Self) -> Self {
        self.and(other.negated())
    }

    /// Returns the texts of a key at the top.
    pub(crate) fn texts(&self, key: &str) -> Vec<String> {
        let values = self
            .keys
            .iter()
            .filter(|(known, _)| *known == key)
            .flat_map(|(_, values)| values);
        values.filter_map(Value::as_text).map(str::to_owned).collect()
    }

    /// Returns the texts of a key at all levels.
    pub(crate) fn all_texts(&self, key: &str) -> Vec<String> {
        let nested = self.nested().flat_map(|nested| nested.all_texts(key));
        self.texts(key).into_iter().chain(nested).collect()
    }

    /// Returns the conditions that remain for requests with this value for a key, whose values have no wildcards.
    pub(crate) fn given(&self, key: &str, value: &str) -> Self {
        self.replace_keys(&|known, values| (known == key).then(|| Self::from_bool(values.contains(&value.into()))))
    }

    pub(crate) fn rename_key(&self, key: &str, new_key: &'static str) -> Self {
        self.replace_keys(&|known, values| (known == key).then(|| Self::one_of(new_key, values.to_vec())))
    }

    /// Returns the conditions with those that `replacement` has for a key and its values, at all levels.
    fn replace_keys(&self, replacement: &dyn Fn(&str, &[Value]) -> Option<Self>) -> Self {
        let mut replaced = Self::from_bool(!self.is_never);
        for (key, values) in &self.keys {
            replaced = replaced.and(replacement(key, values).unwrap_or_else(|| Self::one_of(key, values.clone())));
        }
        if !self.any.is_empty() {
            replaced = replaced.and(Self::any_of(
                self.any.iter().map(|nested| nested.replace_keys(replacement)),
            ));
        }
        replaced.and_not(Self::any_of(
            self.not.iter().map(|nested| nested.replace_keys(replacement)),
        ))
    }

    /// Removes a key at the top, and returns its texts.
    pub(crate) fn take(&mut self, key: &str) -> Vec<String> {
        let texts = self.texts(key);
        self.keys.retain(|(known, _)| *known != key);
        texts
    }

    /// Returns the ranges if the condition only says that the client is in none of them.
    pub(crate) fn excluded_clients(&self) -> Option<Vec<String>> {
        match &self.not[..] {
            [only] if self.keys.is_empty() && self.any.is_empty() && only.only_key() == Some("client") => {
                Some(only.texts("client"))
            }
            _ => None,
        }
    }

    /// Returns true if one of these keys occurs at any level.
    pub(crate) fn uses(&self, keys: &[&str]) -> bool {
        self.keys.iter().any(|(key, _)| keys.contains(key)) || self.nested().any(|nested| nested.uses(keys))
    }

    fn nested(&self) -> impl Iterator<Item = &Self> {
        self.any.iter().chain(&self.not)
    }

    /// Returns true if a route can have these conditions: they are not nested too deeply, and no list is too long.
    pub(crate) fn fits_route(&self) -> bool {
        self.fits_levels(CONDITIONS_DEPTH_MAX)
    }

    fn fits_levels(&self, levels: usize) -> bool {
        levels > 0
            && self.any.len().max(self.not.len()) <= ROUTE_VALUES_MAX
            && self.nested().all(|nested| nested.fits_levels(levels - 1))
    }

    pub(crate) fn to_table(&self) -> TomlTable {
        const FIRST_KEYS: [&str; 5] = ["listener", "scheme", "host", "path", "path_regex"];

        let mut keys = self.keys.clone();
        keys.sort_by_key(|(key, _)| {
            FIRST_KEYS
                .iter()
                .position(|first| first == key)
                .unwrap_or(FIRST_KEYS.len())
        });

        let mut table = TomlTable::default();
        for (key, values) in keys {
            table.set(key, Value::one_or_more(values));
        }
        for (key, groups) in [("any", &self.any), ("not", &self.not)] {
            if !groups.is_empty() {
                table.set(
                    key,
                    Value::one_or_more(groups.iter().map(|group| group.to_table().into()).collect()),
                );
            }
        }
        table
    }
}
