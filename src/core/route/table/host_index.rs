//! Finds the routes that a host and a path may match, without looking at any other route.

use std::collections::HashMap;

use super::super::trie::{ForestBuilder, NodeValues, RadixForest, TreeId, TrieTexts};
use crate::model::bounds::HOST_BYTES_MAX;
use crate::model::{HostPattern, PathPattern};

/// Number of candidate lists that a request can have without an allocation.
const LISTS_USUAL: usize = 12;

/// Index of routes by host and path.
#[derive(Debug, Default)]
pub(super) struct HostIndex {
    /// Tree of reversed host names, each followed by [`HOST_ENDS`] and a path. `*.example.com` is stored without its
    /// star: its prefix values are the routes for all paths, and its exact values are the numbers of trees for specific
    /// paths. These cannot be confused with routes, because no text with a path ends within a host.
    names: Option<TreeId>,
    /// Tree of the paths that apply to all hosts.
    any: Option<TreeId>,
    forest: RadixForest,
}

/// Separates a host from the path that follows. No host contains it.
const HOST_ENDS: u8 = 0;

#[derive(Default)]
pub(super) struct HostIndexBuilder {
    names: TrieTexts,
    /// Specific paths for wildcard hosts, by the host pattern without its star.
    below: HashMap<Box<str>, TrieTexts>,
    any: Option<TrieTexts>,
}

impl HostIndexBuilder {
    /// Adds a route under each combination of these hosts and paths. An empty list stands for all.
    pub(super) fn add(&mut self, hosts: &[HostPattern], paths: &[PathPattern], route_index: u32) {
        if hosts.is_empty() {
            self.add_for_any_host(paths, route_index);
        }
        for host in hosts {
            match HostKey::from_pattern(host) {
                HostKey::Exact(host) => self.add_for_host(host, paths, route_index),
                HostKey::Below(ending) | HostKey::Checked(Some(ending)) => {
                    self.add_for_host_ending(ending, paths, route_index);
                }
                HostKey::Checked(None) => self.add_for_any_host(paths, route_index),
            }
        }
    }

    fn add_for_any_host(&mut self, paths: &[PathPattern], route_index: u32) {
        add_paths(self.any.get_or_insert_default(), b"", paths, route_index);
    }

    fn add_for_host(&mut self, host: &str, paths: &[PathPattern], route_index: u32) {
        let mut host_key = reversed(host);
        host_key.push(HOST_ENDS);
        add_paths(&mut self.names, &host_key, paths, route_index);
    }

    /// Adds a route for all hosts with an ending such as `.example.com`.
    fn add_for_host_ending(&mut self, ending: &str, paths: &[PathPattern], route_index: u32) {
        if paths.is_empty() {
            self.names.add_prefix(&reversed(ending), route_index);
        } else {
            // The rest of the host is unknown, so the paths cannot follow it in `names`. They get a separate tree.
            add_paths(self.below.entry(ending.into()).or_default(), b"", paths, route_index);
        }
    }

    pub(super) fn build(self) -> HostIndex {
        let mut forest = ForestBuilder::default();
        let any = self.any.map(|paths| forest.add_tree(paths));
        let mut names = self.names;
        for (ending, paths) in self.below {
            names.add_exact(&reversed(&ending), forest.add_tree(paths).0);
        }

        let names = (!names.is_empty()).then(|| forest.add_tree(names));
        HostIndex {
            names,
            any,
            forest: forest.build(),
        }
    }
}

/// Adds a route under `host_key` followed by each of `paths`. Without `paths`, the route is added for every path.
fn add_paths(texts: &mut TrieTexts, host_key: &[u8], paths: &[PathPattern], route_index: u32) {
    if paths.is_empty() {
        texts.add_prefix(host_key, route_index);
    }
    for path in paths {
        match PathKey::from_pattern(path) {
            PathKey::Whole(path) => texts.add_exact(&[host_key, path.as_bytes()].concat(), route_index),
            PathKey::Beginning(prefix) | PathKey::Checked(prefix) => {
                texts.add_prefix(&[host_key, prefix.as_bytes()].concat(), route_index);
            }
        }
    }
}

fn reversed(text: &str) -> Vec<u8> {
    text.bytes().rev().collect()
}

