//! Tables that say which directives a program has, and what becomes of them.

use std::collections::BTreeSet;

use evenkeel_core::route::matches_pattern;

use crate::findings::{Closed, ImportReport, Note, RequestGroup};
use crate::source::Directive;

const UNKNOWN: &str = "It is not understood, and may restrict access. Remove it, or write a route that does its job.";
const UNREAD_GUARD: &str = "It is not translated in this place, and may decide about access, the identity of clients or \
                            the cache. Remove it, or write a route that does its job.";
const UNREAD: &str = "It is left out, because nothing that was translated depends on it.";
/// The blocks of nginx that have directives. Others have data.
const BLOCKS: [&str; 6] = ["http", "stream", "server", "location", "if", "limit_except"];

/// The text of a table, such as `nginx/directives.txt`. Its first lines describe the format.
pub(crate) struct DirectiveTable(pub(crate) &'static str);

/// The row of a [`DirectiveTable`] for one directive.
pub(crate) struct DirectiveRow {
    kind: &'static str,
    message: &'static str,
    parts: &'static str,
}

impl DirectiveTable {
    /// Returns the row for a name.
    pub(crate) fn find(&self, name: &str) -> DirectiveRow {
        // In a name of several words, the table has `+` between them.
        let name = name.replace(' ', "+");
        for line in self.0.lines().filter(|line| !line.starts_with('#')) {
            let mut cells = line.split('|').map(str::trim);
            let [kind, names, message, parts] = std::array::from_fn(|_| cells.next().unwrap_or_default());

            let matches =
                |pattern: &str| pattern == name || matches_pattern(pattern.as_bytes(), name.as_bytes(), false);
            if names.split_whitespace().any(matches) {
                return DirectiveRow { kind, message, parts };
            }
        }

        DirectiveRow {
            kind: "refuses",
            message: UNKNOWN,
            parts: "",
        }
    }

    /// Reports the directives in these blocks that the translation should have looked at, and has not. Nobody knows
    /// that they are unnecessary.
    pub(crate) fn report_unread<'d>(&self, blocks: impl Iterator<Item = &'d Directive>, report: &mut ImportReport) {
        let mut used = BTreeSet::new();
        let mut unread = Vec::new();
        let mut pending: Vec<&Directive> = blocks.flat_map(|block| &block.children).collect();
        while let Some(directive) = pending.pop() {
            if directive.is_used.get() {
                used.insert((&directive.place, &directive.name));
            }
            if directive.is_dismissed.get() {
                continue;
            }

            if !directive.is_used.get() && !report.has_finding(directive) {
                unread.push(directive);
            } else if BLOCKS.contains(&directive.name.as_str()) {
                pending.extend(&directive.children);
            }
        }

        report.requests = RequestGroup::default();
        for directive in unread {
            // A file that several blocks include often has settings for only some of them.
            let is_used_elsewhere = used.contains(&(&directive.place, &directive.name));
            match self.find(&directive.name).kind {
                "guard" if directive.arg(0) != "off" => {
                    report.add(Note::unsupported(directive, UNREAD_GUARD).any_change("*"));
                }
                "guard" | "read" if !is_used_elsewhere => report.add(Note::different(directive, UNREAD)),
                _ => {}
            }
        }
    }
}

impl DirectiveRow {
    /// Reports a directive that is different or unsupported. Returns an error if its block must refuse all requests.
    pub(crate) fn report(&self, directive: &Directive, report: &mut ImportReport) -> Result<(), Closed> {
        let note = match self.kind {
            "refuses" => return Err(report.close(directive, self.message)),
            "different" => Note::different(directive, self.message),
            "unsupported" => Note::unsupported(directive, self.message),
            _ => return Ok(()),
        };
        report.add(self.parts.split_whitespace().fold(note, Note::any_change));
        Ok(())
    }
}
