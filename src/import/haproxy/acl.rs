//! Conditions, and the ACLs in them.

use std::path::Path;

use crate::output::When;
use crate::patterns::{escape, to_path_regex, to_patterns};
use crate::source::{Directive, SourceFiles};

/// Maximum number of ACL lines that one condition may evaluate.
const TERMS_MAX: usize = 1_024;
/// The name under which a changed path is listed among changed headers.
pub(super) const CHANGED_PATH: &str = ":path";

/// The patterns for what comes before and after a member of a list such as `user, admin`.
struct ListSpacing {
    before: &'static [&'static str],
    after: &'static [&'static str],
}

/// Matches only lists that have the member.
const USUAL_SPACING: ListSpacing = ListSpacing {
    before: &["", "*,", "*, "],
    after: &["", ",*", " ,*"],
};
/// Matches all lists that have the member. HAProxy skips any spaces and tabs around it, for which patterns have only `*`.
const ANY_SPACING: ListSpacing = ListSpacing {
    before: &["", "*,*"],
    after: &["", "*,*"],
};

/// A test that is no condition of a route, but an action.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Guard {
    /// The client is a user in this `userlist`.
    Login(String),
    /// The client has sent more requests than this number.
    Rate(u64),
}

/// The effect of a rule on the requests that match its condition.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum RuleEffect {
    Refuses,
    /// They skip the refusals that follow.
    Admits,
    Other,
}

impl RuleEffect {
    pub(super) fn from_rule(rule: &Directive) -> Self {
        let action = match rule.name.split_once(' ') {
            Some(("http-request", action)) => action,
            Some(("tcp-request", _)) => rule.arg(0),
            _ => return Self::Other,
        };
        let status = rule.arg_after("status").and_then(|status| status.parse::<u16>().ok());

        match action {
            "deny" | "tarpit" | "auth" | "reject" | "silent-drop" => Self::Refuses,
            "return" if status.is_some_and(|status| status >= 400) => Self::Refuses,
            "allow" | "accept" => Self::Admits,
            _ => Self::Other,
        }
    }
}

/// Translates the conditions of a section.
pub(super) struct AclReader<'r, 'd> {
    /// The block of the rule. A section and its defaults do not see each other's ACLs.
    pub(super) block: &'d Directive,
    pub(super) files: &'r mut SourceFiles,
    /// The folder against which the paths of pattern files are resolved.
    pub(super) folder: &'r Path,
    /// The ports of the frontend, each with the name of its listener, and true for TLS.
    pub(super) listeners: &'r [(u16, String, bool)],
    /// The headers that earlier rules have changed, which routes see only as they were sent.
    pub(super) changed: &'r [String],
    pub(super) is_http: bool,
    pub(super) effect: RuleEffect,
    /// True if a request that matches the current term is refused for it, so that the term must not miss any.
    pub(super) must_not_miss: bool,
    /// True if a term matches more lists in a header than it does in HAProxy.
    pub(super) has_widened_list: bool,
    /// The result that a guard is assumed to have.
    pub(super) assumed: bool,
    /// The guard that has occurred.
    pub(super) guard: Option<Guard>,
    pub(super) terms: usize,
}

/// The way in which a value is compared with patterns.
struct Matcher<'t> {
    method: &'t str,
    ignores_case: bool,
    patterns: Vec<String>,
}

/// Splits the arguments of a rule before its `if` or `unless`.
pub(super) fn split_condition(rule: &Directive) -> (&[String], &[String]) {
    let start = rule.args.iter().position(|word| word == "if" || word == "unless");
    rule.args.split_at(start.unwrap_or(rule.args.len()))
}

