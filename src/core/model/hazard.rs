//! Findings in a valid catalog that need a decision of the operator.

use super::ProblemCode;

/// Something in a catalog that can leak or lose data. A write that adds it is refused. One that is stored already keeps
/// working, and is a problem in `health`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Hazard {
    /// The kind of the problem in `health`.
    pub code: ProblemCode,
    /// The place to change, such as `route "staging"`.
    pub key: String,
    /// The identity of this hazard within its kind. It stays the same when unrelated settings change, because a
    /// hazard counts as new if the stored catalog has none with this code and identity.
    pub identity: String,
    /// The description of the hazard, in lower case and without a full stop.
    pub wrong: String,
    /// The remedy, in the same form.
    pub hint: String,
}
