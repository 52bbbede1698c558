//! Merges two concurrent changes of a text: item by item, and in an item key by key.
//!
//! A comment on its own line is known by its text. If both sides rewrite it, the result has both versions.

use std::collections::{BTreeSet, HashMap};
use std::fmt;

use super::order::SiblingOrders;
use super::outline::{Outline, OutlineKind, id_key};
use super::statements::{is_valid_toml, with_complete_lines};

/// The place of a conflict about the order of routes, which decides where requests go.
const ROUTE_ORDER: &str = "the order of the routes";

/// The result of [`merge`].
pub(crate) struct MergedText {
    /// Has the edited lines at each conflict.
    pub(crate) text: String,
    pub(crate) conflicts: Vec<TextConflict>,
}

/// A place that both sides changed in different ways, with the lines that each has there. They may contain secrets.
pub(crate) struct TextConflict {
    pub(crate) place: TextPlace,
    pub(crate) edited: Option<String>,
    pub(crate) current: Option<String>,
}

/// An item or a key in any version of a text: `site "a.example" max_body`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct TextPlace(Vec<String>);

impl fmt::Display for TextPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("the whole text");
        }
        f.write_str(&self.0.join(" "))
    }
}

/// Applies the changes from `base` to `edited` to the `current` text.
pub(crate) fn merge(base: &str, edited: &str, current: &str) -> MergedText {
    if let Some(text) = pick_changed(Some(base), edited, current) {
        return MergedText {
            text: text.to_owned(),
            conflicts: Vec::new(),
        };
    }

    let texts = [base, edited, current].map(with_complete_lines);
    let [base, edited, current] = texts.each_ref().map(|text| outline_if_valid(text));
    let mut merger = TextMerger::default();
    let mut text = merger.merge_part(Some(&base), &edited, &current).lines();

    let [base, edited, current] = texts.each_ref().map(|text| final_blank_lines(text));
    text.push_str(pick_changed(Some(base), edited, current).unwrap_or(current));
    MergedText {
        text,
        conflicts: merger.conflicts,
    }
}

/// Returns the lines that a text has at each place, in the form of a [`TextConflict`].
pub(crate) fn lines_at(text: &str, places: &[TextPlace]) -> Vec<Option<String>> {
    let text = with_complete_lines(text);
    let root = outline_if_valid(&text);
    let mut parts = HashMap::new();
    index_parts(&root, Vec::new(), &mut parts);

    let find = |place: &TextPlace| {
        if place.0 == [ROUTE_ORDER] {
            return Some(list_routes(&root.sections));
        }
        parts.get(&place.0).copied().map(show)
    };
    places.iter().map(find).collect()
}

fn index_parts<'o>(part: &'o Outline<'o>, place: Vec<String>, index: &mut HashMap<Vec<String>, &'o Outline<'o>>) {
    for inner in part.parts() {
        let mut inner_place = place.clone();
        inner_place.push(inner.id.clone());
        index_parts(inner, inner_place, index);
    }
    index.insert(place, part);
}

/// Returns the outline of a text. An invalid text is a single part, because only the parser limits its depth.
fn outline_if_valid(text: &str) -> Outline<'_> {
    if is_valid_toml(text) {
        return Outline::new(text);
    }
    Outline {
        kind: OutlineKind::Comment,
        remark: &text[..text.len() - final_blank_lines(text).len()],
        ..Outline::default()
    }
}

fn final_blank_lines(text: &str) -> &str {
    let spaces = &text[text.trim_end().len()..];
    spaces.split_once('\n').map_or("", |(_, lines)| lines)
}

/// The parts of one version that have the same owner.
struct Siblings<'o, 't> {
    parts: &'o [Outline<'t>],
    positions: HashMap<&'o str, usize>,
}

impl<'o, 't> Siblings<'o, 't> {
    fn new(parts: &'o [Outline<'t>]) -> Self {
        let positions = parts.iter().map(|part| part.id.as_str()).zip(0..).collect();
        Self { parts, positions }
    }

    fn get(&self, id: &str) -> Option<&'o Outline<'t>> {
        Some(&self.parts[*self.positions.get(id)?])
    }

    /// Returns the blank lines before a part if it follows `previous`.
    fn gap_between(&self, previous: Option<&str>, id: &str) -> Option<&'t str> {
        let position = *self.positions.get(id)?;
        let own_previous = self.parts[..position].last().map(|part| part.id.as_str());
        (own_previous == previous).then_some(self.parts[position].gap)
    }
}

struct SiblingVersions<'o, 't> {
    base: Siblings<'o, 't>,
    edited: Siblings<'o, 't>,
    current: Siblings<'o, 't>,
}

