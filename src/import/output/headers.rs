//! Changes of headers, as `request_headers`, `answer_headers` and `success_headers` have them.

use evenkeel_core::model::{RemovedField, Template, parse_changeable_header};

use super::table::{TomlTable, Value};

/// The keys of a route that change headers.
pub(crate) const HEADER_KEYS: [&str; 3] = ["request_headers", "answer_headers", "success_headers"];

/// The headers that a peer sends by itself, unless a trusted proxy has sent them. Each has the peer's own value.
const ORIGIN_HEADERS: [(&str, &str); 3] = [
    ("X-Forwarded-For", "{client}"),
    ("X-Forwarded-Host", "{authority}"),
    ("X-Forwarded-Proto", "{scheme}"),
];

/// Changes of the headers of one message. Each call takes effect after the earlier ones.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct HeaderChanges {
    remove: Vec<String>,
    set: Vec<(String, String)>,
    add: Vec<(String, String)>,
}

impl HeaderChanges {
    /// Returns true if a route may give this header this value.
    pub(crate) fn accepts(name: &str, template: &str) -> bool {
        let is_template = template
            .parse::<Template>()
            .is_ok_and(|template| template.last_group().is_none());
        is_template && parse_changeable_header(name).is_ok()
    }

    pub(crate) fn can_remove(pattern: &str) -> bool {
        RemovedField::parse(pattern).is_ok()
    }

    /// Reads the changes in a key of a route.
    pub(crate) fn from_key(then: &TomlTable, key: &str) -> Self {
        let Some(table) = then.table(key) else {
            return Self::default();
        };
        let entries = |key: &str| {
            let entries = table.table(key).into_iter().flat_map(|values| &values.0);
            entries
                .map(|(name, value)| (name.clone(), value.as_text().unwrap_or_default().to_owned()))
                .collect()
        };
        let removed = table.get("remove").into_iter().flat_map(Value::as_list);

        Self {
            remove: removed.filter_map(Value::as_text).map(str::to_owned).collect(),
            set: entries("set"),
            add: entries("add"),
        }
    }

    /// Sets a key of a route to these changes, or removes it if there are none.
    pub(crate) fn write_key(&self, then: &mut TomlTable, key: &str) {
        let mut table = TomlTable::default();
        if !self.remove.is_empty() {
            table.set("remove", self.remove.clone());
        }
        for (key, entries) in [("set", &self.set), ("add", &self.add)] {
            if !entries.is_empty() {
                let values = entries
                    .iter()
                    .map(|(name, value)| (name.clone(), value.as_str().into()));
                table.set(key, TomlTable(values.collect()));
            }
        }

        if table.is_empty() {
            then.remove(key);
        } else {
            then.set(key, table);
        }
    }

    /// Removes the headers with a name, or with a beginning such as `x-b3-*`.
    pub(crate) fn remove(&mut self, pattern: &str) {
        self.forget(pattern);
        self.remove.push(pattern.to_owned());
    }

    pub(crate) fn set(&mut self, name: &str, template: &str) {
        self.forget(name);
        self.set.push((name.to_owned(), template.to_owned()));
    }

    /// Adds a header. A second value for one name joins the first one, as HTTP defines it for lists.
    pub(crate) fn add(&mut self, name: &str, template: &str) {
        match self.add.iter_mut().find(|(known, _)| known.eq_ignore_ascii_case(name)) {
            Some((_, value)) => *value += &format!(", {template}"),
            None => self.add.push((name.to_owned(), template.to_owned())),
        }
    }

    /// Keeps from nodes what a trusted proxy sends in these headers, because it may pass on the values of its visitors.
    /// The headers that a peer always sends get its own values.
    pub(crate) fn discard_claims(&mut self, pattern: &str) {
        let matches = |name: &str| evenkeel_core::route::matches_pattern(pattern.as_bytes(), name.as_bytes(), true);
        let is_origin = ORIGIN_HEADERS
            .iter()
            .any(|(name, _)| name.eq_ignore_ascii_case(pattern));
        if !is_origin && Self::can_remove(pattern) {
            self.remove(pattern);
        }
        for (name, template) in ORIGIN_HEADERS.into_iter().filter(|(name, _)| matches(name)) {
            self.set(name, template);
        }

        // No route can remove `Forwarded`, but nodes do not get it if a route sets the scheme.
        let sets_scheme = self.names().any(|name| name.eq_ignore_ascii_case("x-forwarded-proto"));
        if matches("forwarded") && !sets_scheme {
            self.set("X-Forwarded-Proto", "{scheme}");
        }
    }

    fn forget(&mut self, pattern: &str) {
        let matches = |name: &str| evenkeel_core::route::matches_pattern(pattern.as_bytes(), name.as_bytes(), true);
        self.remove.retain(|known| !known.eq_ignore_ascii_case(pattern));
        self.set.retain(|(name, _)| !matches(name));
        self.add.retain(|(name, _)| !matches(name));
    }

    /// Makes the changes of `later` after these.
    pub(crate) fn append(&mut self, later: &Self) {
        for pattern in &later.remove {
            self.remove(pattern);
        }
        for (name, value) in &later.set {
            self.set(name, value);
        }
        for (name, value) in &later.add {
            self.add(name, value);
        }
    }

    /// Returns the changes that make these out of `earlier`; `None` if there are none, because one would be undone.
    pub(crate) fn after(&self, earlier: &Self) -> Option<Self> {
        let mut rest = self.clone();
        rest.remove.retain(|pattern| !earlier.remove.contains(pattern));
        rest.set.retain(|entry| !earlier.set.contains(entry));
        rest.add.retain(|entry| !earlier.add.contains(entry));

        let mut result = earlier.clone();
        result.append(&rest);
        (result.sorted() == self.clone().sorted()).then_some(rest)
    }

    fn sorted(mut self) -> Self {
        self.remove.sort();
        self.set.sort();
        self.add.sort();
        self
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let changed = self.set.iter().chain(&self.add).map(|(name, _)| name);
        self.remove.iter().chain(changed).map(String::as_str)
    }
}

/// Returns a text as a template without placeholders.
pub(crate) fn literal_template(text: &str) -> String {
    text.replace('{', "{{").replace('}', "}}")
}

/// Returns true if a template can be the URL of a redirect.
pub(crate) fn is_redirect_template(template: &str) -> bool {
    let has_valid_characters = template
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !b"\"<>\\".contains(&byte));
    let is_safe = template
        .parse::<Template>()
        .is_ok_and(|url| url.has_captures_only_after_host());
    !template.is_empty() && has_valid_characters && is_safe && !template.contains("{header:")
}

/// Returns true if a text can be a path in `rewrite` or `files`.
pub(crate) fn is_plain_path(path: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"?#".contains(&byte);
    path.starts_with('/') && path.len() <= 1_024 && path.bytes().all(is_allowed)
}
