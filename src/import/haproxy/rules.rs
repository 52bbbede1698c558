//! The rules of a section for requests: `tcp-request`, `http-request` and `redirect`.

use evenkeel_core::model::bounds::{FIXED_ANSWER_BYTES_MAX, LOGIN_NAMES_MAX, RATE_MAX};

use super::acl::{AclReader, CHANGED_PATH, Guard, RuleEffect, split_condition};
use super::format::to_template;
use super::frontend::FrontendTranslator;
use super::headers::{change_headers, header_patterns};
use super::section::{ProxySection, parse_time};
use crate::findings::{Closed, Note};
use crate::output::{HeaderChanges, Rule, TomlTable, When, is_plain_path, is_redirect_template, literal_template};
use crate::patterns::to_path_regex;
use crate::source::Directive;

pub(super) const UNKNOWN_CONDITION: &str =
    "Routes have no such condition, and it may restrict access. Write a route that does its job.";

impl<'d> FrontendTranslator<'_, '_, 'd> {
    pub(super) fn close(&mut self, directive: &Directive, message: &str) -> Closed {
        self.context.report.close(directive, message)
    }

    /// Translates the condition of a rule, with a result for its guard. Also returns that guard.
    fn read_condition(
        &mut self,
        section: &ProxySection<'d>,
        rule: &Directive,
        assumed: bool,
    ) -> Option<(When, Option<Guard>)> {
        let mut reader = AclReader {
            block: section.block_of(rule),
            files: self.context.files,
            folder: self.context.folder,
            listeners: &self.listeners,
            changed: &self.changed,
            is_http: self.is_http,
            effect: RuleEffect::from_rule(rule),
            must_not_miss: false,
            has_widened_list: false,
            assumed,
            guard: None,
            terms: 0,
        };
        let mut when = reader.condition(split_condition(rule).1)?;
        let guard = reader.guard;
        if reader.has_widened_list {
            let message = "In a header with commas, the text also matches as a part of a member. To compare the whole \
                           header, write req.fhdr.";
            self.context
                .report
                .add(Note::different(rule, message).change("status", "*", "4*"));
        }

        if self.is_http {
            // A request has the name that its connection has asked for.
            when = when.rename_key("server_name", "host");
        }
        let has_http_keys = when.uses(&[
            "host",
            "path",
            "path_regex",
            "header",
            "cookie",
            "query",
            "method",
            "scheme",
        ]);
        (self.is_http || !has_http_keys).then_some((when, guard))
    }

    /// Translates the condition of a rule; `None` if routes have no such condition.
    pub(super) fn try_condition(&mut self, section: &ProxySection<'d>, rule: &Directive) -> Option<When> {
        let (when, guard) = self.read_condition(section, rule, false)?;
        guard.is_none().then_some(when)
    }

    pub(super) fn condition(&mut self, section: &ProxySection<'d>, rule: &Directive) -> Result<When, Closed> {
        self.try_condition(section, rule)
            .ok_or_else(|| self.close(rule, UNKNOWN_CONDITION))
    }

