//! The directives that nginx runs in their order: `set`, `if`, `return`, `rewrite` and `break`.

use std::rc::Rc;

use evenkeel_core::model::bounds::FIXED_ANSWER_BYTES_MAX;

use super::conditions::{ConditionSources, IfCondition};
use super::locations::LocationKind;
use super::scope::BlockScope;
use super::server::{LocationVisit, PathChange, ServerTranslator};
use super::variables::ScriptText;
use crate::findings::{Closed, Note};
use crate::output::{Rule, TomlTable, When, is_plain_path, is_redirect_template};
use crate::patterns::{may_match_beginning, to_path_regex};
use crate::source::Directive;

const SCRIPT_DIRECTIVES: [&str; 5] = ["set", "if", "return", "rewrite", "break"];
/// The directives in an `if` that change neither access nor the destination.
const HARMLESS_DIRECTIVES: [&str; 5] = ["set", "add_header", "expires", "access_log", "gzip"];
/// The expressions that match every path. Their group, if they have one, is the whole path.
const WHOLE_PATH: [&str; 11] = [
    "^", "^/", ".*", "^.*", "^.*$", "(.*)", "^(.*)", "^(.*)$", "(.*)$", "^(/.*)$", "^(.+)$",
];

#[derive(Default)]
pub(super) struct ScriptResult<'d> {
    /// The rules for the requests that the script does not leave to its block.
    pub(super) rules: Vec<Rule>,
    /// True if it leaves none.
    pub(super) has_ended: bool,
    /// The `if` blocks that only change settings, with their conditions.
    pub(super) variants: Vec<(When, Rc<BlockScope<'d>>)>,
}

