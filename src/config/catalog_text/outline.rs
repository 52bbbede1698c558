//! Groups statements into sections, and sections into items that can be recognized in another version of the text.

use std::collections::HashMap;
use std::ops::Range;

use evenkeel_core::model::{SharedKind, parse_typed_host};

use super::formatting::{format_path, format_string};
use super::statements::{Statement, StatementKind, split_statements, start_of_prose};
use crate::config::sites::PathScope;

/// A header with the lines that belong to it.
pub(super) struct TextSection<'s, 't> {
    /// The blank lines and free comments since the previous section.
    pub(super) before: &'s [Statement<'t>],
    /// The prose directly above the header.
    pub(super) above: &'s [Statement<'t>],
    pub(super) header: &'s Statement<'t>,
    /// The keys, with the comments between and directly below them.
    pub(super) body: &'s [Statement<'t>],
}

impl TextSection<'_, '_> {
    /// Returns its bytes in the text, without [`Self::before`].
    pub(super) fn range(&self) -> Range<usize> {
        self.above.first().unwrap_or(self.header).start..self.body.last().unwrap_or(self.header).end()
    }

    /// Returns the name of a list's item as the catalog spells it, such as the first host of a site.
    pub(super) fn item_name(&self) -> Option<String> {
        let list = format_path(&self.header.path);
        let key = id_key(&list)?;
        let statement = self.body.iter().find(|statement| statement.path == [key])?;
        let value: toml::Value = statement.value_text().parse().ok()?;
        let written = value.get(0).unwrap_or(&value).as_str()?;

        Some(match list.as_str() {
            "site" | "certificate" => normalize_host(written),
            "site.path" => PathScope::normalize(written),
            "shared.address" => SharedKind::Address.item_name(written),
            _ => written.to_owned(),
        })
    }
}

/// Returns the key that names the items of a list.
pub(super) fn id_key(list: &str) -> Option<&'static str> {
    match list {
        "site" => Some("host"),
        "site.path" => Some("path"),
        "pool" | "region" | "route" => Some("name"),
        "pool.node" | "server" => Some("id"),
        "certificate" => Some("names"),
        _ => {
            let section = list.strip_prefix("shared.")?;
            let kind = SharedKind::ALL.iter().find(|kind| kind.section() == section)?;
            Some(kind.name_key())
        }
    }
}

pub(super) fn normalize_host(written: &str) -> String {
    parse_typed_host(written).map_or_else(|_| written.to_owned(), |host| host.to_string())
}

/// Returns the sections in the order of the text.
pub(super) fn split_sections<'s, 't>(statements: &'s [Statement<'t>]) -> Vec<TextSection<'s, 't>> {
    let mut headers = (0..statements.len())
        .filter(|&index| statements[index].is_header())
        .peekable();
    let mut previous_end = end_of_keys(statements);

    let mut sections = Vec::new();
    while let Some(index) = headers.next() {
        let start = start_of_prose(statements, index);
        let next_start = headers
            .peek()
            .map_or(statements.len(), |&next| start_of_prose(statements, next));
        let keys_end = index + 1 + end_of_keys(&statements[index + 1..]);
        let end = (keys_end..next_start)
            .find(|&below| statements[below].is_blank())
            .unwrap_or(next_start);

        sections.push(TextSection {
            before: &statements[previous_end..start],
            above: &statements[start..index],
            header: &statements[index],
            body: &statements[index + 1..end],
        });
        previous_end = end;
    }
    sections
}

/// Returns the index after the last key that is above the first header.
fn end_of_keys(statements: &[Statement<'_>]) -> usize {
    let header = statements
        .iter()
        .position(Statement::is_header)
        .unwrap_or(statements.len());
    let last_key = statements[..header]
        .iter()
        .rposition(|statement| statement.kind == StatementKind::Key);
    last_key.map_or(0, |index| index + 1)
}

#[derive(Clone, Copy, Default, Eq, PartialEq)]
pub(super) enum OutlineKind {
    /// A line in a section, or a paragraph between sections.
    Comment,
    Key,
    /// A `[table]`, or the whole text.
    #[default]
    Table,
    /// An element of a list that has a name, such as a `[[site]]`.
    Item,
    /// Adjacent elements of a list that have no names, such as `[[pool.health]]`.
    UnnamedItems,
}

/// A part of a text. The fields from `gap` on are its bytes, in this order.
#[derive(Clone, Default)]
pub(super) struct Outline<'t> {
    pub(super) kind: OutlineKind,
    /// Unique among its siblings: `site "a.example"`, `max_body`, or the text of a comment.
    pub(super) id: String,
    /// The full name in its header, if it has one: `pool.node`.
    pub(super) section_name: String,
    /// The blank lines before it.
    pub(super) gap: &'t str,
    pub(super) above: Vec<Self>,
    /// The header, or the key with its value.
    pub(super) code: &'t str,
    /// The rest of the line: a comment and the line break.
    pub(super) remark: &'t str,
    pub(super) body: Vec<Self>,
    pub(super) sections: Vec<Self>,
}