    /// Returns the rules of a section that come before the choice of a backend, or of a server.
    pub(super) fn request_rules(&mut self, section: &ProxySection<'d>) -> Result<Vec<Rule>, Closed> {
        let mut rules = Vec::new();
        for stage in ["tcp-request session", "tcp-request content"] {
            rules.extend(self.connection_rules(section, &section.all(stage))?);
        }
        if !self.is_http {
            // HAProxy ignores these rules in mode tcp. Without that line, the mode may be in another file.
            if section.get("mode").is_some_and(|mode| mode.arg(0) == "tcp") {
                section.dismiss(&["http-request", "redirect", "stats"]);
            }
            return Ok(rules);
        }

        if let Some(monitor) = section.get("monitor-uri") {
            let when = When::path(monitor.arg(0), false).unwrap_or_else(When::never);
            rules.push(
                Rule::new(
                    monitor,
                    TomlTable::with_key("answer", TomlTable::with_key("status", 200_u16)),
                )
                .only(&when),
            );
            self.context.report.add(
                Note::different(
                    monitor,
                    "The response has no body, and the path also matches with a query.",
                )
                .for_paths(&[monitor.arg(0)])
                .any_change("*"),
            );
        }

        let mut allowed = When::never();
        for line in section.family("http-request") {
            if line.name == "http-request allow" {
                allowed = When::any_of([allowed, self.condition(section, line.used())?]);
            } else if let Some(rule) = self.http_rule(section, line)? {
                rules.push(rule.only(&allowed.clone().negated()));
            }
        }

        if let Some(stats) = section.family("stats").first() {
            // The other lines concern a page that no longer exists.
            section.dismiss(&["stats"]);
            let path = section
                .get("stats uri")
                .map_or("/haproxy", |uri| uri.arg(0))
                .split('?')
                .next()
                .unwrap_or_default();
            rules.push(
                self.statistics_rule(stats)
                    .only(&When::path(path, true).unwrap_or_default()),
            );
        }
        for line in section.all("redirect") {
            rules.push(self.redirect_rule(line)?.only(&self.condition(section, line)?));
        }
        Ok(rules)
    }

