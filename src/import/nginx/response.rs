//! The settings of a block for its responses: headers, compression, the log and error pages.

use super::locations::Location;
use super::scope::{BlockScope, parse_time};
use super::server::{LocationVisit, ServerTranslator};
use crate::findings::Note;
use crate::output::{HeaderChanges, TomlTable, Value};
use crate::source::Directive;

/// The `max-age` for `expires max`: ten years.
const LONGEST_MAX_AGE: u64 = 315_360_000;

impl<'s, 'd> ServerTranslator<'s, '_, 'd> {
    /// Adds the keys for the responses of a rule, which already has its destination.
    pub(super) fn add_response_keys(&mut self, visit: &LocationVisit<'s, 'd>, then: &mut TomlTable) {
        let scope = &visit.scope;
        let mut for_all = HeaderChanges::default();
        let mut for_successes = HeaderChanges::default();

        for hide in scope.all(&["proxy_hide_header"]) {
            if then.has("pool") && HeaderChanges::can_remove(hide.arg(0)) {
                for_all.remove(hide.arg(0));
            }
        }
        if let Some(expires) = scope.get("expires").filter(|expires| expires.arg(0) != "off") {
            self.add_expiry(expires, &mut for_successes);
        }
        for header in scope.all(&["add_header"]) {
            let changes = if header.arg(2) == "always" {
                &mut for_all
            } else {
                &mut for_successes
            };
            self.add_header(header, visit, then, changes);

            // The headers for successes come last, so `expires` would replace this one.
            let has_expiry = scope.value("expires").is_some_and(|time| time != "off");
            if has_expiry && header.arg(2) == "always" && header.arg(0).eq_ignore_ascii_case("cache-control") {
                self.add_header(header, visit, then, &mut for_successes);
            }
        }
        for directive in scope.all_levels(&["more_set_headers", "more_clear_headers"]) {
            self.add_more_headers(directive, visit, &mut for_all);
        }

        for_all.write_key(then, "answer_headers");
        if !then.has("refuse") {
            for_successes.write_key(then, "success_headers");
        }

        if let Some(gzip) = scope
            .get("gzip")
            .filter(|gzip| gzip.arg(0) == "on" && (then.has("pool") || then.has("files")))
        {
            then.set("default_compression", true);
            let note = Note::different(
                gzip,
                "Texts from 1 KiB on are compressed, also with Brotli and Zstandard.",
            );
            self.note(
                ["content-encoding", "vary", "etag"]
                    .into_iter()
                    .fold(note, Note::response_header),
            );
        }
        if scope.value("access_log") == Some("off") {
            then.set("access_log", false);
        }
        self.report_error_pages(scope, then);
    }

    fn add_expiry(&mut self, expires: &Directive, changes: &mut HeaderChanges) {
        let value = match expires.arg(0) {
            "max" => Some(format!("max-age={LONGEST_MAX_AGE}")),
            time if time == "epoch" || time.starts_with('-') => Some("no-cache".to_owned()),
            time => parse_time(time.trim_start_matches('+')).map(|time| format!("max-age={}", time.as_secs())),
        };

        let note = match value {
            Some(value) => {
                changes.set("Cache-Control", &value);
                Note::different(expires, "Responses get Cache-Control, but no Expires.")
            }
            None => Note::unsupported(expires, "Routes can only set a fixed time.").response_header("cache-control"),
        };
        self.note(note.response_header("expires"));
    }

    fn add_header(
        &mut self,
        header: &Directive,
        visit: &LocationVisit<'s, 'd>,
        then: &TomlTable,
        changes: &mut HeaderChanges,
    ) {
        let name = header.arg(0);
        let is_part_of_answer =
            then.has("answer") && ["content-type", "content-length"].contains(&name.to_ascii_lowercase().as_str());
        if is_part_of_answer {
            let message = "The response has this header at most once, and only with a body.";
            self.note(Note::different(header, message).response_header(name));
            return;
        }

        match visit.variables.resolve(header.arg(1)).to_template(None) {
            Ok(template) if template.is_empty() => {
                if header.arg(1).contains("$upstream_cache_status") {
                    self.note(
                        Note::different(header, "Responses do not get this header. Cache-Status says the same.")
                            .response_header(name),
                    );
                }
            }
            Ok(template) if HeaderChanges::accepts(name, &template) => changes.add(name, &template),
            _ => {
                let note = Note::unsupported(
                    header,
                    "Routes cannot set this value, so responses do not get the header.",
                );
                self.note(note.response_header(name));
            }
        }
    }

    /// Adds the changes of `more_set_headers` or `more_clear_headers`.
    fn add_more_headers(&mut self, directive: &Directive, visit: &LocationVisit<'s, 'd>, changes: &mut HeaderChanges) {
        for line in &directive.args {
            let (name, value) = line.split_once(':').unwrap_or((line, ""));
            match visit.variables.resolve(value.trim()).to_template(None) {
                Ok(template) if !name.starts_with('-') && template.is_empty() && HeaderChanges::can_remove(name) => {
                    changes.remove(name);
                }
                Ok(template) if !name.starts_with('-') && HeaderChanges::accepts(name, &template) => {
                    changes.set(name, &template);
                }
                _ => {
                    return self
                        .note(Note::unsupported(directive, "Routes cannot make this change.").response_header("*"));
                }
            }
        }
    }

    fn report_error_pages(&mut self, scope: &BlockScope<'d>, then: &TomlTable) {
        let sign_in = sign_in_redirect(scope, self.root).map(|(page, _)| page);
        let intercepts = then.has("pool") && scope.value("proxy_intercept_errors") == Some("on");

        for page in scope.all(&["error_page"]) {
            let statuses: Vec<u16> = page.args.iter().filter_map(|status| status.parse().ok()).collect();
            let has_status = |status: &u16| {
                then.get("refuse")
                    .is_none_or(|refusal| *refusal == Value::from(*status))
            };
            if then.has("redirect") || then.has("answer") || !statuses.iter().any(has_status) {
                continue;
            }

            // These become `not_found`, `fallback` and `sign_in`.
            let is_for_files = statuses == [404] && !intercepts && !then.has("refuse");
            let is_fallback = then.has("pool")
                && then.has("fallback")
                && fallback_page(scope).is_some_and(|own| std::ptr::eq(own, page));
            if is_for_files || is_fallback || sign_in.is_some_and(|sign_in| std::ptr::eq(sign_in, page)) {
                continue;
            }

            let is_file = page.args.last().is_some_and(|last| last.starts_with('/'));
            let note = if is_file && !page.args.iter().any(|word| word.starts_with('=')) {
                Note::different(
                    page,
                    "Errors get the page of the listener. To use this file, add it to error_pages there.",
                )
                .any_change("body")
                .response_header("*")
            } else {
                Note::unsupported(page, "An error is not passed to another location; the client gets it.")
                    .any_change("*")
            };
            self.note(note.for_statuses(&statuses));
        }
    }
}