/// Lookup method for a host pattern.
pub(super) enum HostKey<'p> {
    Exact(&'p str),
    Below(&'p str),
    /// Checked for all hosts with this ending, or for all hosts.
    Checked(Option<&'p str>),
}

impl<'p> HostKey<'p> {
    pub(super) fn from_pattern(pattern: &'p HostPattern) -> Self {
        let text = pattern.as_str();
        let Some(star) = text.rfind('*') else {
            return Self::Exact(text);
        };
        let ending = &text[star + 1..];
        if star == 0 && ending.starts_with('.') {
            return Self::Below(ending);
        }
        Self::Checked(ending.find('.').map(|dot| &ending[dot..]))
    }
}

/// Lookup method for a path pattern.
pub(super) enum PathKey<'p> {
    Whole(&'p str),
    Beginning(&'p str),
    /// Checked for all paths with this prefix.
    Checked(&'p str),
}

impl<'p> PathKey<'p> {
    pub(super) fn from_pattern(pattern: &'p PathPattern) -> Self {
        let text = pattern.as_str();
        match text.find('*') {
            None => Self::Whole(text),
            Some(star) if star + 1 == text.len() => Self::Beginning(&text[..star]),
            Some(star) => Self::Checked(&text[..star]),
        }
    }
}

impl HostIndex {
    pub(super) fn is_empty(&self) -> bool {
        self.names.is_none() && self.any.is_none()
    }

    pub(super) fn find_candidates(&self, host: &[u8], path: &[u8]) -> CandidateLists<'_> {
        let mut lists = CandidateLists::default();
        if !self.is_empty() {
            let mut buffer = [0; HOST_BYTES_MAX];
            self.visit_candidates(reverse_host(host, &mut buffer), path, &mut |found| lists.add(found));
        }
        lists
    }

    /// Calls `visit` with the lists of candidates for a host and path. `reversed_host`: in lower case; `None` if no
    /// route can name this host.
    pub(super) fn visit_candidates<'t>(
        &'t self,
        reversed_host: Option<&[u8]>,
        path: &[u8],
        visit: &mut impl FnMut(&'t [u32]),
    ) {
        let Self { names, any, forest } = self;
        if let Some(paths_of_any_host) = *any {
            forest.walk(paths_of_any_host, path, visit);
        }
        let (Some(names), Some(host)) = (*names, reversed_host) else {
            return;
        };

        // A key in `names` is a reversed host, then `HOST_ENDS`, then a path. So the walk along `www.example.com`
        // passes `.example.com`, where the wildcard `*.example.com` is stored.
        let mut walk = forest.start_walk(names);
        let has_walked_host = walk.advance(host, &mut |wildcard| {
            let NodeValues {
                prefix_values: routes_for_all_paths,
                exact_values: path_trees,
            } = wildcard;
            visit(routes_for_all_paths);
            for &path_tree in path_trees {
                forest.walk(TreeId(path_tree), path, visit);
            }
        });
        if !has_walked_host {
            return;
        }

        // The rest of the key leads to the routes of exactly this host: first by path prefixes, then by the whole path.
        let mut visit_prefix = |node: NodeValues<'t>| visit(node.prefix_values);
        let has_exact_host = walk.advance(&[HOST_ENDS], &mut visit_prefix);
        if !has_exact_host {
            return;
        }
        let has_walked_path = walk.advance(path, &mut visit_prefix);
        if has_walked_path {
            visit(walk.exact_values());
        }
    }
}

/// Returns the reversed host in lower case; `None` if it is longer than any host name, or contains a byte that none
/// has.
pub(super) fn reverse_host<'b>(host: &[u8], buffer: &'b mut [u8; HOST_BYTES_MAX]) -> Option<&'b [u8]> {
    let buffer = buffer.get_mut(..host.len())?;
    for (to, byte) in buffer.iter_mut().zip(host.iter().rev()) {
        *to = byte.to_ascii_lowercase();
    }
    (!buffer.contains(&HOST_ENDS)).then_some(buffer)
}

/// Sorted lists of the routes that may match a request, by position. [`CandidateLists::next`] merges them.
pub(super) struct CandidateLists<'t> {
    few: [&'t [u32]; LISTS_USUAL],
    count: usize,
    /// Lists that do not fit into `few`.
    more: Vec<&'t [u32]>,
}

impl Default for CandidateLists<'_> {
    fn default() -> Self {
        Self {
            few: [&[]; LISTS_USUAL],
            count: 0,
            more: Vec::new(),
        }
    }
}

impl<'t> CandidateLists<'t> {
    pub(super) fn add(&mut self, route_indexes: &'t [u32]) {
        if route_indexes.is_empty() {
            return;
        }
        match self.few.get_mut(self.count) {
            Some(free) => {
                *free = route_indexes;
                self.count += 1;
            }
            None => self.more.push(route_indexes),
        }
    }

    /// Returns the next position, without duplicates.
    pub(super) fn next(&mut self) -> Option<u32> {
        let few = &mut self.few[..self.count];
        let more = &mut self.more;
        let least = few
            .iter()
            .chain(more.iter())
            .filter_map(|list| list.first().copied())
            .min()?;

        for list in few.iter_mut().chain(more.iter_mut()) {
            if list.first() == Some(&least) {
                *list = &list[1..];
            }
        }
        Some(least)
    }
}
