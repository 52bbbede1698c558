//! The locations of a server, and an order of routes that chooses among them as nginx does.
//!
//! At each level, nginx takes an exact location if there is one. Otherwise it finds the longest prefix, and searches
//! the locations inside it. Unless an exact location or an expression has matched there, or the prefix has `^~`, it
//! tries the expressions of this level in their order. If none matches, the prefix wins.

use std::cell::Cell;
use std::cmp::Reverse;
use std::rc::Rc;

use evenkeel_core::model::PathRegex;

use super::scope::BlockScope;
use crate::findings::{Closed, ImportReport};
use crate::output::When;
use crate::patterns::to_path_regex;
use crate::source::Directive;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum LocationKind {
    Exact,
    /// `stops_regexes` is true with `^~`.
    Prefix {
        stops_regexes: bool,
    },
    Regex(PathRegex),
    Named,
    /// The server itself, for requests that match no location.
    Server,
}

pub(super) struct Location<'d> {
    pub(super) kind: LocationKind,
    /// The path, or the name with its `@`.
    pub(super) text: String,
    /// The paths that it matches, without regard to other locations.
    pub(super) paths: When,
    pub(super) scope: Rc<BlockScope<'d>>,
    /// True once its rules were made.
    pub(super) is_visited: Cell<bool>,
    children: Vec<Location<'d>>,
}

/// A location with the requests that it gets, unless an earlier entry takes them.
pub(super) struct LocationEntry<'l, 'd> {
    pub(super) when: When,
    pub(super) location: &'l Location<'d>,
    /// True for the path without its last slash, which nginx redirects.
    pub(super) adds_slash: bool,
}

impl<'d> Location<'d> {
    /// Reads the locations of a server. Returns an error if one has a pattern that routes cannot have.
    pub(super) fn of_server(scope: &Rc<BlockScope<'d>>, report: &mut ImportReport) -> Result<Self, Closed> {
        Ok(Self {
            kind: LocationKind::Server,
            text: String::new(),
            paths: When::default(),
            scope: Rc::clone(scope),
            is_visited: Cell::new(false),
            children: Self::read_children(scope, report)?,
        })
    }

    fn read_children(parent: &Rc<BlockScope<'d>>, report: &mut ImportReport) -> Result<Vec<Self>, Closed> {
        let mut children = Vec::new();
        for block in parent.block.children_named("location") {
            let Some((kind, text, paths)) = read_pattern(block) else {
                report.set_paths(&When::default());
                let message = "Routes cannot have this pattern, so nobody knows which requests it takes. Write it \
                               without look-ahead and back references.";
                return Err(report.close(block, message));
            };

            report.set_paths(&paths);
            let scope = BlockScope::enter(Some(parent), block, report);
            children.push(Self {
                children: Self::read_children(&scope, report)?,
                kind,
                text,
                paths,
                scope,
                is_visited: Cell::new(false),
            });
        }
        Ok(children)
    }

    pub(super) fn regex(&self) -> Option<&PathRegex> {
        if let LocationKind::Regex(regex) = &self.kind {
            Some(regex)
        } else {
            None
        }
    }

    pub(super) fn find_named(&self, name: &str) -> Option<&Self> {
        self.children
            .iter()
            .find(|child| child.kind == LocationKind::Named && child.text == name)
    }

    /// Returns true for a server with `location /`, which itself gets no request.
    pub(super) fn leaves_all_paths_to_children(&self) -> bool {
        self.kind == LocationKind::Server && self.prefixes().iter().any(|prefix| prefix.text == "/")
    }

    /// Returns the locations inside this one, at all levels.
    pub(super) fn descendants(&self) -> Vec<&Self> {
        let with_descendants = self
            .children
            .iter()
            .flat_map(|child| [vec![child], child.descendants()]);
        with_descendants.flatten().collect()
    }

