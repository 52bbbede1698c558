//! Determines whether a route may have matched earlier connections of the same client. Each connection takes part in a
//! share at random, shares change, time windows end, and each may have another server name.

use super::facts::{RequestFacts, has_client};
use crate::model::Conditions;

/// The frequency with which certain conditions match the connections of a client. The order is used to combine them.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum MatchFrequency {
    Never,
    Sometimes,
    Always,
}

impl MatchFrequency {
    /// Returns whether the conditions match the non-HTTP connections of the client in `facts` always, sometimes or
    /// never.
    pub(super) fn of_connections<F: RequestFacts + ?Sized>(when: &Conditions, facts: &F) -> Self {
        let Conditions {
            listeners,
            scheme,
            server_names,
            clients,
            regions,
            times,
            share,
            any,
            not,
            ..
        } = when;

        let of_region = match facts.region() {
            _ if regions.is_empty() => Self::Always,
            Some(region) if regions.contains(region) => Self::Always,
            Some(_) => Self::Never,
            // The client's region is unknown, so it may be one of `regions`.
            None => Self::Sometimes,
        };

        // These conditions have the same result for every connection of the client.
        let fixed_conditions = [
            listeners.is_empty() || listeners.contains(facts.listener()),
            scheme.is_none_or(|scheme| scheme == facts.scheme()),
            clients.is_empty() || has_client(clients, facts),
            !when.needs_destination(),
        ];
        let of_fixed = if fixed_conditions.contains(&false) {
            Self::Never
        } else {
            Self::Always
        };

        let varies_by_connection = !times.is_empty() || share.is_some() || !server_names.is_empty();
        let of_varying = if varies_by_connection {
            Self::Sometimes
        } else {
            Self::Always
        };
        let of_any = Self::of_alternatives(any, facts).unwrap_or(Self::Always);
        let of_not = Self::of_alternatives(not, facts).unwrap_or(Self::Never).negate();

        // All conditions have to hold, so the rarest one decides: `Never < Sometimes < Always`.
        of_region.min(of_fixed).min(of_varying).min(of_any).min(of_not)
    }

    /// Returns how often at least one of the groups matches; `None` if there are no groups.
    fn of_alternatives<F: RequestFacts + ?Sized>(groups: &[Conditions], facts: &F) -> Option<Self> {
        groups.iter().map(|group| Self::of_connections(group, facts)).max()
    }

    /// Returns the frequency of the opposite.
    fn negate(self) -> Self {
        match self {
            Self::Never => Self::Always,
            Self::Sometimes => Self::Sometimes,
            Self::Always => Self::Never,
        }
    }
}
