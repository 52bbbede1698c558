//! The peers at which a site is not served, with the causes.

use evenkeel_control::problems::{Problem, ProblemCode};
use evenkeel_core::model::PeerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::SiteResponse;
use crate::api::operation::{Open, join_values};

/// A cause for which a peer does not serve a site, or a part of it.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct SiteOutage {
    /// `null` if no peer has a listener for the site.
    peer: Option<PeerId>,
    code: Open<ProblemCode>,
}

/// Adds the problems of single peers to the sites, which are sorted by name.
pub(super) fn add_outages(sites: &mut [SiteResponse], problems: &[Problem]) {
    for problem in problems {
        for name in &problem.unserved {
            if let Ok(position) = sites.binary_search_by(|site| site.name.cmp(name)) {
                sites[position].outages.push(SiteOutage {
                    peer: problem.peers.first().cloned(),
                    code: problem.code.into(),
                });
            }
        }
    }

    let shortened = problems.iter().filter(|problem| problem.more_unserved > 0);
    for peer in shortened.flat_map(|problem| &problem.peers) {
        for site in sites.iter_mut() {
            let is_named = site.outages.iter().any(|outage| outage.peer.as_ref() == Some(peer));
            if !is_named && !site.unknown_at.contains(peer) {
                site.unknown_at.push(peer.clone());
            }
        }
    }
}

impl SiteResponse {
    /// Returns each cause with its peers, such as `folder_missing at lb-2, lb-3`; `None` if all peers serve the site.
    pub(super) fn describe_outages(&self, format_code: fn(&str) -> String) -> Option<String> {
        let mut parts = Vec::new();
        for outage in &self.outages {
            let code = outage.code.to_string();
            let with_code = self.outages.iter().filter(|other| other.code.to_string() == code);
            let mut peers: Vec<String> = with_code.flat_map(|other| &other.peer).map(PeerId::to_string).collect();
            peers.sort();
            peers.dedup();

            let cause = format_code(&code);
            let part = if peers.is_empty() {
                cause
            } else {
                format!("{cause} at {}", peers.join(", "))
            };
            if !parts.contains(&part) {
                parts.push(part);
            }
        }

        if !self.unknown_at.is_empty() {
            parts.push(format!("unknown at {}", join_values(&self.unknown_at)));
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }
}
