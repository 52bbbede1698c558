//! Makes examples of the hosts, paths and methods that the conditions of routes tell apart.

use std::collections::BTreeSet;

use memchr::memmem;

use super::super::glob::matches_pattern;
use super::super::path;
use super::super::table::Table;
use super::wishes::Wishes;
use super::{Entrance, OTHER_HOST};
use crate::model::{ANY_PAGE, Conditions, HostPattern, Method, Rewrite, Route};

/// Maximum number of endings such as `.php` that are tried below each path.
const ENDINGS_MAX: usize = 16;

/// The requests that are worth trying for one host.
pub(super) struct HostExamples<'a> {
    pub(super) name: String,
    pub(super) is_server_name: bool,
    /// True if all requests for the host are an intended second way.
    pub(super) is_second_way: bool,
    pub(super) wishes: Wishes<'a>,
    /// The rewrites in their order, each with whether its route is final.
    pub(super) rewrites: Vec<(&'a Rewrite, bool)>,
    methods: BTreeSet<&'a str>,
    paths: BTreeSet<Vec<u8>>,
}

/// Returns an example of each host and server name in the routes, and one of all other hosts. The certificates of the
/// `https` listeners tell further hosts apart.
pub(super) fn example_hosts(table: &Table, https: &[&Entrance]) -> BTreeSet<String> {
    let groups = table.entries().iter().flat_map(|entry| groups_of(&entry.route.when));
    let patterns = groups.flat_map(|when| when.hosts.iter().chain(&when.server_names));
    let certified = https.iter().flat_map(|entrance| &entrance.certified_names);
    // An IPv6 address in a certificate lacks the brackets of a host.
    let certified = certified.map(String::as_str).filter(|name| !name.contains(':'));

    let names = patterns.map(HostPattern::as_str).chain(certified);
    let examples = names.map(|name| name.replace('*', "any-name"));
    examples.chain([OTHER_HOST.to_owned()]).collect()
}

impl<'a> HostExamples<'a> {
    /// Creates the examples from the routes that may match the host.
    pub(super) fn new(name: String, routes: impl Iterator<Item = &'a Route>) -> Self {
        let mut host = Self {
            name,
            is_server_name: false,
            is_second_way: false,
            wishes: Wishes::default(),
            rewrites: Vec::new(),
            methods: BTreeSet::from(["GET"]),
            paths: BTreeSet::from([b"/".to_vec(), format!("/{ANY_PAGE}").into_bytes()]),
        };

        let mut guarded_paths = Vec::new();
        for route in routes {
            let then = &route.then;
            if let Some(is_intended) = then.second_way {
                let only_hosts = Conditions {
                    hosts: route.when.hosts.clone(),
                    ..Conditions::default()
                };
                host.is_second_way = is_intended && route.when == only_hosts && host.is_one_of(&only_hosts.hosts);
            }

            if then.end.is_some() || then.protects() || then.rewrite.is_some() || then.second_way.is_some() {
                let paths = host.add_route(route);
                if route.guards_content() {
                    guarded_paths.extend_from_slice(&paths);
                }
                host.paths.extend(paths);
            }
        }

        let guarded_paths: Vec<&[u8]> = guarded_paths.iter().map(Vec::as_slice).collect();
        let longer_paths = with_endings(host.paths.iter().map(Vec::as_slice), &guarded_paths);
        host.paths.extend(longer_paths);
        host
    }

    fn is_one_of(&self, patterns: &[HostPattern]) -> bool {
        let matches = |pattern: &HostPattern| matches_pattern(pattern.as_str().as_bytes(), self.name.as_bytes(), true);
        patterns.iter().any(matches)
    }

    /// Notes what a route asks of requests, and returns examples of its paths.
    fn add_route(&mut self, route: &'a Route) -> Vec<Vec<u8>> {
        let mut paths = Vec::new();
        for when in groups_of(&route.when) {
            self.is_server_name |= self.is_one_of(&when.server_names);
            if !when.methods.is_empty() {
                self.methods.extend(when.methods.iter().map(Method::as_str));
                self.methods.insert("POST");
            }

            for pattern in &when.paths {
                paths.push(pattern.as_str().replace('*', ANY_PAGE).into_bytes());
            }
            paths.extend(when.path_regex.iter().flat_map(|regex| regex.parts().examples(&[])));
        }

        if let Some(rewrite) = &route.then.rewrite {
            self.rewrites.push((rewrite, route.then.end.is_some()));
            match rewrite {
                Rewrite::Prefix(rewrite) => paths.push(path::decode(rewrite.prefix.as_bytes()).into_owned()),
                Rewrite::Regex(rewrite) => paths.extend(rewrite.regex.parts().examples(&[])),
            }
        }

        self.wishes.add_route(route);

        // Below `/admin/` there are pages, even if an expression names only that beginning.
        let folders = paths.iter().filter(|path| path.ends_with(b"/"));
        let pages: Vec<Vec<u8>> = folders
            .map(|folder| [&folder[..], ANY_PAGE.as_bytes()].concat())
            .collect();
        paths.extend(pages);
        paths.retain(|example| !path::has_dot_segments(example) && memmem::find(example, b"//").is_none());
        paths
    }

    /// Returns each method with each path.
    pub(super) fn requests(&self, is_connection: bool) -> impl Iterator<Item = (&'a str, &[u8])> {
        let methods = if is_connection {
            vec!["GET"]
        } else {
            self.methods.iter().copied().collect()
        };
        let with_paths = methods
            .into_iter()
            .flat_map(move |method| self.paths.iter().map(move |path| (method, &path[..])));
        // A connection reaches all paths alike.
        with_paths.take(if is_connection { 1 } else { usize::MAX })
    }
}

/// Returns the paths in which two patterns meet: `/api/any-page.php` for `/api/*` and a guarded `/*.php`.
pub(super) fn with_endings<'p>(paths: impl Iterator<Item = &'p [u8]>, guarded: &[&[u8]]) -> Vec<Vec<u8>> {
    let any_page = ANY_PAGE.as_bytes();
    let endings: BTreeSet<&[u8]> = guarded
        .iter()
        .filter_map(|path| Some(&path[memmem::find(path, any_page)? + any_page.len()..]))
        .filter(|ending| !ending.is_empty())
        .collect();

    // A path that has an ending already gets no second one.
    let open_ended =
        paths.filter(|path| memmem::find(path, any_page).is_some_and(|at| at + any_page.len() == path.len()));
    open_ended
        .flat_map(|path| {
            endings
                .iter()
                .take(ENDINGS_MAX)
                .map(move |ending| [path, *ending].concat())
        })
        .collect()
}

/// Returns the conditions with all those in their `any` and `not`.
fn groups_of(when: &Conditions) -> Vec<&Conditions> {
    let nested = when.any.iter().chain(&when.not).flat_map(groups_of);
    [when].into_iter().chain(nested).collect()
}
