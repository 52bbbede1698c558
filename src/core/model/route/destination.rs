//! The keys of `then` that decide where a request goes, such as `pool` and `redirect`.

use super::local_response::{FixedResponse, Redirect, StaticFiles};
use crate::model::bounds::{REGIONS_MAX, ROUTE_VALUES_MAX};
use crate::model::{Cidr, NodeId, PoolName, RegionName, StatusRange};
use crate::settings::{
    Bool, Declaration, Field, OneOrMore, SectionReader, SettingType, ValueContent, integer, optional_table, section,
};

/// The final action of a route, which decides where the request goes.
#[derive(Clone, Debug, PartialEq)]
pub enum FinalAction {
    /// Sends the request to a node.
    Forward(Forward),
    /// Redirects the client.
    Redirect(Redirect),
    /// Responds with a fixed response.
    Answer(FixedResponse),
    /// Responds with a file of the peer.
    Files(StaticFiles),
    /// Rejects the request with a status of 400 to 599. Connections that are not HTTP are reset.
    Refuse(u16),
    /// Connects the client of a proxy listener to its destination without an exit: to public addresses, and to these.
    Direct(Vec<Cidr>),
}

/// The destination of requests that are sent to a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Forward {
    /// Pool or node that gets the requests.
    pub to: ForwardTarget,
    /// Regions whose nodes get the requests; `None`: the region strategy of the pool selects them.
    pub regions: Option<RegionChoice>,
    /// Another pool to try if the request fails.
    pub fallback: Option<Fallback>,
    /// True if the node gets the TLS connection of the client as it is.
    pub passthrough: bool,
}

/// The regions whose nodes get the requests of a route.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RegionChoice {
    /// The regions, the preferred ones first.
    pub prefer: Vec<RegionName>,
    /// Allows no other regions. Otherwise, any region is used while none of these can take the request.
    pub strict: bool,
}

/// The pool or node that gets the requests of a route.
#[derive(Clone, Debug, PartialEq)]
pub enum ForwardTarget {
    /// A node of the pool, selected by its strategy.
    Pool(PoolName),
    /// A certain node.
    Node {
        /// Id of the node that gets the requests.
        node: NodeId,
        /// Allows no other node. Otherwise, another node of its pool is used while this one is not usable.
        strict: bool,
    },
}

section! {
    /// The keys from which a [`FinalAction`] is made.
    struct DestinationKeys {
        /// Pool that gets the requests.
        pool: Option<PoolName> = PoolName::SETTING.optional("none").refers_to(&["pool"]),
        /// Node that gets the requests. While it is not usable, another node of its pool gets them.
        node: Option<NodeId> = NodeId::SETTING.optional("none").refers_to(&["pool.node"]),
        /// Regions whose nodes get the requests, the preferred ones first.
        region: Option<Vec<RegionName>> = OneOrMore(RegionName::SETTING, REGIONS_MAX)
            .optional("by the pool's `region_strategy`")
            .only_with_keys("`pool`", &["pool"]),
        /// Sends the requests only to the given node or regions. If none of those given can take a request, the
        /// response is 503. Nodes that are down are still tried, unless `panic` of the pool is `closed`.
        strict: bool = Bool.default(false).only_with_keys("`node` or `region`", &["node", "region"]),
        /// Another pool for requests that fail, if they can be sent again. Beside `files`, the pool gets the requests
        /// for which there is no file, which needs version 0.3 at all peers.
        fallback: Option<Fallback> =
            Field::new(Fallback::read_key).only_with_keys("`pool`, `node` or `files`", &["pool", "node", "files"]),
        /// Forwards TLS connections without decrypting them, so that the node does the handshake. Needs `server_name`
        /// in `when`, and no condition or action for HTTP requests. A request for such a name on another connection
        /// gets 421.
        passthrough: bool = Bool.default(false).only_with_keys("`pool` or `node`", &["pool", "node"]),
        /// Redirects the client to another URL.
        redirect: Option<Redirect> = optional_table(Redirect::read),
        /// Responds with a fixed text.
        answer: Option<FixedResponse> = optional_table(FixedResponse::read),
        /// Rejects requests with this status.
        refuse: Option<u16> = integer(400, 599).optional("none"),
        /// Responds with files from a folder.
        files: Option<StaticFiles> = optional_table(StaticFiles::read),
        /// Connects the client of a proxy listener to its destination from this peer, without an exit. Only public
        /// addresses can be reached, and no peer. Other listeners reject the request.
        direct: bool = Bool.default(false),
        /// Further addresses that `direct` may reach.
        allow: Option<Vec<Cidr>> =
            OneOrMore(Cidr::SETTING, ROUTE_VALUES_MAX).optional("none").only_with("direct = true", direct),
    }
}