impl<'o, 't> SiblingVersions<'o, 't> {
    fn orders(&self, is_wanted: &dyn Fn(&Outline<'_>) -> bool) -> SiblingOrders<'o> {
        let mut anchors = HashMap::new();
        for side in [&self.edited, &self.current] {
            let mut anchor = None;
            for part in side.parts {
                anchor = self.base.positions.get(part.id.as_str()).copied().or(anchor);
                anchors.insert(part.id.as_str(), anchor);
            }
        }

        let ids = |side: &Siblings<'o, 't>| {
            let wanted = side.parts.iter().filter(|part| is_wanted(part));
            wanted.map(|part| part.id.as_str()).collect()
        };
        SiblingOrders {
            base: ids(&self.base),
            edited: ids(&self.edited),
            current: ids(&self.current),
            anchors,
        }
    }

    /// Returns the blank lines between two parts if they are neighbors on one of the two sides.
    fn gap_between(&self, previous: Option<&str>, id: &str) -> Option<&'t str> {
        let base = self.base.gap_between(previous, id);
        match (
            self.edited.gap_between(previous, id),
            self.current.gap_between(previous, id),
        ) {
            (Some(edited), Some(current)) => pick_changed(base, edited, current).or(Some(current)),
            (edited, current) => edited.or(current),
        }
    }
}

#[derive(Default)]
struct TextMerger {
    /// The part that is being merged.
    place: TextPlace,
    conflicts: Vec<TextConflict>,
}

impl TextMerger {
    /// Merges a part that both sides have.
    fn merge_part<'t>(
        &mut self,
        base: Option<&Outline<'t>>,
        edited: &Outline<'t>,
        current: &Outline<'t>,
    ) -> Outline<'t> {
        let base_lines = base.map(Outline::lines);
        let edited_lines = edited.lines();
        match pick_changed(base_lines.as_deref(), &edited_lines, &current.lines()) {
            Some(lines) if lines == edited_lines => return edited.clone(),
            Some(_) => return current.clone(),
            None => {}
        }

        let earlier_conflicts = self.conflicts.len();
        if let Some(merged) = self.merge_contents(base, edited, current) {
            return merged;
        }

        self.conflicts.truncate(earlier_conflicts);
        self.report(Some(edited), Some(current));
        edited.clone()
    }

    /// Merges a part that both sides changed. Returns `None` if it is in conflict as a whole.
    fn merge_contents<'t>(
        &mut self,
        base: Option<&Outline<'t>>,
        edited: &Outline<'t>,
        current: &Outline<'t>,
    ) -> Option<Outline<'t>> {
        let is_divisible = match edited.kind {
            OutlineKind::Key | OutlineKind::Table => true,
            OutlineKind::Item => base.is_some() || have_same_values(&edited.lines(), &current.lines()),
            OutlineKind::Comment | OutlineKind::UnnamedItems => false,
        };
        if !is_divisible || edited.kind != current.kind || base.is_some_and(|base| base.kind != edited.kind) {
            return None;
        }

        let code = merge_code(base.map(|base| base.code), edited.code, current.code)?;
        let remark = merge_remark(base.map_or("", |base| base.remark), edited.remark, current.remark)?;

        let empty = Outline::default();
        let base = base.unwrap_or(&empty);
        let merged = Outline {
            kind: edited.kind,
            id: edited.id.clone(),
            section_name: edited.section_name.clone(),
            gap: current.gap,
            above: self.merge_siblings([&base.above, &edited.above, &current.above], ""),
            code,
            remark,
            body: self.merge_siblings([&base.body, &edited.body, &current.body], ""),
            sections: self.merge_siblings([&base.sections, &edited.sections, &current.sections], "\n"),
        };

        // One side may have added `health = { ... }`, and the other `[site.health]`.
        is_valid_toml(&merged.lines()).then_some(merged)
    }

    /// Merges the base, edited and current versions of a list of parts. `separator` comes between new neighbors.
    fn merge_siblings<'t>(&mut self, lists: [&[Outline<'t>]; 3], separator: &'t str) -> Vec<Outline<'t>> {
        let [base, edited, current] = lists.map(Siblings::new);
        let versions = SiblingVersions { base, edited, current };

        let mut kept = HashMap::new();
        let only_current = versions
            .current
            .parts
            .iter()
            .filter(|part| versions.edited.get(&part.id).is_none());
        for part in versions.edited.parts.iter().chain(only_current) {
            self.place.0.push(part.id.clone());
            if let Some(merged) = self.merge_or_remove(&versions, &part.id) {
                kept.insert(part.id.as_str(), merged);
            }
            self.place.0.pop();
        }
        self.report_renames_of_removed_items(&versions);

        let mut merged = Vec::new();
        let mut previous = None;
        for id in self.merge_order(&versions, &kept) {
            let Some(mut part) = kept.remove(id) else { continue };
            if let Some(gap) = versions.gap_between(previous, id) {
                part.gap = gap;
            } else if part.gap.is_empty() && previous.is_some() {
                part.gap = separator;
            }

            merged.push(part);
            previous = Some(id);
        }
        merged
    }

    fn merge_or_remove<'t>(&mut self, versions: &SiblingVersions<'_, 't>, id: &str) -> Option<Outline<'t>> {
        let base = versions.base.get(id);
        let edited = versions.edited.get(id);
        let current = versions.current.get(id);
        if let (Some(edited), Some(current)) = (edited, current) {
            return Some(self.merge_part(base, edited, current));
        }

        let remaining = edited.or(current)?;
        match base {
            None => Some(remaining.clone()),
            Some(base) if base.lines() == remaining.lines() => None,
            Some(_) => {
                self.report(edited, current);
                edited.cloned()
            }
        }
    }

    /// Reports the items that the edit renames, and that the other side has removed or given another name.
    fn report_renames_of_removed_items(&mut self, versions: &SiblingVersions<'_, '_>) {
        let SiblingVersions { base, edited, current } = versions;
        let is_missing_item = |part: &Outline<'_>, side: &Siblings<'_, '_>| {
            part.kind == OutlineKind::Item && side.get(&part.id).is_none() && current.get(&part.id).is_none()
        };

        let added = edited.parts.iter().filter(|part| is_missing_item(part, base));
        let mut by_keys: HashMap<_, _> = added.map(|item| (keys_without_name(item), item)).collect();
        for removed in base.parts.iter().filter(|part| is_missing_item(part, edited)) {
            if let Some(renamed) = by_keys.remove(&keys_without_name(removed)) {
                self.place.0.push(removed.id.clone());
                self.report(Some(renamed), None);
                self.place.0.pop();
            }
        }
    }

    /// Returns the ids of the kept parts in their order.
    fn merge_order<'o>(
        &mut self,
        versions: &SiblingVersions<'o, '_>,
        kept: &HashMap<&str, Outline<'_>>,
    ) -> Vec<&'o str> {
        let is_kept = |part: &Outline<'_>| kept.contains_key(part.id.as_str());
        let mut order = versions.orders(&is_kept).merge();

        // Each list gets its own order, so that one side can move a site while the other moves a route.
        let items = kept.values().filter(|part| part.kind == OutlineKind::Item);
        let lists: BTreeSet<&str> = items.map(|item| item.section_name.as_str()).collect();
        for list in lists {
            let orders = versions.orders(&|part| is_kept(part) && part.section_name == list);
            let is_conflict = orders.is_conflict();
            if is_conflict && list == "route" {
                self.conflicts.push(TextConflict {
                    place: TextPlace(vec![ROUTE_ORDER.to_owned()]),
                    edited: Some(list_routes(versions.edited.parts)),
                    current: Some(list_routes(versions.current.parts)),
                });
            }

            let ids = if is_conflict {
                orders.merge_as_edited()
            } else {
                orders.merge()
            };
            let slots = order.iter_mut().filter(|id| kept[**id].section_name == list);
            for (slot, id) in slots.zip(ids) {
                *slot = id;
            }
        }
        order
    }

    fn report(&mut self, edited: Option<&Outline<'_>>, current: Option<&Outline<'_>>) {
        self.conflicts.push(TextConflict {
            place: self.place.clone(),
            edited: edited.map(show),
            current: current.map(show),
        });
    }
}

