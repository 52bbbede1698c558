//! The safety rules that the model checker disables one by one, to verify that it notices. In production, all of them
//! always apply.

/// A safety rule. Without it, an invariant can be violated.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum SafetyRule {
    /// A vote is on disk before it is sent.
    VoteIsDurable,
    /// A peer that lost its ballot grants no votes.
    LostBallotIsSilent,
    /// Recovery needs the status of all other electors.
    RecoveryHearsAll,
    /// An accepted value is not committed yet.
    AcceptedMayBeLost,
    /// A peer grants no votes right after its start.
    SilenceAfterStart,
    /// No cluster is founded while a committed value is known.
    NoSecondFounding,
}

/// The set of enabled rules.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(super) struct SafetyRules {
    #[cfg(test)]
    broken: Option<SafetyRule>,
}

impl SafetyRules {
    /// Returns whether a rule is enabled.
    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "tests read a field")]
    pub(super) const fn is_enabled(self, _rule: SafetyRule) -> bool {
        true
    }

    /// Returns whether a rule is enabled.
    #[cfg(test)]
    pub(super) fn is_enabled(self, rule: SafetyRule) -> bool {
        self.broken != Some(rule)
    }

    /// Returns all rules except one.
    #[cfg(test)]
    pub(super) fn without(rule: SafetyRule) -> Self {
        Self { broken: Some(rule) }
    }
}
