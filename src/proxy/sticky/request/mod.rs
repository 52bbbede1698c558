//! Reads the session of a request, and sets the cookie of its response.
//!
//! A response that sets the cookie also gets `Cache-Control: private`, so that no shared cache gives the cookie of one
//! client to others.

use std::io::Write;
use std::net::IpAddr;

use evenkeel_core::balance::hash;
use evenkeel_core::model::{HashKey, NodeKey, Pool, RegionChoice, SameSite, Sticky, StickyCookie, Strategy};
use evenkeel_core::route::{path, query};
use evenkeel_core::view::{Affinity, NodeView, PoolView, View};

use super::cookie::{VerifiedCookie, sign_cookie, verify_cookie};
use super::keys::CookieKeys;
use crate::http::message::RequestHead;

/// Maximum number of cookies with the same name that are verified, because each costs a signature. A browser sends one,
/// or one for each path.
const COOKIES_MAX: usize = 8;

/// The valid session cookie of a request.
#[derive(Clone, Debug)]
pub(crate) struct SessionCookie {
    home: NodeKey,
    ends_s: u64,
}

/// Returns the hash by which the load balancing strategy of the pool picks a node. `None`: the request does not have
/// the hashed value, or the strategy uses no hash.
pub(crate) fn strategy_hash(head: &RequestHead, pool: &Pool) -> Option<u64> {
    if pool.strategy == Strategy::ConsistentHash {
        hash_request_value(head, &pool.hash)
    } else {
        None
    }
}

/// Returns the session affinity of a request, and its valid cookie. A cookie for a node that the route does not allow
/// is ignored: the session starts again at a node that is allowed.
pub(crate) fn session_affinity(
    head: &RequestHead,
    client: IpAddr,
    pool: &PoolView,
    choice: Option<&RegionChoice>,
    view: &View,
    keys: &CookieKeys,
    now_s: u64,
) -> (Affinity, Option<SessionCookie>) {
    let by_fallback = || {
        pool.settings()
            .sticky_fallback()
            .iter()
            .find_map(|key| hash_request_value(head, key))
    };

    match pool.settings().sticky_by() {
        None => (Affinity::Free, None),
        Some(Sticky::Key(key)) => {
            let key_hash = hash_request_value(head, key)
                .or_else(by_fallback)
                .unwrap_or_else(|| hash::hash_address(client));
            (Affinity::Key(key_hash), None)
        }
        Some(Sticky::Cookie(cookie)) => {
            let session = cookie_fields(head)
                .flat_map(|field| query::cookie_values(field, cookie.name.as_bytes()))
                .take(COOKIES_MAX)
                .filter_map(|value| verify_cookie(keys, &pool.settings().name, value, now_s))
                .find_map(|verified| find_session(&verified, pool, choice, view, now_s));
            match session {
                Some(cookie) => (Affinity::Node(cookie.home), Some(cookie)),
                None => (by_fallback().map_or(Affinity::Free, Affinity::Key), None),
            }
        }
    }
}

/// Returns the session that a cookie names; `None`: its node is gone, or in a region that the route does not allow.
fn find_session(
    cookie: &VerifiedCookie,
    pool: &PoolView,
    choice: Option<&RegionChoice>,
    view: &View,
    now_s: u64,
) -> Option<SessionCookie> {
    let node = view.node_of_cookie(&pool.settings().name, &cookie.node)?;
    let region = node.settings().region.as_ref().unwrap_or(view.regions().own());
    if choice.is_some_and(|choice| choice.strict && !choice.prefer.contains(region)) {
        return None;
    }

    // The id differs if, for example, the node was a single machine when the cookie was set and has several now. Such a
    // cookie counts as expiring now, so that the response replaces it.
    let ends_s = if node.cookie_id() == cookie.node {
        cookie.ends_s
    } else {
        now_s
    };
    Some(SessionCookie { home: node.key, ends_s })
}

/// Returns the response header fields that set the session cookie; `None`: the client has the right one already, or
/// there is no session.
///
/// `node` has served the request. If it only stood in for the session's own node this once, the session does not move.
/// An unhealthy node that was used as a last resort gets no sessions.
pub(crate) fn new_session_cookie(
    pool: &PoolView,
    node: &NodeView,
    current: Option<&SessionCookie>,
    view: &View,
    keys: &CookieKeys,
    now_s: u64,
    is_secure: bool,
) -> Option<Vec<u8>> {
    let Some(Sticky::Cookie(cookie)) = pool.settings().sticky_by() else {
        return None;
    };
    if !node.keeps_sessions() {
        return None;
    }

    if let Some(current) = current {
        let keeps_current_cookie = if current.home == node.key {
            // New cookies last longer than `ttl`, and are renewed when only `ttl` is left.
            let remaining_s = current.ends_s.saturating_sub(now_s);
            remaining_s > cookie.ttl.as_secs()
        } else {
            view.keeps_session_at(&pool.settings().name, current.home)
        };
        if keeps_current_cookie {
            return None;
        }
    }

    let ends_s = now_s.saturating_add(cookie.max_age().as_secs());
    let value = sign_cookie(keys, &pool.settings().name, &node.cookie_id(), ends_s);
    Some(format_set_cookie(cookie, &value, is_secure))
}

fn format_set_cookie(cookie: &StickyCookie, value: &str, is_secure: bool) -> Vec<u8> {
    let StickyCookie {
        name,
        path,
        domain,
        same_site,
        ..
    } = cookie;
    let mut out = Vec::with_capacity(256);
    let mut write = |text: std::fmt::Arguments<'_>| {
        let written = out.write_fmt(text);
        debug_assert!(written.is_ok(), "a Vec takes everything");
    };

    write(format_args!(
        "{name}={value}; Path={path}; Max-Age={}; HttpOnly",
        cookie.max_age().as_secs()
    ));
    write(format_args!("; SameSite={}", same_site.as_attribute()));
    if let Some(domain) = domain {
        write(format_args!("; Domain={domain}"));
    }
    if is_secure || *same_site == SameSite::None {
        write(format_args!("; Secure"));
    }
    out
}

fn cookie_fields(head: &RequestHead) -> impl Iterator<Item = &[u8]> {
    head.fields
        .iter()
        .filter(|field| field.name.eq_ignore_ascii_case(b"cookie"))
        .map(|field| field.value)
}

fn hash_request_value(head: &RequestHead, key: &HashKey) -> Option<u64> {
    // An empty value identifies no client: all clients that send one would get the same node.
    let is_set = |value: &&[u8]| !value.is_empty();
    let cookie = |name: &str| {
        cookie_fields(head)
            .find_map(|field| query::find_cookie(field, name.as_bytes()))
            .filter(is_set)
    };
    let parameter = |name: &str| {
        let question = memchr::memchr(b'?', &head.target)?;
        query::parameter_values(&head.target[question + 1..], name.as_bytes())
            .next()
            .filter(is_set)
    };

    let value = match key {
        HashKey::ClientIp | HashKey::MqttClientId => None,
        HashKey::Uri => Some(&head.target[..]),
        HashKey::Header(name) => head.fields.first_value(name.as_bytes()),
        HashKey::Cookie(name) => cookie(name),
        HashKey::Query(name) => parameter(name),
        HashKey::Session(name) => cookie(name)
            .or_else(|| parameter(name))
            .or_else(|| path::find_path_parameter(path::without_query(&head.target), name.as_bytes())),
    };
    value.filter(is_set).map(hash::hash_bytes)
}

#[cfg(test)]
mod tests;