/// Returns the `error_page` for a status.
pub(super) fn error_page_for<'d>(scope: &BlockScope<'d>, status: u16) -> Option<&'d Directive> {
    scope
        .all(&["error_page"])
        .into_iter()
        .find(|page| page.has_arg(&status.to_string()))
}

/// Returns the `error_page` that passes the failures of nodes to a named location.
pub(super) fn fallback_page<'d>(scope: &BlockScope<'d>) -> Option<&'d Directive> {
    error_page_for(scope, 502)
        .filter(|page| page.has_arg("=") && page.args.last().is_some_and(|name| name.starts_with('@')))
}

/// Returns the `error_page` that redirects after `auth_request` has responded with 401, and its URL.
pub(super) fn sign_in_redirect<'d>(scope: &BlockScope<'d>, server: &Location<'d>) -> Option<(&'d Directive, &'d str)> {
    scope.get("auth_request").filter(|request| request.arg(0) != "off")?;
    let page = error_page_for(scope, 401)?;
    let target = page.args.last()?;

    let url = match server.find_named(target) {
        Some(named) => named
            .scope
            .own("return")
            .filter(|directive| directive.arg(0) == "302")?
            .arg(1),
        None if target.starts_with(['/', '@']) => return None,
        None => target,
    };
    Some((page, url))
}
