//! Tables that say which directives a program has, and what becomes of them.

use evenkeel_core::route::matches_pattern;

use crate::findings::{Closed, ImportReport, Note};
use crate::source::Directive;

const UNKNOWN: &str = "It is not understood, and may restrict access. Remove it, or write a route that does its job.";

/// The text of a table, such as `nginx/directives.txt`. Its first lines describe the format.
pub(crate) struct DirectiveTable(pub(crate) &'static str);

/// The row of a [`DirectiveTable`] for one directive.
pub(crate) struct DirectiveRow {
    kind: &'static str,
    message: &'static str,
    parts: &'static str,
}

impl DirectiveTable {
    /// Returns the row for a name. In a name of several words, the table has `+` between them.
    pub(crate) fn find(&self, name: &str) -> DirectiveRow {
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