impl<'s, 'd> ServerTranslator<'s, '_, 'd> {
    /// Runs the script of a server or a location.
    pub(super) fn run_script(&mut self, visit: &mut LocationVisit<'s, 'd>) -> ScriptResult<'d> {
        let regex = visit.regex().map(str::to_owned);
        self.run_block(visit, regex.as_deref())
    }

    /// Runs the script in the block of a visit. `regex` is the expression whose groups it can use.
    fn run_block(&mut self, visit: &mut LocationVisit<'s, 'd>, regex: Option<&str>) -> ScriptResult<'d> {
        let block = visit.scope.block;
        let script: Vec<&Directive> = block
            .children
            .iter()
            .filter(|child| SCRIPT_DIRECTIVES.contains(&child.name.as_str()))
            .collect();

        let mut result = ScriptResult::default();
        for (position, directive) in script.iter().enumerate() {
            let rules = match directive.used().name.as_str() {
                "set" => {
                    visit.variables.set(directive.arg(0), directive.arg(1));
                    self.check_set(directive).map(|()| Vec::new())
                }
                "if" => self.if_rules(directive, visit, &mut result.variants),
                "return" => self.return_rules(directive, visit, regex),
                "rewrite" => self.rewrite_rules(directive, visit, &script[position + 1..]),
                _ if block.name == "if" => Err(self.close(directive, "A break inside an if cannot be translated.")),
                _ => {
                    dismiss_all(&script[position + 1..]);
                    break;
                }
            };
            result
                .rules
                .extend(rules.unwrap_or_else(|closed| vec![Rule::closed(directive, closed)]));

            result.has_ended = result
                .rules
                .last()
                .is_some_and(|rule| rule.is_final() && rule.when.is_always());
            if result.has_ended {
                dismiss_all(&script[position + 1..]);
                break;
            }
        }
        result
    }

    /// Returns an error for a variable that nginx itself uses.
    fn check_set(&mut self, set: &Directive) -> Result<(), Closed> {
        if set.arg(0) == "$args" || set.arg(0).starts_with("$arg_") || set.arg(0).starts_with("$http_") {
            return Err(self.close(set, "Routes cannot change the query, or a header through its variable."));
        }
        Ok(())
    }

    fn if_rules(
        &mut self,
        block: &'d Directive,
        visit: &mut LocationVisit<'s, 'd>,
        variants: &mut Vec<(When, Rc<BlockScope<'d>>)>,
    ) -> Result<Vec<Rule>, Closed> {
        let sources = ConditionSources {
            variables: &visit.variables,
            maps: &self.context.maps,
            listeners: &self.facts.listeners,
        };
        // Routes see only the path that the client sent.
        let condition = sources.translate(block);
        let condition = condition
            .filter(|condition| visit.path == PathChange::None || !condition.when.uses(&["path", "path_regex"]));

        let tests_client = condition
            .as_ref()
            .is_some_and(|condition| condition.when.uses(&["client"]));
        let client_mismatch = if tests_client {
            self.find_client_mismatch(&visit.scope)
        } else {
            None
        };
        let condition = condition.filter(|_| client_mismatch.is_none());

        let mut inner = visit.clone();
        for set in block.children_named("set") {
            self.check_set(set)?;
            visit.variables.forget(set.arg(0));
        }

        let Some(condition) = condition else {
            if !block
                .children
                .iter()
                .all(|child| HARMLESS_DIRECTIVES.contains(&child.name.as_str()))
            {
                let message =
                    "Routes have no such condition, and it may restrict access. Write a route that does its job.";
                return Err(self.close(block, client_mismatch.unwrap_or(message)));
            }
            if block.children.iter().any(|child| child.name != "set") {
                let note = Note::unsupported(block, "Routes have no such condition, so the block is left out.");
                self.note(note.response_header("*"));
            }
            block.dismiss();
            return Ok(Vec::new());
        };
        if condition.when.is_never() {
            block.dismiss();
            return Ok(Vec::new());
        }
        self.check_inexact_condition(block, &condition)?;

        inner.scope = BlockScope::enter(Some(&visit.scope), block, self.context.report);
        let has_own_groups = block.args.iter().any(|word| word.contains('~'));
        let regex = if has_own_groups {
            condition.regex
        } else {
            visit.regex().map(str::to_owned)
        };
        let rules = match inner.scope.closed {
            Some(closed) => vec![Rule::closed(block, closed)],
            None => self.run_block(&mut inner, regex.as_deref()).rules,
        };

        let has_ended = rules
            .last()
            .is_some_and(|rule| rule.is_final() && rule.when.is_always());
        if !has_ended && let Some(try_files) = visit.scope.own("try_files") {
            self.note(
                Note::different(
                    try_files,
                    "It also applies where an if has matched, which nginx forgets.",
                )
                .any_change("*"),
            );
        }
        if !has_ended
            && block
                .children
                .iter()
                .any(|child| !SCRIPT_DIRECTIVES.contains(&child.name.as_str()))
        {
            variants.push((condition.when.clone(), inner.scope));
        }
        Ok(rules.into_iter().map(|rule| rule.only(&condition.when)).collect())
    }

    /// Reports a condition that nginx decides in another way for some requests. Returns an error if its block refuses.
    fn check_inexact_condition(&mut self, block: &Directive, condition: &IfCondition) -> Result<(), Closed> {
        let has_names = condition.when.uses(&["query", "cookie"]);
        let may_refuse = |child: &Directive| match child.name.as_str() {
            "return" => child.arg(0).parse::<u16>().is_ok_and(|status| status >= 400),
            "rewrite" => !matches!(child.arg(2), "permanent" | "redirect"),
            _ => false,
        };
        if (has_names || condition.ignores_query) && block.children.iter().any(may_refuse) {
            let message =
                "Routes read the query and cookies in another way, so some requests would pass. Write a route by hand.";
            return Err(self.close(block, message));
        }

        if condition.ignores_query {
            let note = Note::different(
                block,
                "The condition is compared with the decoded path, without the query.",
            );
            self.note(note.for_targets(r"[?%]|//|/\.").any_change("*"));
        } else if has_names {
            self.note(Note::different(
                block,
                "The name must have the same case, and any of several values can match.",
            ));
        } else if condition.when.uses(&["header"]) {
            self.note(Note::different(
                block,
                "If a request has the header several times, any of its values can match.",
            ));
        }
        Ok(())
    }

    fn return_rules(
        &mut self,
        directive: &Directive,
        visit: &LocationVisit<'s, 'd>,
        regex: Option<&str>,
    ) -> Result<Vec<Rule>, Closed> {
        let (status, text) = match directive.arg(0).parse::<u16>() {
            Ok(status) => (status, directive.args.get(1)),
            Err(_) => (302, directive.args.first()),
        };

        if text.is_none()
            && let Some(page) = super::response::error_page_for(&visit.scope, status)
            && page.has_arg("=")
            && let Some(target) = self.root.find_named(page.args.last().map_or("", String::as_str))
        {
            return Ok(self.jump(page, visit, target, visit.path.clone()));
        }

        let mut rule = match (status, text) {
            (301..=303 | 307 | 308, Some(url)) => {
                let url = self.redirect_template(directive, &visit.variables.resolve(url), visit, regex)?;
                let mut rule = Rule::redirect(directive, &url, status);
                // A route finds its groups only in its own conditions.
                if has_groups(&url)
                    && let Some(regex) = regex
                {
                    rule.when = When::path_regex(regex);
                    self.add_response_keys(visit, &mut rule.then);
                    return Ok(vec![rule, Rule::refusal(directive, 404)]);
                }
                rule
            }
            (444, _) => {
                let note = Note::different(directive, "The client gets 403, and not a closed connection.");
                self.note(note.for_statuses(&[403]).change("status", "", 403));
                Rule::refusal(directive, 403)
            }
            (400..=599, None) => Rule::refusal(directive, status),
            (200..=599, text) => Rule::new(directive, self.answer_keys(directive, status, text, visit)),
            _ => return Err(self.close(directive, "The status is not between 200 and 599.")),
        };
        self.add_response_keys(visit, &mut rule.then);
        Ok(vec![rule])
    }

    fn answer_keys(
        &mut self,
        directive: &Directive,
        status: u16,
        text: Option<&String>,
        visit: &LocationVisit<'s, 'd>,
    ) -> TomlTable {
        let mut answer = TomlTable::with_key("status", status);
        let body = visit.variables.resolve(text.map_or("", String::as_str));
        match body.as_literal().filter(|body| body.len() <= FIXED_ANSWER_BYTES_MAX) {
            Some("") => {}
            Some(_) if matches!(status, 204 | 304) => {}
            Some(body) => {
                let mut added = visit.scope.all(&["add_header"]).into_iter();
                let added_type = added.find(|header| header.arg(0).eq_ignore_ascii_case("content-type"));
                let content_type = added_type
                    .map(|header| header.arg(1))
                    .or(visit.scope.value("default_type"));

                answer.set("body", body);
                answer.set(
                    "content_type",
                    content_type.filter(|text| text.contains('/')).unwrap_or("text/plain"),
                );
            }
            None => {
                let message = "The body of an answer has no variables and at most 64 KiB, so it is empty.";
                self.note(Note::unsupported(directive, message).any_change("body"));
            }
        }
        TomlTable::with_key("answer", answer)
    }

    /// Returns the URL for a redirect.
    pub(super) fn redirect_template(
        &mut self,
        directive: &Directive,
        url: &ScriptText,
        visit: &LocationVisit<'s, 'd>,
        regex: Option<&str>,
    ) -> Result<String, Closed> {
        let is_whole_path = regex.is_some_and(|regex| WHOLE_PATH.contains(&regex));
        let url = url.replace(|name| (name == "1" && is_whole_path).then(|| ScriptText::parse("$uri")));

        let template = url
            .to_template(regex)
            .map_err(|name| self.close(directive, format!("Routes have no variable like {name}.")))?;
        let template = template.replace("{scheme}://{authority}{target}", "{url}");
        // Inside a query, a URL must be encoded.
        let template = if template.contains('?') {
            template
        } else {
            template.replace("{url}", "{scheme}://{authority}{target}")
        };

        if !is_redirect_template(&template) || (visit.path != PathChange::None && template.contains("{path}")) {
            let message =
                "A redirect cannot have this URL. It may have groups only after its host and a slash, and no headers.";
            return Err(self.close(directive, message));
        }
        if template.contains("{path}") || template.contains("{url}") || has_groups(&template) {
            let note = Note::different(directive, "Special characters in the new URL are percent-encoded.");
            let note = if template.contains("{url}") {
                note
            } else {
                note.for_unusual_paths()
            };
            self.note(note.response_header("location"));
        }
        Ok(template.replace("{path}{query}", "{target}"))
    }

    /// Returns the rules for a `rewrite`, which the script directives in `later` follow.
    fn rewrite_rules(
        &mut self,
        directive: &Directive,
        visit: &LocationVisit<'s, 'd>,
        later: &[&Directive],
    ) -> Result<Vec<Rule>, Closed> {
        let Some(regex) = to_path_regex(directive.arg(0), false) else {
            let message = "Routes cannot have this pattern. Write it without look-ahead and back references.";
            return Err(self.close(directive, message));
        };
        if let Some((beginning, is_whole)) = visit.path.beginning() {
            if may_match_beginning(&regex, beginning, is_whole) {
                return Err(self.close(
                    directive,
                    "A route changes the path only once, and this may be a second time.",
                ));
            }
            return Ok(Vec::new());
        }

        let when = if WHOLE_PATH.contains(&regex.as_str()) {
            When::default()
        } else {
            When::path_regex(&regex)
        };
        let outer_requests = self.context.report.requests.clone();
        if !when.is_always() {
            self.context.report.requests.path_regex = Some(regex.clone());
        }

        let is_url = ["http://", "https://", "$scheme"]
            .iter()
            .any(|scheme| directive.arg(1).starts_with(scheme));
        let rules = if is_url || matches!(directive.arg(2), "permanent" | "redirect") {
            self.redirecting_rewrite(directive, visit, &regex)
                .map(|rule| vec![rule])
        } else {
            self.internal_rewrite(directive, visit, &regex, later)
        };

        self.context.report.requests = outer_requests;
        let rules = rules.unwrap_or_else(|closed| vec![Rule::closed(directive, closed)]);
        Ok(rules.into_iter().map(|rule| rule.only(&when)).collect())
    }

    fn redirecting_rewrite(
        &mut self,
        directive: &Directive,
        visit: &LocationVisit<'s, 'd>,
        regex: &str,
    ) -> Result<Rule, Closed> {
        let url = match directive.arg(1).strip_suffix('?') {
            Some(url) => url.to_owned(),
            None if directive.arg(1).contains('?') || directive.arg(1).contains("$request_uri") => {
                let note = Note::different(directive, "The query of the request is not appended to the new one.");
                self.note(note.for_targets(r"\?").response_header("location"));
                directive.arg(1).to_owned()
            }
            None => format!("{}$is_args$args", directive.arg(1)),
        };

        let url = self.redirect_template(directive, &visit.variables.resolve(&url), visit, Some(regex))?;
        let mut rule = Rule::redirect(directive, &url, if directive.arg(2) == "permanent" { 301 } else { 302 });
        if has_groups(&url) {
            rule.when = When::path_regex(regex);
        }
        self.add_response_keys(visit, &mut rule.then);
        Ok(rule)
    }

    fn internal_rewrite(
        &mut self,
        directive: &Directive,
        visit: &LocationVisit<'s, 'd>,
        regex: &str,
        later: &[&Directive],
    ) -> Result<Vec<Rule>, Closed> {
        let Some(path) = path_change(&visit.variables.resolve(directive.arg(1)), regex) else {
            let message = "A route changes only the path, with texts and groups. The query always stays as it is.";
            return Err(self.close(directive, message));
        };
        let (beginning, is_whole) = path.beginning().unwrap_or_default();

        let has_break = directive.arg(2) == "break" || later.first().is_some_and(|next| next.name == "break");
        let cannot_apply = |next: &&Directive| {
            next.name == "rewrite"
                && to_path_regex(next.arg(0), false)
                    .is_some_and(|next_regex| !may_match_beginning(&next_regex, beginning, is_whole))
        };
        let is_last = has_break || directive.arg(2) == "last";
        if !is_last && (visit.scope.block.name == "if" || !later.iter().all(cannot_apply)) {
            return Err(self.close(directive, "Later directives would see the new path. Add last or break."));
        }

        let note = Note::different(
            directive,
            "The new path has merged slashes, and encodes other characters.",
        );
        self.note(note.for_unusual_paths().any_change("target").any_change("status"));
        if has_break && visit.location.kind != LocationKind::Server {
            let rewritten = LocationVisit {
                path,
                is_rewritten_here: true,
                ..visit.clone()
            };
            return Ok(self.content_rules(&rewritten));
        }

        let target = if is_whole {
            Some(self.root.find(beginning).0)
        } else {
            self.root.find_by_beginning(beginning)
        };
        match target {
            Some(target) => Ok(self.jump(directive, visit, target, path.clone())),
            None => Err(self.close(
                directive,
                "The new path may belong to several locations. Write a route for each.",
            )),
        }
    }
}

fn dismiss_all(unreached: &[&Directive]) {
    for directive in unreached {
        directive.dismiss();
    }
}

/// Returns the change to a path that has only texts and the groups of `regex`.
pub(super) fn path_change(path: &ScriptText, regex: &str) -> Option<PathChange> {
    let mut to = path.to_template(Some(regex)).ok()?;
    // Two slashes are merged.
    if to.starts_with('{') {
        to.insert(0, '/');
    }

    let has_only_groups = to
        .split('{')
        .skip(1)
        .all(|rest| matches!(rest.as_bytes(), [b'1'..=b'9', b'}', ..]));
    let has_dot_segment = to.split('/').any(|segment| segment == "." || segment == "..");
    (is_plain_path(&to) && has_only_groups && !has_dot_segment).then(|| PathChange::Regex {
        regex: regex.to_owned(),
        to,
    })
}

fn has_groups(template: &str) -> bool {
    template
        .parse::<evenkeel_core::model::Template>()
        .is_ok_and(|template| template.last_group().is_some())
}
