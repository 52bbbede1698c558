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

        let always_if = |holds: bool| if holds { Self::Always } else { Self::Never };
        let most_frequent = |groups: &[Conditions]| groups.iter().map(|group| Self::of_connections(group, facts)).max();
        let in_region = match facts.region() {
            _ if regions.is_empty() => Self::Always,
            Some(region) => always_if(regions.contains(region)),
            // The client's region is unknown, so it may be one of `regions`.
            None => Self::Sometimes,
        };
        let varies_by_connection = !times.is_empty() || share.is_some() || !server_names.is_empty();

        // All conditions have to hold, so the rarest one decides: `Never < Sometimes < Always`.
        let parts = [
            always_if(listeners.is_empty() || listeners.contains(facts.listener())),
            always_if(scheme.is_none_or(|scheme| scheme == facts.scheme())),
            always_if(clients.is_empty() || has_client(clients, facts)),
            always_if(!when.needs_destination()),
            in_region,
            if varies_by_connection {
                Self::Sometimes
            } else {
                Self::Always
            },
            most_frequent(any).unwrap_or(Self::Always),
            most_frequent(not).map_or(Self::Always, Self::negate),
        ];
        parts.into_iter().min().unwrap_or(Self::Always)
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