impl AclReader<'_, '_> {
    /// Translates a condition with its `if` or `unless`; `None` if routes have no such condition.
    pub(super) fn condition(&mut self, words: &[String]) -> Option<When> {
        let Some((keyword, words)) = words.split_first() else {
            return Some(When::default());
        };

        let mut alternatives = Vec::new();
        let mut current = When::default();
        let mut is_negated = false;
        let mut words = words.iter();
        while let Some(word) = words.next() {
            if word == "or" || word == "||" {
                alternatives.push(std::mem::take(&mut current));
                continue;
            }

            let name = word.trim_start_matches('!');
            is_negated ^= (word.len() - name.len()) % 2 == 1;
            let is_inverted = is_negated != (keyword == "unless");
            self.must_not_miss = match self.effect {
                RuleEffect::Refuses => !is_inverted,
                RuleEffect::Admits => is_inverted,
                RuleEffect::Other => false,
            };

            let term = match name {
                "" => continue,
                "{" => self.expression(
                    &words
                        .by_ref()
                        .take_while(|word| *word != "}")
                        .cloned()
                        .collect::<Vec<_>>(),
                )?,
                _ => self.named(name)?,
            };
            current = if std::mem::take(&mut is_negated) {
                current.and_not(term)
            } else {
                current.and(term)
            };
        }

        alternatives.push(current);
        let when = When::any_of(alternatives);
        Some(if keyword == "unless" { when.negated() } else { when })
    }

    fn named(&mut self, name: &str) -> Option<When> {
        let is_named = |line: &&Directive| line.name == "acl" && line.arg(0) == name;
        let lines: Vec<&Directive> = self
            .block
            .children
            .iter()
            .filter(is_named)
            .map(Directive::used)
            .collect();
        if !lines.is_empty() {
            let alternatives = lines.iter().map(|line| self.expression(&line.args[1..]));
            return Some(When::any_of(alternatives.collect::<Option<Vec<_>>>()?));
        }

        match name {
            "TRUE" => Some(When::default()),
            "HTTP" => self.is_http.then(When::default),
            "FALSE" => Some(When::never()),
            "LOCALHOST" => When::clients(&["127.0.0.0/8".to_owned(), "::1".to_owned()]),
            "METH_GET" => When::methods(&["GET".to_owned(), "HEAD".to_owned()]),
            _ => When::methods(&[name.strip_prefix("METH_")?.to_owned()]),
        }
    }

    fn expression(&mut self, words: &[String]) -> Option<When> {
        self.terms += 1;
        if self.terms > TERMS_MAX || words.iter().any(|word| word.contains("${")) {
            return None;
        }

        let (sample, converters) = split_converters(words.first()?);
        let (fetch, argument) = sample.trim_end_matches(')').split_once('(').unwrap_or((sample, ""));
        let suffixed = fetch
            .rsplit_once('_')
            .filter(|(_, method)| ["beg", "end", "sub", "reg", "dom", "dir"].contains(method));
        let (fetch, method) = suffixed.unwrap_or((fetch, "str"));
        let matcher = self.matcher(method, &words[1..])?;

        if matcher.patterns.is_empty()
            && !matches!(fetch, "ssl_fc" | "http_auth" | "always_true" | "always_false" | "src")
        {
            let is_named = matches!(
                fetch,
                "hdr" | "req.hdr" | "req.fhdr" | "cook" | "req.cook" | "urlp" | "url_param"
            );
            if matcher.method != "found" || !is_named || argument.eq_ignore_ascii_case("host") {
                return None;
            }
        }

        let is_host = matches!(fetch, "hdr" | "req.hdr") && argument.eq_ignore_ascii_case("host");
        let keeps_host = |converter: &&str| {
            ["lower", "host_only", "field(1,:)", "word(1,:)", "regsub(:[0-9]+$,)"].contains(converter)
        };
        let is_name = is_host || fetch.ends_with("sni");
        if !converters.iter().all(|converter| is_name && keeps_host(converter)) {
            return None;
        }

        let is_changed = |name: &str| {
            self.changed
                .iter()
                .any(|changed| evenkeel_core::route::matches_pattern(changed.as_bytes(), name.as_bytes(), true))
        };
        match fetch {
            "hdr" | "req.hdr" | "req.fhdr" if is_changed(argument) => None,
            "path" | "url" if is_changed(CHANGED_PATH) => None,
            _ if is_host => matcher.hosts("host"),
            "hdr" | "req.hdr" if self.must_not_miss => {
                self.has_widened_list |= !matches!(matcher.method, "found" | "sub");
                matcher.list_members(argument, &ANY_SPACING)
            }
            "hdr" | "req.hdr" if self.effect == RuleEffect::Refuses => matcher.list_members(argument, &USUAL_SPACING),
            "hdr" | "req.hdr" | "req.fhdr" => matcher.named("header", argument),
            "cook" | "req.cook" if !is_changed("cookie") => matcher.named("cookie", argument),
            // For HAProxy, a semicolon separates parameters too.
            "urlp" | "url_param" if self.effect != RuleEffect::Refuses && !self.must_not_miss => {
                matcher.named("query", argument)
            }
            "path" => matcher.paths(),
            "url" if matcher.method == "beg" && matcher.patterns.iter().all(|path| !path.contains('?')) => {
                matcher.paths()
            }
            "src" => When::clients(&matcher.patterns),
            "method" if matcher.method == "str" => When::methods(
                &matcher
                    .patterns
                    .iter()
                    .map(|method| method.to_ascii_uppercase())
                    .collect::<Vec<_>>(),
            ),
            "req.ssl_sni" | "req_ssl_sni" if !self.is_http => matcher.hosts("server_name"),
            "ssl_fc_sni" => Some(matcher.hosts("server_name")?.and(self.has_tls())),
            "ssl_fc" if matcher.patterns.is_empty() => Some(self.has_tls()),
            "dst_port" => self.at_ports(&matcher.patterns),
            "always_true" | "always_false" => Some(When::from_bool(fetch == "always_true")),
            "http_auth" => self.assume(Guard::Login(argument.to_owned())),
            _ if fetch.ends_with("_http_req_rate") => match &matcher.patterns[..] {
                [operator, number] if operator == "gt" => self.assume(Guard::Rate(number.parse().ok()?)),
                [operator, number] if operator == "ge" => {
                    self.assume(Guard::Rate(number.parse::<u64>().ok()?.checked_sub(1)?))
                }
                _ => None,
            },
            _ => None,
        }
    }