/// Returns the side that differs from the base, or `None` if both do in different ways.
fn pick_changed<'t>(base: Option<&str>, edited: &'t str, current: &'t str) -> Option<&'t str> {
    if base == Some(current) || edited == current {
        Some(edited)
    } else if base == Some(edited) {
        Some(current)
    } else {
        None
    }
}

/// Merges a header, or a key with its value. Other quotes or spaces are no conflict, but comments in a list may be.
fn merge_code<'t>(base: Option<&str>, edited: &'t str, current: &'t str) -> Option<&'t str> {
    let adds_nothing = |side: &str, other: &str| {
        !side.contains('#') && (have_same_values(side, other) || base.is_some_and(|base| have_same_values(side, base)))
    };

    match pick_changed(base, edited, current) {
        None if adds_nothing(edited, current) => Some(current),
        None if adds_nothing(current, edited) => Some(edited),
        picked => picked,
    }
}

/// Merges the comment at the end of a line. The spaces that align it are no conflict.
fn merge_remark<'t>(base: &str, edited: &'t str, current: &'t str) -> Option<&'t str> {
    let comment = pick_changed(Some(base.trim()), edited.trim(), current.trim())?;
    let side = if comment == current.trim() { current } else { edited };
    pick_changed(Some(base), edited, current).or(Some(side))
}

fn have_same_values(one: &str, other: &str) -> bool {
    matches!((one.parse::<toml::Table>(), other.parse::<toml::Table>()), (Ok(one), Ok(other)) if one == other)
}

/// Returns the text by which a renamed item is recognized.
fn keys_without_name(item: &Outline<'_>) -> String {
    let mut text = item.section_name.clone();
    for part in item.parts() {
        if part.kind != OutlineKind::Comment && Some(part.id.as_str()) != id_key(&item.section_name) {
            text.push_str(&part.lines());
        }
    }
    text
}

fn show(part: &Outline<'_>) -> String {
    part.lines().trim().to_owned()
}

fn list_routes(sections: &[Outline<'_>]) -> String {
    let names: Vec<&str> = sections
        .iter()
        .filter_map(|part| part.id.strip_prefix("route "))
        .collect();
    names.join(", ")
}