    /// Dismisses the directives of the locations that get no request, such as internal ones to which nothing leads.
    pub(super) fn dismiss_unvisited(&self) {
        if !self.is_visited.get() {
            self.scope.dismiss_access_and_forwarding();
        }

        for child in &self.children {
            child.dismiss_unvisited();
            if !child.is_visited.get() {
                let directives = child.scope.block.children.iter();
                for directive in directives.filter(|directive| directive.name != "location") {
                    directive.dismiss();
                }
            }
        }
    }

    /// Returns the prefixes of this level, the longest first.
    fn prefixes(&self) -> Vec<&Self> {
        let is_prefix = |child: &&Self| matches!(child.kind, LocationKind::Prefix { .. });
        let mut prefixes: Vec<&Self> = self.children.iter().filter(is_prefix).collect();
        prefixes.sort_by_key(|prefix| Reverse(prefix.text.len()));
        prefixes
    }

    /// Returns the location for a path, and true if no expression of an outer level can take its place.
    pub(super) fn find(&self, path: &str) -> (&Self, bool) {
        if let Some(exact) = self
            .children
            .iter()
            .find(|child| child.kind == LocationKind::Exact && child.text == path)
        {
            return (exact, true);
        }

        let prefix = self
            .prefixes()
            .into_iter()
            .find(|prefix| path.starts_with(&prefix.text));
        let (found, is_final) = prefix.map_or((self, false), |prefix| prefix.find(path));
        if is_final || prefix.is_some_and(Self::stops_regexes) {
            return (found, is_final);
        }

        let matches = |child: &&Self| child.regex().is_some_and(|regex| regex.is_match(path.as_bytes()));
        match self.children.iter().find(matches) {
            Some(regex) => (regex.find(path).0, true),
            None => (found, false),
        }
    }

    /// Returns the location for all paths with a beginning; `None` if they may have different ones.
    pub(super) fn find_by_beginning(&self, beginning: &str) -> Option<&Self> {
        let prefix = self
            .prefixes()
            .into_iter()
            .find(|prefix| beginning.starts_with(&prefix.text));
        let may_take_some = |child: &Self| match child.kind {
            LocationKind::Regex(_) => !prefix.is_some_and(Self::stops_regexes),
            LocationKind::Exact => child.text.starts_with(beginning),
            _ => child.text.starts_with(beginning) && child.text != beginning,
        };
        if self.children.iter().any(may_take_some) {
            return None;
        }
        prefix.map_or(Some(self), |prefix| prefix.find_by_beginning(beginning))
    }

    fn stops_regexes(&self) -> bool {
        self.kind == LocationKind::Prefix { stops_regexes: true }
    }

    /// Returns the entries for this location and those inside it, so that the first match is the choice of nginx.
    pub(super) fn entries(&self) -> Vec<LocationEntry<'_, 'd>> {
        let mut entries = self.final_entries();
        entries.extend(self.prefix_entries());
        entries
    }

    fn entry(&self, when: When) -> LocationEntry<'_, 'd> {
        LocationEntry {
            when,
            location: self,
            adds_slash: false,
        }
    }

    /// Returns the entries for the exact locations and the expressions, at this level and inside its prefixes.
    fn final_entries(&self) -> Vec<LocationEntry<'_, 'd>> {
        let exact = self.children.iter().filter(|child| child.kind == LocationKind::Exact);
        let mut entries: Vec<_> = exact.map(|child| child.entry(child.paths.clone())).collect();

        // Of `= /a/` and `/a/`, the exact location redirects.
        let mut exact_first: Vec<&Self> = self.children.iter().collect();
        exact_first.sort_by_key(|child| child.kind != LocationKind::Exact);
        entries.extend(exact_first.into_iter().filter_map(|child| self.slash_entry(child)));

        let prefixes = self.prefixes();
        let mut without_regexes = Vec::new();
        for prefix in &prefixes {
            let is_longer =
                |other: &&&Self| other.text.len() > prefix.text.len() && other.text.starts_with(&prefix.text);
            let longer: Vec<&Self> = prefixes.iter().filter(is_longer).copied().collect();

            for mut entry in prefix.final_entries() {
                entry.when = prefix.restrict(&entry, &longer);
                entries.push(entry);
            }
            if prefix.stops_regexes() {
                let with_regexes = longer.iter().filter(|other| !other.stops_regexes());
                without_regexes.push(
                    prefix
                        .paths
                        .clone()
                        .and_not(When::any_of(with_regexes.map(|other| other.paths.clone()))),
                );
            }
        }

        let without_regexes = When::any_of(without_regexes);
        for regex in self.children.iter().filter(|child| child.regex().is_some()) {
            for mut entry in regex.entries() {
                entry.when = entry.when.and(regex.paths.clone()).and_not(without_regexes.clone());
                entries.push(entry);
            }
        }
        entries
    }

