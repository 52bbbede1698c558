//! Limits, lists of addresses, passwords and `auth_request`. Whatever cannot be translated here closes its block.

use std::rc::Rc;

use evenkeel_core::model::bounds::{LOGIN_NAMES_MAX, RATE_MAX};

use super::scope::BlockScope;
use super::server::{LocationVisit, PathChange, ServerTranslator};
use super::variables::header_name;
use crate::findings::{Closed, ImportReport, Note};
use crate::output::{Rule, TomlTable, When};
use crate::source::Directive;

/// The headers that an authorization server gets from Evenkeel, each with the values for which it stands.
const HEADERS_OF_CHECKS: [(&str, &[&str]); 11] = [
    ("x-original-method", &["$request_method"]),
    ("x-original-uri", &["$request_uri"]),
    ("cookie", &["$http_cookie"]),
    ("authorization", &["$http_authorization"]),
    ("x-real-ip", &["$remote_addr"]),
    (
        "x-original-url",
        &["$scheme://$http_host$request_uri", "$scheme://$host$request_uri"],
    ),
    ("x-forwarded-for", &["$remote_addr", "$proxy_add_x_forwarded_for"]),
    ("x-forwarded-host", &["$host", "$http_host"]),
    ("x-forwarded-method", &["$request_method"]),
    ("x-forwarded-proto", &["$scheme"]),
    ("x-forwarded-uri", &["$request_uri"]),
];
/// The headers that say nothing about the request that is checked.
const OTHER_HEADERS_OF_CHECKS: [&str; 4] = ["host", "connection", "upgrade", "content-length"];

/// The access rules of a location.
#[derive(Default)]
pub(super) struct Access {
    /// The rules that come before the destination.
    pub(super) rules: Vec<Rule>,
    /// The keys that apply to all requests.
    keys: TomlTable,
    /// The `check` for all requests, which the destination completes.
    pub(super) check: Option<TomlTable>,
}

impl Access {
    pub(super) fn refuses_all(&self) -> bool {
        self.rules
            .last()
            .is_some_and(|rule| rule.is_final() && rule.when.is_always())
    }

    /// Returns the rules of the destination, behind these.
    pub(super) fn guard(mut self, mut content: Vec<Rule>) -> Vec<Rule> {
        let has_own_check = content.iter().any(|rule| rule.then.has("check"));
        if !has_own_check && let Some(check) = self.check {
            self.keys.set("check", check);
        }

        match &mut content[..] {
            [] => {}
            [only] if self.keys.0.iter().all(|(key, _)| !only.then.has(key)) => only.then.extend(self.keys),
            [first, ..] if !self.keys.is_empty() => self.rules.push(Rule {
                when: When::default(),
                then: self.keys,
                ..first.clone()
            }),
            _ => {}
        }
        self.rules.extend(content);
        self.rules
    }
}