    fn matcher<'t>(&mut self, method: &'t str, words: &'t [String]) -> Option<Matcher<'t>> {
        let mut matcher = Matcher {
            method,
            ignores_case: false,
            patterns: Vec::new(),
        };

        let mut words = words.iter().peekable();
        while let Some(flag) = words.next_if(|word| word.starts_with('-')) {
            match flag.as_str() {
                "--" => break,
                "-i" => matcher.ignores_case = true,
                "-n" => {}
                "-m" => matcher.method = words.next()?,
                "-f" => {
                    let text = self.files.read_list(&self.folder.join(words.next()?))?;
                    let lines = text
                        .lines()
                        .map(str::trim)
                        .filter(|line| !line.is_empty() && !line.starts_with('#'));
                    matcher.patterns.extend(lines.map(str::to_owned));
                }
                _ => return None,
            }
        }
        matcher.patterns.extend(words.cloned());
        Some(matcher)
    }

    fn assume(&mut self, guard: Guard) -> Option<When> {
        let is_only_one = self.guard.as_ref().is_none_or(|known| *known == guard);
        self.guard = Some(guard);
        is_only_one.then(|| When::from_bool(self.assumed))
    }

    fn has_tls(&self) -> When {
        let count = self.listeners.iter().filter(|(_, _, has_tls)| *has_tls).count();
        if count == 0 || count == self.listeners.len() {
            When::from_bool(count > 0)
        } else {
            When::scheme(true)
        }
    }

    fn at_ports(&self, ports: &[String]) -> Option<When> {
        let ports: Vec<u16> = ports
            .iter()
            .filter(|word| *word != "eq")
            .map(|port| port.parse().ok())
            .collect::<Option<_>>()?;
        let listeners = self.listeners.iter().filter(|(port, ..)| ports.contains(port));
        Some(When::one_of("listener", listeners.map(|(_, name, _)| name.clone())))
    }
}

