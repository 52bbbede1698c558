//! Warnings about the settings of one pool.

use std::collections::HashMap;

use super::Pool;
use crate::model::check_kind::CheckKind;
use crate::model::node::Node;
use crate::model::strategy::Strategy;
use crate::settings::SectionReader;

const MYSQL_PORT: u16 = 3306;

impl Pool {
    /// Warns of keys that have no effect, and of addresses that are probably a mistake.
    pub(super) fn check(&self, s: &mut SectionReader<'_>) {
        let has_scores = self.strategies.values().chain([&self.strategy]).any(|of| *of == Strategy::HealthScore);
        s.warn_if_unused("hash", self.strategy != Strategy::ConsistentHash, "only consistent_hash uses it");
        s.warn_if_unused("exact", !has_scores, "only health_score uses it");
        s.warn_if_unused("queue_timeout", self.queue == 0, "no request waits with queue = 0");
        let reason = "only a check of type \"postgres\" measures how far a replica lags behind";
        s.warn_if_unused("cut_lagging_after", self.checks.postgres().is_none(), reason);
        if self.proxy_protocol.is_some() && self.speed_test.is_some() {
            s.warn("speed_test", "speed tests send no PROXY header, so those that connect to a node will fail");
        }

        let mut warn = |node: &Node, key: &str, message: String| {
            s.reader.warn(&format!("pool \"{}\" node \"{}\" {key}", self.name, node.id), message);
        };
        let first = &self.checks.first().kind;
        let mut addresses = HashMap::new();
        for node in &self.nodes {
            if let Some(other) = addresses.insert((&node.address, &node.region), &node.id) {
                let consequence = "so this server gets the traffic of both; correct the address, or remove a node";
                warn(node, "address", format!("node \"{other}\" has the same address, {consequence}"));
            }
            if node.check_port.is_some() && !first.uses_port() {
                let reason = format!("the first health check of the pool has type \"{}\"", first.name());
                warn(node, "check_port", format!("it has no effect, because {reason}"));
            }
        }
        let only_connects = self.checks.iter().any(|of| of.port.is_none() && matches!(of.kind, CheckKind::Tcp(_)))
            && !self.checks.iter().any(|of| matches!(of.kind, CheckKind::Mysql(_)));
        if let Some(node) = self.nodes.iter().find(|node| only_connects && node.address.port == MYSQL_PORT) {
            let message = "the health check connects without a login, and after 100 such connections MySQL and MariaDB \
                refuse all clients of this peer; add health = { type = \"mysql\" } to the pool";
            warn(node, "address", message.to_owned());
        }
    }
}