    pub(super) fn connection_rules(
        &mut self,
        section: &ProxySection<'d>,
        lines: &[&'d Directive],
    ) -> Result<Vec<Rule>, Closed> {
        let is_refusal = |line: &&Directive| matches!(line.arg(0), "reject" | "silent-drop");

        let mut rules = Vec::new();
        let mut accepted = When::never();
        for (position, line) in lines.iter().enumerate() {
            match line.arg(0) {
                "accept" if lines[position..].iter().any(is_refusal) => {
                    accepted = When::any_of([accepted, self.condition(section, line)?]);
                }
                "accept" | "capture" => {}
                action if action.starts_with("track-sc") || action.starts_with("set-var") => {}
                _ if is_refusal(line) => {
                    let when = self.condition(section, line)?.and_not(accepted.clone());
                    rules.push(self.refusal_for_closing(line).only(&when));
                }
                _ => return Err(self.close(line, "Routes have no such action, and it may restrict access.")),
            }
        }
        Ok(rules)
    }

    fn refusal_for_closing(&mut self, line: &Directive) -> Rule {
        if self.is_http {
            let note = Note::different(line, "The client gets 403, and not a closed connection.");
            self.context
                .report
                .add(note.for_statuses(&[403]).change("status", "", 403));
        }
        Rule::refusal(line, 403)
    }

    fn statistics_rule(&mut self, line: &Directive) -> Rule {
        let note = Note::different(
            line,
            "Requests get 404. The API has the dashboard and /metrics instead.",
        );
        self.context
            .report
            .add(note.for_statuses(&[404]).change("status", "*", 404));
        Rule::refusal(line, 404)
    }

    fn http_rule(&mut self, section: &ProxySection<'d>, line: &'d Directive) -> Result<Option<Rule>, Closed> {
        let rule = match line.name.trim_start_matches("http-request ") {
            "deny" | "tarpit" | "auth" => return self.guard_rule(section, line.used()).map(Some),
            "set-header" | "add-header" | "del-header" => return Ok(self.header_rule(section, line.used())),
            "reject" | "silent-drop" => self.refusal_for_closing(line),
            "use-service" if line.arg(0) == "prometheus-exporter" => self.statistics_rule(line),
            "use-service" => return Err(self.close(line, "Services and scripts do not run.")),
            "redirect" => self.redirect_rule(line)?,
            "return" => self.return_rule(line)?,
            "set-path" | "replace-path" => self.rewrite_rule(line)?,
            _ => return Ok(None),
        };

        let rule = rule.only(&self.condition(section, line.used())?);
        if rule.then.has("rewrite") {
            self.changed.push(CHANGED_PATH.to_owned());
        }
        Ok(Some(rule))
    }

    /// Returns the rule for `deny` or `auth`, whose condition may test a rate or a user.
    fn guard_rule(&mut self, section: &ProxySection<'d>, line: &Directive) -> Result<Rule, Closed> {
        let conditions = self
            .read_condition(section, line, false)
            .zip(self.read_condition(section, line, true));
        let ((if_false, guard), (if_true, _)) = conditions.ok_or_else(|| self.close(line, UNKNOWN_CONDITION))?;

        let is_auth = line.name == "http-request auth";
        let written = line
            .arg_after("deny_status")
            .or(line.arg_after("status"))
            .and_then(|status| status.parse().ok());
        let status = written.unwrap_or(if line.name == "http-request tarpit" { 500 } else { 403 });
        if !(400..600).contains(&status) {
            return Err(self.close(line, "A refusal has a status from 400 to 599."));
        }

        match guard {
            None if !is_auth => Ok(Rule::refusal(line, status).only(&if_false)),
            Some(Guard::Login(list)) if is_auth && if_true.is_never() => {
                Ok(Rule::new(line, TomlTable::with_key("login", self.login_keys(line, &list)?)).only(&if_false))
            }
            Some(Guard::Rate(count)) if !is_auth && if_false.is_never() => {
                let limit = self.rate_keys(section, line, count)?.with("status", status);
                Ok(Rule::new(line, TomlTable::with_key("rate_limit", limit)).only(&if_true))
            }
            _ => Err(self.close(line, UNKNOWN_CONDITION)),
        }
    }

    fn login_keys(&mut self, line: &Directive, list: &str) -> Result<TomlTable, Closed> {
        let block = self
            .context
            .blocks
            .iter()
            .find(|block| block.name == "userlist" && block.arg(0) == list);
        let users: Vec<&str> = block
            .iter()
            .flat_map(|block| block.used().children_named("user"))
            .map(|user| user.arg(0))
            .collect();
        let are_valid = users
            .iter()
            .all(|user| user.parse::<evenkeel_core::model::UserName>().is_ok());
        if !are_valid || !(1..=LOGIN_NAMES_MAX).contains(&users.len()) {
            return Err(self.close(line, "Its userlist must have 1 to 256 users with valid names."));
        }

        let message = "Set each password with `evenkeel users set`. A login needs HTTPS, and nodes get the name instead of the password.";
        let note = Note::different(line, message)
            .request_header("authorization")
            .request_header("remote-user");
        self.context.report.add(
            note.response_header("www-authenticate")
                .response_header("cache-control")
                .change("status", "*", 403),
        );
        Ok(TomlTable::with_key("users", users))
    }

    fn rate_keys(&mut self, section: &ProxySection<'d>, line: &Directive, count: u64) -> Result<TomlTable, Closed> {
        let tracks = section
            .lines
            .iter()
            .filter(|line| line.name.contains("track-sc") || line.arg(0).starts_with("track-sc"));
        let tracks: Vec<&Directive> = tracks.map(|track| track.used()).collect();
        let table_name = tracks
            .first()
            .and_then(|track| track.arg_after("table"))
            .unwrap_or(section.name());
        let mut sections = self.context.sections.iter().filter(|other| other.name() == table_name);
        let table = sections.find_map(|other| other.get("stick-table"));

        let stored = table.and_then(|table| table.args.iter().find_map(|word| word.split_once("http_req_rate(")));
        let period = stored.and_then(|(_, rest)| parse_time(rest.split(')').next()?));
        let per_hour = period.and_then(|period| count.checked_mul(3_600).zip(Some(period.as_secs())));
        let per_hour = per_hour.and_then(|(requests, seconds)| requests.checked_div(seconds));
        let is_by_client = matches!(tracks[..], [track] if track.has_arg("src") && split_condition(track).1.is_empty());

        let units = [(3_600, "s"), (60, "m"), (1, "h")];
        let rate = per_hour.and_then(|per_hour| {
            let (size, unit) = units.into_iter().find(|(size, _)| per_hour.is_multiple_of(*size))?;
            (1..=RATE_MAX.into())
                .contains(&(per_hour / size))
                .then(|| format!("{}/{unit}", per_hour / size))
        });
        let rate = match rate {
            Some(rate) if is_by_client && count <= RATE_MAX.into() => rate,
            _ => {
                let message = "Only one rate of requests by src is translated. Write a route with rate_limit.";
                return Err(self.close(line, message));
            }
        };

        let note = Note::different(
            line,
            "The limit counts for the whole cluster, and only the requests that pass.",
        );
        self.context.report.add(note.any_change("status"));
        Ok(TomlTable::with_key("rate", rate).with("burst", count))
    }

    fn header_rule(&mut self, section: &ProxySection<'d>, line: &Directive) -> Option<Rule> {
        let name = line.arg(0).to_ascii_lowercase();
        let is_about_certificate =
            |word: &String| ["if", "{", "}", "ssl_c_used", "ssl_c_verify", "0"].contains(&word.as_str());
        // Without a certificate, the placeholder is empty.
        let is_certificate =
            line.arg(1) == "%[ssl_c_der,base64]" && split_condition(line).1.iter().all(is_about_certificate);
        let when = if is_certificate {
            Some(When::default())
        } else {
            self.try_condition(section, line)
        };

        let names_scheme =
            when == Some(When::scheme(line.arg(1) == "https")) && matches!(line.arg(1), "http" | "https");
        let trusts_proxies = !self.behind_balancer.is_empty();
        if (name == "x-forwarded-proto" && names_scheme && !trusts_proxies) || name == "connection" {
            return None;
        }

        // Evenkeel drops these headers of a client by itself, but not those of a trusted proxy.
        let mut changes = HeaderChanges::default();
        let is_claim = name.trim_start_matches('^').starts_with("x-forwarded-") || name == "forwarded";
        if trusts_proxies && is_claim {
            for pattern in header_patterns(line).unwrap_or_default() {
                changes.discard_claims(&pattern);
            }
        }

        let when = match when {
            Some(when) if change_headers(line, true, &mut changes) => when,
            _ if name == "forwarded" && line.name == "http-request del-header" => When::default(),
            _ => {
                // The node may trust it.
                if HeaderChanges::can_remove(&name) && !name.starts_with("x-forwarded-") {
                    changes.remove(line.arg(0));
                }
                let message = "Routes cannot make this change. Nodes get the peer's own value of the header, or none.";
                self.context
                    .report
                    .add(Note::unsupported(line, message).request_header(&name));
                When::default()
            }
        };

        self.changed.extend(changes.names().map(str::to_owned).chain([name]));
        let mut then = TomlTable::default();
        changes.write_key(&mut then, "request_headers");
        (!then.is_empty()).then(|| Rule::new(line, then).only(&when))
    }

    fn redirect_rule(&mut self, line: &Directive) -> Result<Rule, Closed> {
        let options = split_condition(line).0;
        let has = |option: &str| options.iter().any(|word| word == option);
        let value_of = |option: &str| options.iter().skip_while(|word| *word != option).nth(1);
        let template_of = |option: &str| match value_of(option)? {
            text if line.name == "redirect" => Some(literal_template(text)),
            text => to_template(text),
        };

        let rest = if has("drop-query") { "{path}" } else { "{target}" };
        let url = if has("scheme") {
            template_of("scheme").map(|scheme| format!("{scheme}://{{authority}}{rest}"))
        } else if has("prefix") {
            template_of("prefix").map(|prefix| format!("{}{rest}", if prefix == "/" { "" } else { &prefix }))
        } else {
            template_of("location")
        };
        let url = url.map(|url| {
            if has("append-slash") {
                url.replace(rest, "{path}/")
            } else {
                url
            }
        });

        let status = value_of("code")
            .map_or(Some(302), |code| code.parse().ok())
            .filter(|status| matches!(status, 301..=303 | 307 | 308));
        let Some(status) = status else {
            return Err(self.close(line, "A redirect cannot have this status."));
        };

        let sees_path = |url: &String| !self.changed.iter().any(|name| name == CHANGED_PATH) || !url.contains('{');
        let Some(url) = url.filter(|url| is_redirect_template(url) && sees_path(url)) else {
            return Err(self.close(line, "A redirect cannot have this URL."));
        };
        if has("set-cookie") || has("clear-cookie") {
            self.context
                .report
                .add(Note::unsupported(line, "The redirect changes no cookie.").response_header("set-cookie"));
        }
        Ok(Rule::redirect(line, &url, status))
    }

    fn return_rule(&mut self, line: &Directive) -> Result<Rule, Closed> {
        let status = line
            .arg_after("status")
            .map_or(Some(200), |status| status.parse::<u16>().ok());
        let body = line
            .arg_after("string")
            .or(line.arg_after("lf-string").filter(|text| !text.contains('%')));
        let has_other_body = ["file", "lf-file", "lf-string", "errorfile"]
            .iter()
            .any(|word| line.has_arg(word))
            && body.is_none();
        let fits = body.is_none_or(|body| body.len() <= FIXED_ANSWER_BYTES_MAX) && !has_other_body;
        let Some(status) = status.filter(|status| fits && (200..600).contains(status)) else {
            return Err(self.close(line, "An answer has a fixed text of at most 64 KiB."));
        };

        let mut answer = TomlTable::with_key("status", status);
        if let Some(body) = body {
            answer.set("body", body);
            answer.set("content_type", line.arg_after("content-type").unwrap_or("text/plain"));
        }

        let mut changes = HeaderChanges::default();
        for words in split_condition(line).0.windows(3).filter(|words| words[0] == "hdr") {
            match to_template(&words[2]).filter(|template| HeaderChanges::accepts(&words[1], template)) {
                Some(template) => changes.add(&words[1], &template),
                None => self
                    .context
                    .report
                    .add(Note::unsupported(line, "Routes cannot set this value.").response_header(&words[1])),
            }
        }

        let mut then = TomlTable::with_key("answer", answer);
        changes.write_key(&mut then, "answer_headers");
        Ok(Rule::new(line, then))
    }

    fn rewrite_rule(&mut self, line: &Directive) -> Result<Rule, Closed> {
        let is_first = !self.changed.iter().any(|name| name == CHANGED_PATH);
        match rewrite_keys(line).filter(|keys| is_first && keys.text("to").is_some_and(is_plain_path)) {
            Some(keys) => {
                if keys.has("regex") {
                    let note = Note::different(
                        line,
                        "The new path is decoded and encoded again, so %2F becomes a slash. Slashes are merged.",
                    );
                    self.context.report.add(note.for_unusual_paths().any_change("target"));
                }
                Ok(Rule::new(line, TomlTable::with_key("rewrite", keys)))
            }
            None => Err(self.close(
                line,
                "A route changes the path once, with texts and the groups of an expression.",
            )),
        }
    }
}

fn rewrite_keys(line: &Directive) -> Option<TomlTable> {
    let (regex, to) = if line.name == "http-request replace-path" {
        (line.arg(0).to_owned(), line.arg(1).to_owned())
    } else if let Some(prefix) = line
        .arg(0)
        .strip_suffix("%[path]")
        .filter(|prefix| !prefix.contains('%'))
    {
        return Some(TomlTable::with_key("prefix", "/").with("to", format!("{prefix}/")));
    } else if let Some(arguments) = line.arg(0).trim_start_matches('/').strip_prefix("%[path,regsub(^") {
        let (regex, to) = arguments
            .strip_suffix(")]")?
            .split_once(',')
            .filter(|(regex, to)| !regex.contains(['(', '|']) && !to.contains(','))?;
        (format!("^{regex}(.*)"), format!("{to}\\1"))
    } else {
        ("^/".to_owned(), line.arg(0).to_owned())
    };

    let regex = to_path_regex(&regex, false)?;
    let mut template = literal_template(&to);
    for group in (1..=9).filter(|group| to.contains(&format!("\\{group}"))) {
        crate::patterns::group_number(&regex, &group.to_string())?;
        template = template.replace(&format!("\\{group}"), &format!("{{{group}}}"));
    }
    // Two slashes are merged.
    if template.starts_with('{') {
        template.insert(0, '/');
    }
    (!template.contains(['\\', '%'])).then(|| TomlTable::with_key("regex", regex).with("to", template))
}
