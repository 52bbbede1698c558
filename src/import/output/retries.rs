//! The failures after which a pool repeats a request.

use std::collections::BTreeSet;

use super::{TomlTable, Value};
use crate::findings::Note;
use crate::source::Directive;

/// Sets `retry_on` to these causes: statuses, `timeout` and `broken`. Returns the note about what stays different.
pub(crate) fn set_retry_causes(keys: &mut TomlTable, directive: &Directive, causes: &BTreeSet<&str>) -> Note {
    let values: Vec<Value> = causes
        .iter()
        .map(|&cause| {
            cause
                .parse::<u16>()
                .map_or_else(|_not_a_status| cause.into(), Value::from)
        })
        .collect();
    keys.set("retry_on", values);

    let message = "A request is repeated only if that is safe, so never a POST that a node has received. After a 500 or \
        a timeout, it is repeated once.";
    Note::different(directive, message)
}