    /// Returns the conditions of an entry inside this prefix, which does not get the paths of `longer` prefixes.
    fn restrict(&self, entry: &LocationEntry<'_, 'd>, longer: &[&Self]) -> When {
        if let Some(path) = entry.single_path() {
            let is_own = path.starts_with(&self.text) && !longer.iter().any(|other| path.starts_with(&other.text));
            return entry.when.clone().and(When::from_bool(is_own));
        }

        let longer_paths = When::any_of(longer.iter().map(|other| other.paths.clone()));
        entry.when.clone().and(self.paths.clone()).and_not(longer_paths)
    }

    /// Returns the entry for the redirect from `/api` to a child `/api/` that forwards to nodes.
    fn slash_entry<'l>(&self, child: &'l Self) -> Option<LocationEntry<'l, 'd>> {
        let path = child.text.strip_suffix('/').filter(|path| !path.is_empty())?;
        let forwards = child
            .scope
            .block
            .children
            .iter()
            .any(|directive| directive.name.ends_with("_pass"));
        let is_path = matches!(child.kind, LocationKind::Exact | LocationKind::Prefix { .. });
        if !forwards || !is_path || self.children.iter().any(|other| other.text == path) {
            return None;
        }

        Some(LocationEntry {
            adds_slash: true,
            ..child.entry(When::path(path, false)?)
        })
    }

    /// Returns the entries for the prefixes inside this location, and then its own.
    fn prefix_entries(&self) -> Vec<LocationEntry<'_, 'd>> {
        let mut entries = Vec::new();
        for prefix in self.prefixes() {
            entries.extend(prefix.prefix_entries());
        }

        // The caller adds the expression, also to the entries inside it.
        let is_regex = self.regex().is_some();
        entries.push(self.entry(if is_regex { When::default() } else { self.paths.clone() }));
        entries
    }
}

impl LocationEntry<'_, '_> {
    /// Returns the path if the entry is for only one.
    fn single_path(&self) -> Option<&str> {
        let text = &self.location.text;
        if self.adds_slash {
            text.strip_suffix('/')
        } else {
            (self.location.kind == LocationKind::Exact).then_some(text)
        }
    }
}

/// Returns the kind, the text and the paths of a location; `None` if routes cannot have them.
fn read_pattern(block: &Directive) -> Option<(LocationKind, String, When)> {
    let (modifier, text) = match &block.args[..] {
        [modifier, text] => (modifier.as_str(), text.as_str()),
        [word] => {
            let modifier = ["=", "~*", "~"].into_iter().find(|modifier| word.starts_with(modifier));
            word.split_at(modifier.map_or(0, str::len))
        }
        _ => return None,
    };

    let (kind, paths) = match modifier {
        "" if text.starts_with('@') => (LocationKind::Named, When::default()),
        "~" | "~*" => {
            let regex = to_path_regex(text, modifier == "~*")?;
            (LocationKind::Regex(regex.parse().ok()?), When::path_regex(&regex))
        }
        "=" => (LocationKind::Exact, When::path(text, false)?),
        "" | "^~" => {
            let stops_regexes = modifier == "^~";
            (LocationKind::Prefix { stops_regexes }, When::path(text, true)?)
        }
        _ => return None,
    };
    Some((kind, text.to_owned(), paths))
}