impl FinalAction {
    /// The keys of which a route can have only one.
    pub const KEYS: [&str; 7] = ["pool", "node", "redirect", "answer", "refuse", "files", "direct"];

    /// Reads the final action of a route. Returns `Some(None)` if the route has no final action, and `None` if its keys
    /// are invalid, which is reported to `s`.
    pub(super) fn read(s: &mut SectionReader<'_>) -> Option<Option<Self>> {
        let keys = DestinationKeys::read(s);
        let set_keys: Vec<_> = Self::KEYS.into_iter().filter(|key| s.is_set(key)).collect();
        if let [first, second, ..] = set_keys[..] {
            let hint = "a route can have only one of pool, node, redirect, answer, refuse, files and direct";
            return s.reject(second, format!("it cannot be combined with {first}"), hint);
        }

        let action = Self::from_keys(keys?);
        if let Some(Self::Files(files)) = &action
            && files.otherwise.is_some()
            && files.substitute().is_some()
        {
            let why = "a request for a missing file can get another file or go to a pool, but not both";
            return s.reject(
                "files",
                why,
                "remove `fallback` and `not_found` from it, or remove the pool",
            );
        }
        Some(action)
    }

    /// Returns the action that the keys select; `None` if they select no action.
    fn from_keys(keys: DestinationKeys) -> Option<Self> {
        let DestinationKeys {
            pool,
            node,
            region,
            strict,
            fallback,
            passthrough,
            redirect,
            answer,
            refuse,
            files,
            direct,
            allow,
        } = keys;

        let pool_target = pool.map(ForwardTarget::Pool);
        let node_target = node.map(|node| ForwardTarget::Node { node, strict });
        let action = if let Some(to) = pool_target.or(node_target) {
            let regions = region.map(|prefer| RegionChoice { prefer, strict });
            Self::Forward(Forward {
                to,
                regions,
                fallback,
                passthrough,
            })
        } else if let Some(redirect) = redirect {
            Self::Redirect(redirect)
        } else if let Some(answer) = answer {
            Self::Answer(answer)
        } else if let Some(files) = files {
            Self::Files(StaticFiles {
                otherwise: fallback,
                ..files
            })
        } else if let Some(status) = refuse {
            Self::Refuse(status)
        } else if direct {
            Self::Direct(allow.unwrap_or_default())
        } else {
            return None;
        };
        Some(action)
    }
}

section! {
    /// A pool to which a request is sent again if the first pool fails.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct Fallback(is_for_files: bool) {
        /// Pool that gets the requests.
        pool: PoolName = PoolName::SETTING.required("spare").refers_to(&["pool"]),
        /// Statuses that count as a failure, in the response of a node or, if no node responded, in the response of the
        /// peer. Beside `files`, the default is `[404, 405]`: a missing file, or a method such as POST.
        statuses: Vec<StatusRange> = OneOrMore(StatusRange::SETTING, ROUTE_VALUES_MAX)
            .default(if is_for_files { ValueContent::from([404, 405]) } else { ValueContent::from([502, 503, 504]) })
            .named("on"),
    }
}

impl Fallback {
    fn read_key(s: &mut SectionReader<'_>, key: Declaration) -> Option<Option<Self>> {
        let is_for_files = s.is_set("files");
        optional_table(|s| Self::read(s, is_for_files)).read(s, key)
    }

    /// Returns whether a response with this status counts as a failure.
    pub fn is_for(&self, status: u16) -> bool {
        self.statuses.iter().any(|range| range.contains(status))
    }
}