impl<'t> Outline<'t> {
    /// Builds the outline of a whole text. A section that is written apart from its item moves to that item.
    pub(super) fn new(text: &'t str) -> Self {
        let statements = split_statements(text);
        let root_keys = &statements[..end_of_keys(&statements)];
        let mut root = Self {
            body: outline_lines(text, root_keys),
            ..Self::default()
        };

        let mut end = root_keys.last().map_or(0, Statement::end);
        // For each list, the indexes that lead from the root to its latest item.
        let mut latest_items: HashMap<&[String], Vec<usize>> = HashMap::new();
        for section in split_sections(&statements) {
            let path = section.header.path.as_slice();
            let mut indexes = Vec::new();
            let mut owner_depth = 0;
            for depth in 1..path.len() {
                if let Some(item) = latest_items.get(&path[..depth])
                    && item.starts_with(&indexes)
                {
                    indexes.clone_from(item);
                    owner_depth = depth;
                }
            }

            let owner = indexes
                .iter()
                .fold(&mut root, |outer, &index| &mut outer.sections[index]);
            let gap = owner.add_paragraphs(text, section.before);
            indexes.push(owner.sections.len());
            owner
                .sections
                .push(Self::from_section(text, &section, gap, owner_depth));

            if section.header.kind == StatementKind::ListHeader {
                latest_items.insert(path, indexes);
            }
            end = section.range().end;
        }

        let rest = statements.partition_point(|statement| statement.start < end);
        root.add_paragraphs(text, &statements[rest..]);
        root.complete_ids();
        root
    }

    fn from_section(text: &'t str, section: &TextSection<'_, 't>, gap: &'t str, owner_depth: usize) -> Self {
        let header = section.header;
        let key = format_path(&header.path[owner_depth..]);
        let (kind, id) = match (header.kind, section.item_name()) {
            (StatementKind::ListHeader, Some(name)) => (OutlineKind::Item, format!("{key} {}", format_string(&name))),
            (StatementKind::ListHeader, None) => (OutlineKind::UnnamedItems, key),
            _ => (OutlineKind::Table, key),
        };

        let (code, remark) = header.text.split_at(header.value.end);
        Self {
            kind,
            id,
            section_name: format_path(&header.path),
            gap,
            above: outline_lines(text, section.above),
            code,
            remark,
            body: outline_lines(text, section.body),
            sections: Vec::new(),
        }
    }

    fn from_comment(gap: &'t str, comment: &'t str) -> Self {
        Self {
            kind: OutlineKind::Comment,
            id: comment.to_owned(),
            gap,
            remark: comment,
            ..Self::default()
        }
    }

    /// Adds the comments between two sections, and returns the blank lines after them.
    fn add_paragraphs(&mut self, text: &'t str, lines: &[Statement<'t>]) -> &'t str {
        let mut gap = "";
        for run in lines.chunk_by(|one, next| one.kind == next.kind) {
            let written = &text[run[0].start..run[run.len() - 1].end()];
            if run[0].is_blank() {
                gap = written;
            } else {
                self.sections.push(Self::from_comment(gap, written));
                gap = "";
            }
        }
        gap
    }

    /// Joins adjacent unnamed items, and numbers the ids that still occur several times.
    fn complete_ids(&mut self) {
        for section in std::mem::take(&mut self.sections) {
            match self.sections.last_mut() {
                Some(first) if first.kind == OutlineKind::UnnamedItems && first.id == section.id => {
                    first.sections.push(section);
                }
                _ => self.sections.push(section),
            }
        }

        for siblings in [&mut self.above, &mut self.body, &mut self.sections] {
            let mut counts: HashMap<String, usize> = HashMap::new();
            for part in siblings {
                let count = counts.entry(part.id.clone()).or_default();
                *count += 1;
                if *count > 1 {
                    part.id = format!("{} ({count})", part.id);
                }
                if matches!(part.kind, OutlineKind::Table | OutlineKind::Item) {
                    part.complete_ids();
                }
            }
        }
    }

    /// Returns its text, without the blank lines before it.
    pub(super) fn lines(&self) -> String {
        let mut text = String::new();
        self.write(&mut text);
        text
    }

    fn write(&self, text: &mut String) {
        for comment in &self.above {
            comment.write(text);
        }
        text.push_str(self.code);
        text.push_str(self.remark);

        for part in self.parts() {
            text.push_str(part.gap);
            part.write(text);
        }
    }

    /// Returns everything below its header.
    pub(super) fn parts(&self) -> impl Iterator<Item = &Self> {
        self.body.iter().chain(&self.sections)
    }
}

/// Returns an outline for each key and each comment.
fn outline_lines<'t>(text: &'t str, lines: &[Statement<'t>]) -> Vec<Outline<'t>> {
    let mut outlines = Vec::new();
    let mut previous_end = lines.first().map_or(0, |line| line.start);

    for line in lines.iter().filter(|line| !line.is_blank()) {
        let gap = &text[previous_end..line.start];
        previous_end = line.end();
        if line.is_comment() {
            outlines.push(Outline::from_comment(gap, line.text));
            continue;
        }

        let (code, remark) = line.text.split_at(line.value.end);
        outlines.push(Outline {
            kind: OutlineKind::Key,
            id: format_path(&line.path),
            gap,
            code,
            remark,
            ..Outline::default()
        });
    }
    outlines
}
