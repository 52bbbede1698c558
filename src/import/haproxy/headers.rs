//! `set-header`, `add-header` and `del-header`.

use super::acl::split_condition;
use super::format::to_template;
use super::frontend::FrontendTranslator;
use super::section::ProxySection;
use crate::findings::Note;
use crate::output::{HeaderChanges, TomlTable, When};
use crate::patterns::to_patterns;
use crate::source::Directive;

/// Returns the patterns for the names of the headers that a line changes.
pub(super) fn header_patterns(line: &Directive) -> Option<Vec<String>> {
    let name = line.arg(0);
    match split_condition(line).0 {
        [_, flag, method] if flag == "-m" => match method.as_str() {
            "str" => Some(vec![name.to_owned()]),
            "beg" => Some(vec![format!("{name}*")]),
            // An expression for names is hardly meant to match in their middle.
            "reg" => to_patterns(&format!("^{}", name.trim_start_matches('^')), false),
            _ => None,
        },
        _ => Some(vec![name.to_owned()]),
    }
}

/// Adds the change that a line makes. Returns false if a route cannot make it.
pub(super) fn change_headers(line: &Directive, is_request: bool, changes: &mut HeaderChanges) -> bool {
    let name = line.arg(0);
    if line.name.ends_with("del-header") {
        let Some(patterns) = header_patterns(line) else {
            return false;
        };

        // Evenkeel drops a client's `X-Forwarded-*` by itself, and the node needs those of the peer.
        let own = patterns
            .iter()
            .filter(|pattern| !is_request || !pattern.to_ascii_lowercase().starts_with("x-forwarded-"));
        if !own.clone().all(|pattern| HeaderChanges::can_remove(pattern)) {
            return false;
        }
        for pattern in own {
            changes.remove(pattern);
        }
        return true;
    }

    let Some(template) = to_template(line.arg(1)).filter(|template| HeaderChanges::accepts(name, template)) else {
        return false;
    };
    if line.name.ends_with("set-header") || name.to_ascii_lowercase().starts_with("x-forwarded-") {
        changes.set(name, &template);
    } else {
        changes.add(name, &template);
    }
    true
}

impl<'d> FrontendTranslator<'_, '_, 'd> {
    /// Adds the changes that the lines of a section with this keyword make to responses.
    pub(super) fn add_response_headers(&mut self, section: &ProxySection<'d>, keyword: &str, then: &mut TomlTable) {
        for line in section
            .family(keyword)
            .into_iter()
            .filter(|line| line.name.ends_with("-header") && !line.name.contains("replace"))
        {
            let condition = split_condition(line.used()).1.join(" ");
            let key = match condition.as_str() {
                "if { status lt 400 }" | "if { status le 399 }" | "unless { status ge 400 }" => Some("success_headers"),
                _ => self
                    .try_condition(section, line)
                    .filter(When::is_always)
                    .map(|_| "answer_headers"),
            };

            let mut changes = HeaderChanges::from_key(then, key.unwrap_or_default());
            match key {
                Some(key) if change_headers(line, false, &mut changes) => changes.write_key(then, key),
                _ if line.arg(0).eq_ignore_ascii_case("expires") && line.arg(1).contains("date(") => {
                    let note = Note::different(
                        line,
                        "Routes compute no dates. Clients prefer max-age in Cache-Control anyway.",
                    );
                    self.context.report.add(note.response_header("expires"));
                }
                _ => {
                    let note = Note::unsupported(line, "Routes cannot make this change, or not with this condition.");
                    self.context.report.add(note.response_header(line.arg(0)));
                }
            }
        }
    }
}