impl<'s, 'd> ServerTranslator<'s, '_, 'd> {
    pub(super) fn access_rules(&mut self, visit: &mut LocationVisit<'s, 'd>) -> Result<Access, Closed> {
        let mut access = Access::default();
        for limit in visit
            .scope
            .all(&["limit_req"])
            .into_iter()
            .chain(visit.scope.all(&["limit_conn"]))
        {
            let (key, keys) = self.limit_keys(limit, &visit.scope)?;
            if access.keys.has(key) {
                access.rules.push(Rule::new(limit, TomlTable::with_key(key, keys)));
            } else {
                access.keys.set(key, keys);
            }
        }

        self.add_guards(&mut access, visit)?;
        Ok(access)
    }

    /// Returns the rules for the methods that `limit_except` does not list. nginx handles them with the settings of that
    /// block, which inherits neither the script of the location nor its `try_files`.
    pub(super) fn other_method_rules(
        &mut self,
        except: &'d Directive,
        visit: &LocationVisit<'s, 'd>,
    ) -> Result<Vec<Rule>, Closed> {
        if let Some(pass) = except.children_named("proxy_pass").next() {
            return Err(self.close(pass, "Write a route for the other methods."));
        }

        let mut methods: Vec<String> = except.args.iter().map(|method| method.to_ascii_uppercase()).collect();
        if methods.iter().any(|method| method == "GET") && !methods.iter().any(|method| method == "HEAD") {
            methods.push("HEAD".to_owned());
        }
        let listed = When::methods(&methods).ok_or_else(|| self.close(except, "A method is not valid."))?;

        let mut other = visit.clone();
        other.scope = BlockScope::enter(Some(&visit.scope), except, self.context.report);
        other.scope.closed.map_or(Ok(()), Err)?;

        let others = listed.negated();
        let rules = self.content_rules(&other);
        Ok(rules.into_iter().map(|rule| rule.only(&others)).collect())
    }

    /// Adds the rules for addresses and users.
    fn add_guards(&mut self, access: &mut Access, visit: &mut LocationVisit<'s, 'd>) -> Result<(), Closed> {
        let scope = Rc::clone(&visit.scope);
        let list = scope.all(&["allow", "deny"]);
        let denied = clients_with(&list, "deny", self.context.report)?;

        self.report_proxies_of_location(&scope);
        if let Some(entry) = list.iter().find(|entry| entry.arg(0) != "all")
            && let Some(message) = self.find_client_mismatch(&scope)
        {
            return Err(self.close(entry, message));
        }

        let mut keys = TomlTable::default();
        if !denied.is_always() || scope.value("satisfy") == Some("any") {
            if let Some(basic) = scope.get("auth_basic").filter(|basic| basic.arg(0) != "off") {
                keys.set("login", self.login_keys(basic, &scope)?);
            }
            if let Some(request) = scope.get("auth_request").filter(|request| request.arg(0) != "off") {
                keys.set("check", self.check_keys(request, visit)?);
            }
        }

        for (key, detail) in [("login", "auth_basic_user_file"), ("check", "auth_request_set")] {
            if !keys.has(key) {
                scope.dismiss(&[detail]);
            }
        }

        let mut needs_user = When::default();
        if let Some(satisfy) = scope
            .get("satisfy")
            .filter(|satisfy| satisfy.arg(0) == "any" && !keys.is_empty())
        {
            if keys.0.len() > 1 {
                return Err(self.close(satisfy, "A route cannot accept either a password or a check."));
            }
            needs_user = needs_user.and_not(clients_with(&list, "allow", self.context.report)?);
        } else if !denied.is_never()
            && let Some(first) = list.first()
        {
            let mut refusal = Rule::refusal(first, 403).only(&denied);
            self.add_response_keys(visit, &mut refusal.then);
            access.rules.push(refusal);
        }

        if needs_user.is_always() {
            access.check = keys.remove("check").and_then(|check| check.as_table().cloned());
            access.keys.extend(keys);
        } else if !keys.is_empty() {
            access.rules.push(Rule::new(scope.block, keys).only(&needs_user));
        }
        Ok(())
    }

    fn login_keys(&mut self, basic: &Directive, scope: &BlockScope<'d>) -> Result<TomlTable, Closed> {
        let file = if basic.arg(0).contains('$') {
            None
        } else {
            scope.get("auth_basic_user_file")
        };
        let text = file.and_then(|file| self.context.files.read_list(&self.context.folder.join(file.arg(0))));

        let entries = text
            .iter()
            .flat_map(|text| text.lines())
            .filter(|line| !line.starts_with('#'));
        let users: Vec<String> = entries
            .filter_map(|line| Some(line.split_once(':')?.0.to_owned()))
            .collect();
        let are_valid = users
            .iter()
            .all(|user| user.parse::<evenkeel_core::model::UserName>().is_ok());
        let file = match file {
            Some(file) if are_valid && (1..=LOGIN_NAMES_MAX).contains(&users.len()) => file,
            _ => {
                let message = "The users are not known. Import as a user who can read auth_basic_user_file, which may have \
                           up to 256 users. Or write a login for this path.";
                return Err(self.close(basic, message));
            }
        };

        let message = format!(
            "Run `evenkeel users import {}`. A user has one password for all sites, and nodes get the name instead of it.",
            self.context.absolute(file.arg(0))
        );
        let note = Note::different(file, message)
            .request_header("authorization")
            .request_header("remote-user");
        self.note(
            note.response_header("www-authenticate")
                .response_header("cache-control"),
        );
        if self.facts.has_plain_listener {
            let note = Note::different(
                basic,
                "A login needs HTTPS, at the peer or at one of its trusted_proxies.",
            );
            self.note(note.for_statuses(&[403]).change("status", "*", 403));
        }
        Ok(TomlTable::with_key("users", users))
    }

    fn check_keys(&mut self, request: &Directive, visit: &mut LocationVisit<'s, 'd>) -> Result<TomlTable, Closed> {
        let path = request.arg(0);
        let (location, _) = self.root.find(path);
        let is_simple =
            |child: &Directive| !matches!(child.name.as_str(), "if" | "rewrite" | "return" | "limit_except");
        let is_plain = !path.contains(['$', '?']) && location.scope.block.children.iter().all(is_simple);
        let pass = match location.scope.own("proxy_pass") {
            Some(pass) if is_plain => pass,
            _ => {
                return Err(self.close(
                    request,
                    "A check needs a fixed path, whose location only has a proxy_pass.",
                ));
            }
        };
        location.scope.closed.map_or(Ok(()), Err)?;

        for header in location.scope.all(&["proxy_set_header"]) {
            let name = header.arg(0).to_ascii_lowercase();
            let is_sent = HEADERS_OF_CHECKS
                .iter()
                .any(|(known, values)| *known == name && values.contains(&header.arg(1)));
            if !is_sent && !OTHER_HEADERS_OF_CHECKS.contains(&name.as_str()) {
                let message = "The authorization server would not get this header, or the client's. Let it use \
                               X-Forwarded-* or X-Original-Method, -URI and -URL, and remove this line.";
                return Err(self.close(header, message));
            }
        }

        let mut subrequest = LocationVisit {
            location,
            scope: Rc::clone(&location.scope),
            path: PathChange::fixed(path),
            is_rewritten_here: false,
            ..visit.clone()
        };
        self.run_script(&mut subrequest);
        let destination = self.destination(&subrequest, pass)?;
        let Some((path, true)) = destination.path.beginning() else {
            return Err(self.close(pass, "A check needs a fixed path."));
        };

        for set in visit.scope.all(&["auth_request_set"]) {
            visit.variables.set(set.arg(0), set.arg(1));
        }
        let note = Note::different(
            request,
            "If the check fails, or takes over 10 seconds, the client gets 503. It also gets its redirects, cookies and error pages, and responses are private.",
        );
        self.note(
            note.clone()
                .response_header("set-cookie")
                .response_header("cache-control"),
        );
        self.note(
            note.clone()
                .for_statuses(&[401, 403])
                .any_change("body")
                .response_header("*"),
        );
        self.note(note.for_statuses(&[302, 303, 404, 503]).change("status", 500, "*"));

        let mut check = TomlTable::with_key("pool", destination.pool)
            .with("path", path)
            .with("timeout", "10s");
        if let Some(url) = self.sign_in_url(visit)? {
            check.set("sign_in", url);
        }
        Ok(check)
    }

    /// Returns the URL to which `error_page 401` redirects.
    fn sign_in_url(&mut self, visit: &LocationVisit<'s, 'd>) -> Result<Option<String>, Closed> {
        let Some((page, url)) = super::response::sign_in_redirect(&visit.scope, self.root) else {
            return Ok(None);
        };
        self.redirect_template(page, &visit.variables.resolve(url), visit, None)
            .map(Some)
    }

    /// Returns the key of a route for `limit_req` or `limit_conn`, and its value.
    fn limit_keys(&mut self, limit: &Directive, scope: &BlockScope<'d>) -> Result<(&'static str, TomlTable), Closed> {
        let is_rate = limit.name == "limit_req";
        let zone_name = limit.parameter("zone").unwrap_or(limit.arg(0));
        let zones = self.context.scope.all(&[&format!("{}_zone", limit.name)]);
        let has_name =
            |zone: &&Directive| zone.parameter("zone").and_then(|zone| zone.split(':').next()) == Some(zone_name);
        let zone = zones
            .into_iter()
            .find(has_name)
            .ok_or_else(|| self.close(limit, "Its zone is not defined."))?;

        let mut keys = TomlTable::default();
        match zone.arg(0).trim_start_matches('$') {
            "binary_remote_addr" | "remote_addr" => {}
            "server_name" | "host" => keys.set("per", "route"),
            variable => match header_name(variable).filter(|name| !name.contains('$')) {
                Some(name) => keys.set("per", format!("header:{name}")),
                None => self.note(
                    Note::different(zone, "All requests are counted, by the address of their client.")
                        .any_change("status"),
                ),
            },
        }

        let number = |text: &str| {
            text.parse::<u64>()
                .ok()
                .filter(|number| (1..=RATE_MAX.into()).contains(number))
        };
        if is_rate {
            let rate = zone
                .parameter("rate")
                .and_then(|rate| rate.split_once("r/"))
                .filter(|(_, unit)| ["s", "m"].contains(unit));
            let rate = rate.and_then(|(count, unit)| Some(format!("{}/{unit}", number(count)?)));
            keys.set(
                "rate",
                rate.ok_or_else(|| self.close(zone, "The rate is not between 1 and 1,000,000."))?,
            );
            keys.set(
                "burst",
                limit
                    .parameter("burst")
                    .and_then(number)
                    .map_or(1, |burst| (burst + 1).min(RATE_MAX.into())),
            );
        } else {
            keys.set(
                "max",
                number(limit.arg(1)).ok_or_else(|| self.close(limit, "The number is not between 1 and 1,000,000."))?,
            );
        }

        let status = scope
            .value(&format!("{}_status", limit.name))
            .and_then(|status| status.parse::<u16>().ok());
        let status = status.filter(|status| (400..600).contains(status)).unwrap_or(503);
        if status != 429 {
            keys.set("status", status);
        }
        let note = Note::different(
            limit,
            "Each route counts by itself, for the whole cluster, and no request is delayed.",
        );
        self.note(note.change("status", status, "*").change("status", "*", status));
        Ok((if is_rate { "rate_limit" } else { "connection_limit" }, keys))
    }
}

/// Returns the clients whose first matching entry in a list has this name.
pub(super) fn clients_with(list: &[&Directive], name: &str, report: &mut ImportReport) -> Result<When, Closed> {
    let mut clients = When::never();
    for group in list.chunk_by(|one, next| one.name == next.name).rev() {
        let ranges = group
            .iter()
            .map(|entry| entry.arg(0).to_owned())
            .filter(|range| range != "unix:");
        let ranges: Vec<String> = ranges.collect();
        let listed = if ranges.iter().any(|range| range == "all") {
            When::default()
        } else {
            When::clients(&ranges).ok_or_else(|| report.close(group[0], "An address or a range is not valid."))?
        };

        clients = if group[0].name == name {
            When::any_of([listed, clients])
        } else {
            clients.and_not(listed)
        };
        if !clients.fits_route() {
            return Err(report.close(
                group[0],
                "The list changes between allow and deny too often for a route.",
            ));
        }
    }
    Ok(clients)
}