impl Matcher<'_> {
    /// Returns the patterns with `*` for the same texts.
    fn wildcards(&self, is_for_hosts: bool) -> Option<Vec<String>> {
        let mut wildcards = Vec::new();
        for pattern in &self.patterns {
            match self.method {
                "reg" => wildcards.extend(to_patterns(pattern, is_for_hosts)?),
                _ if pattern.contains('*') => return None,
                "str" => wildcards.push(pattern.clone()),
                "beg" => wildcards.push(format!("{pattern}*")),
                "end" => wildcards.push(format!("*{pattern}")),
                "sub" => wildcards.push(format!("*{pattern}*")),
                "dom" if is_for_hosts => {
                    let name = pattern.trim_matches('.');
                    wildcards.extend([
                        name.to_owned(),
                        format!("*.{name}"),
                        format!("{name}.*"),
                        format!("*.{name}.*"),
                    ]);
                }
                _ => return None,
            }
        }
        Some(wildcards)
    }

    fn hosts(&self, key: &'static str) -> Option<When> {
        let without_port = |pattern: String| match pattern.rsplit_once(':') {
            Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit() || byte == b'*') => host.to_owned(),
            _ => pattern,
        };
        When::hosts(
            key,
            &self.wildcards(true)?.into_iter().map(without_port).collect::<Vec<_>>(),
        )
    }

    fn named(&self, key: &'static str, name: &str) -> Option<When> {
        if self.method == "found" {
            return When::named(key, name, &[], false);
        }
        let wildcards = self.wildcards(false).filter(|wildcards| !wildcards.is_empty())?;
        When::named(key, name, &wildcards, self.ignores_case)
    }

    /// Returns the condition that a member of the list in a header matches.
    fn list_members(&self, name: &str, spacing: &ListSpacing) -> Option<When> {
        if self.method == "found" {
            return self.named("header", name);
        }

        let mut patterns = Vec::new();
        for member in self.wildcards(false)? {
            let befores: &[&str] = if member.starts_with('*') { &[""] } else { spacing.before };
            let afters: &[&str] = if member.ends_with('*') { &[""] } else { spacing.after };
            for before in befores {
                patterns.extend(afters.iter().map(|after| format!("{before}{member}{after}")));
            }
        }
        When::named("header", name, &patterns, self.ignores_case)
    }

    fn paths(&self) -> Option<When> {
        // Routes compare decoded paths with merged slashes.
        if self
            .patterns
            .iter()
            .any(|pattern| pattern.contains('%') || pattern.contains("//") || pattern.contains(".."))
        {
            return None;
        }

        let is_plain = matches!(self.method, "str" | "beg") && self.patterns.iter().all(|path| path.starts_with('/'));
        if is_plain && !self.ignores_case {
            let paths = self.patterns.iter().map(|path| When::path(path, self.method == "beg"));
            return Some(When::any_of(paths.collect::<Option<Vec<_>>>()?));
        }

        let (before, after) = match self.method {
            "reg" => {
                let regexes = self
                    .patterns
                    .iter()
                    .map(|regex| Some(When::path_regex(&to_path_regex(regex, self.ignores_case)?)));
                return Some(When::any_of(regexes.collect::<Option<Vec<_>>>()?));
            }
            "str" => ("^", "$"),
            "beg" => ("^", ""),
            "end" => ("", "$"),
            "sub" => ("", ""),
            "dir" => ("/", "(/|$)"),
            _ => return None,
        };
        let text = |pattern: &String| {
            escape(if self.method == "dir" {
                pattern.trim_matches('/')
            } else {
                pattern
            })
        };
        let groups = self.patterns.chunks(16).map(|group| {
            let texts: Vec<String> = group.iter().map(text).collect();
            let any = if let [only] = &texts[..] {
                only.clone()
            } else {
                format!("({})", texts.join("|"))
            };
            Some(When::path_regex(&to_path_regex(
                &format!("{before}{any}{after}"),
                self.ignores_case,
            )?))
        });
        Some(When::any_of(groups.collect::<Option<Vec<_>>>()?))
    }
}

/// Splits a sample such as `hdr(host),field(1,:)` at the commas outside of parentheses.
fn split_converters(sample: &str) -> (&str, Vec<&str>) {
    let mut depth = 0;
    let mut parts = sample.split(|character| {
        depth += i32::from(character == '(') - i32::from(character == ')');
        character == ',' && depth == 0
    });
    (parts.next().unwrap_or_default(), parts.collect())
}
