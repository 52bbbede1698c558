//! The trace of a request in progress: whether it is recorded, the attempts so far, and the trace context for nodes.

use std::num::{NonZeroU64, NonZeroU128};
use std::time::Instant;

use evenkeel_core::model::{NodeAddress, NodeId, PeerId, PoolName};
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::view::PickedNode;

use super::context::{PARENT, TraceContext};
use super::{SamplingAuthority, TraceSettings};
use crate::access_log::SamplingRate;
use crate::http::fields::Fields;

/// The header field with vendor-specific data of the trace. It is meaningless without the parent span.
const STATE: &[u8] = b"tracestate";

/// The trace of one request.
#[derive(Debug)]
pub(crate) struct RequestTrace {
    pub(super) id: NonZeroU128,
    /// The span of the request's sender, if it sent one.
    pub(super) parent: Option<NonZeroU64>,
    pub(super) span: NonZeroU64,
    /// The parent span for every recipient other than the nodes that get the request. If neither the sender nor this
    /// peer records the trace, it is the span of the sender.
    shared: NonZeroU64,
    pub(super) is_recorded: bool,
    /// The attempts at nodes, in order. Empty if the trace is not recorded.
    pub(super) tries: Vec<TracedAttempt>,
}

/// An attempt to get a response from a node, as its trace records it.
#[derive(Debug)]
pub(super) struct TracedAttempt {
    pub(super) span: NonZeroU64,
    pub(super) began: Instant,
    /// End of the attempt; `None`: it lasts until the end of the request.
    pub(super) ended: Option<Instant>,
    pub(super) pool: PoolName,
    pub(super) node: NodeId,
    pub(super) address: NodeAddress,
    /// The peer through which the attempt leads.
    pub(super) through: Option<PeerId>,
    /// The path and query that were requested from the node.
    pub(super) target: Vec<u8>,
    /// The status of the node's response.
    pub(super) status: Option<u16>,
    /// The reason why the node did not respond.
    pub(super) failure: Option<&'static str>,
}

impl RequestTrace {
    /// Starts the trace of a request with these fields. `is_sender_trusted`: a trusted proxy has sent it.
    pub(crate) fn begin(settings: &TraceSettings, fields: &mut Fields, is_sender_trusted: bool, rng: &mut Rng) -> Self {
        let parent = read_parent(fields);
        if parent.is_none() {
            fields.drop_field(STATE);
        }

        let sender_decides = is_sender_trusted || settings.follow == SamplingAuthority::Everybody;
        let is_recorded = match parent {
            Some(parent) if sender_decides => parent.is_recorded,
            _ => settings.sample == SamplingRate::ALL || rng.fraction() < settings.sample.get(),
        };

        let id = parent.map_or_else(|| random_trace_id(rng), |parent| parent.trace);
        let span = random_span_id(rng);
        // The span of the sender is passed on only if neither side records the trace. A changed flag requires another
        // span id (section 3.4), even if the span is not sent to a collector.
        let parent_for_others = match parent {
            Some(parent) if !is_recorded && !parent.is_recorded => parent.span,
            _ => span,
        };

        let trace = Self {
            id,
            parent: parent.map(|parent| parent.span),
            span,
            shared: parent_for_others,
            is_recorded,
            tries: Vec::new(),
        };
        trace.set_request_traceparent(fields);
        trace
    }

    /// Sets the trace context for recipients that belong to the request itself, and not to an attempt at a node.
    pub(crate) fn set_request_traceparent(&self, fields: &mut Fields) {
        self.context_for_span(self.shared).set_traceparent(fields);
    }

    /// Records that the request is sent to this node. Returns the trace context for the node; `None`: it gets that of
    /// the request.
    pub(crate) fn begin_attempt(&mut self, picked: &PickedNode, target: &[u8], rng: &mut Rng) -> Option<TraceContext> {
        if !self.is_recorded {
            return None;
        }

        let node = picked.node().settings();
        self.end_attempt();
        let span = random_span_id(rng);
        self.tries.push(TracedAttempt {
            span,
            began: sys::now(),
            ended: None,
            pool: picked.pool().settings().name.clone(),
            node: node.id.clone(),
            address: node.address.clone(),
            through: None,
            target: target.to_vec(),
            status: None,
            failure: None,
        });
        Some(self.context_for_span(span))
    }

    fn context_for_span(&self, span: NonZeroU64) -> TraceContext {
        TraceContext {
            trace: self.id,
            span,
            is_recorded: self.is_recorded,
        }
    }

    /// Records the peer through which the last attempt leads.
    pub(crate) fn record_carrier(&mut self, peer: &PeerId) {
        if let Some(last) = self.tries.last_mut() {
            last.through = Some(peer.clone());
        }
    }

    /// Records the status of the response to the last attempt.
    pub(crate) fn record_response(&mut self, status: u16) {
        if let Some(last) = self.tries.last_mut() {
            last.status = Some(status);
        }
    }

    /// Records that the request switches back to an earlier node, which responds after all. The response to the last
    /// attempt is discarded.
    pub(crate) fn record_switch_back_to_node(&mut self, node: &NodeId) {
        self.end_attempt();
        if let Some(index) = self.tries.iter().rposition(|tried| tried.node == *node) {
            let mut resumed = self.tries.remove(index);
            resumed.ended = None;
            resumed.failure = None;
            self.tries.push(resumed);
        }
    }

    /// Records that the last attempt got no response.
    pub(crate) fn record_failed_attempt(&mut self, failure: &'static str) {
        if let Some(last) = self.tries.last_mut() {
            last.failure = Some(failure);
        }
        self.end_attempt();
    }

    pub(crate) fn is_recorded(&self) -> bool {
        self.is_recorded
    }

    /// Returns the id of the trace, as collectors show it.
    pub(crate) fn id(&self) -> String {
        format!("{:032x}", self.id)
    }

    /// Ends the last attempt at a node.
    pub(crate) fn end_attempt(&mut self) {
        if let Some(last) = self.tries.last_mut() {
            last.ended.get_or_insert_with(sys::now);
        }
    }
}

/// Returns the trace context that the sender of a request has given it.
fn read_parent(fields: &Fields) -> Option<TraceContext> {
    let mut parents = fields
        .iter()
        .filter(|field| !field.dropped && field.name.eq_ignore_ascii_case(PARENT));
    match (parents.next(), parents.next()) {
        (Some(field), None) => TraceContext::parse(field.value),
        // The parent is ambiguous if the field occurs twice.
        _ => None,
    }
}

fn random_span_id(rng: &mut Rng) -> NonZeroU64 {
    NonZeroU64::new(rng.bits()).unwrap_or(NonZeroU64::MIN)
}

fn random_trace_id(rng: &mut Rng) -> NonZeroU128 {
    let bits = u128::from(rng.bits()) << 64 | u128::from(rng.bits());
    NonZeroU128::new(bits).unwrap_or(NonZeroU128::MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACEPARENT_PREFIX: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-0";

    /// Begins the trace of a request with these headers. Returns the trace and the fields to forward.
    fn begin_trace(
        follow: SamplingAuthority,
        sample: f64,
        is_trusted: bool,
        headers: &[(&str, &str)],
    ) -> (RequestTrace, Fields) {
        let mut fields = Fields::default();
        headers
            .iter()
            .for_each(|(name, value)| fields.push(name.as_bytes(), value.as_bytes()));
        let to = "127.0.0.1:4317".parse().unwrap();
        let settings = TraceSettings {
            to,
            sample: SamplingRate::new(sample).unwrap(),
            follow,
        };
        let trace = RequestTrace::begin(&settings, &mut fields, is_trusted, &mut Rng::from_seed(7));
        (trace, fields)
    }

    #[test]
    fn only_the_sampling_authority_decides_whether_a_trace_is_recorded() {
        const RARELY: f64 = 1e-9;
        for (follow, is_trusted, sample, flag, is_recorded) in [
            (SamplingAuthority::Proxies, false, 1.0, "0", true),
            (SamplingAuthority::Proxies, false, RARELY, "1", false),
            (SamplingAuthority::Proxies, true, 1.0, "0", false),
            (SamplingAuthority::Proxies, true, RARELY, "1", true),
            (SamplingAuthority::Everybody, false, RARELY, "1", true),
            (SamplingAuthority::Everybody, false, 1.0, "0", false),
        ] {
            let traceparent = format!("{TRACEPARENT_PREFIX}{flag}");
            let (trace, fields) = begin_trace(follow, sample, is_trusted, &[("TraceParent", &traceparent)]);
            assert_eq!(
                trace.is_recorded, is_recorded,
                "{follow:?} {is_trusted} {sample} {flag}"
            );
            assert_eq!(trace.id(), "4bf92f3577b34da6a3ce929d0e0e4736");
            assert_eq!(trace.parent.map(NonZeroU64::get), Some(0x00f0_67aa_0ba9_02b7));
            let forwarded = TraceContext::parse(fields.first_value(b"traceparent").unwrap()).unwrap();
            assert_eq!((forwarded.trace, forwarded.is_recorded), (trace.id, is_recorded));
            let keeps_span = flag == "0" && !is_recorded;
            assert_eq!(
                Some(forwarded.span) == trace.parent,
                keeps_span,
                "the parent span is kept only if neither side records the trace"
            );
        }
    }

    #[test]
    fn a_missing_or_invalid_traceparent_starts_a_new_trace() {
        let traceparent = format!("{TRACEPARENT_PREFIX}1");
        let state = ("tracestate", "a=1");
        for fields in [
            vec![state],
            vec![("traceparent", "x"), state],
            vec![("traceparent", &*traceparent), ("traceparent", &traceparent), state],
        ] {
            let (trace, fields) = begin_trace(SamplingAuthority::Everybody, 1.0, true, &fields);
            assert!(trace.parent.is_none() && trace.is_recorded && trace.id() != "4bf92f3577b34da6a3ce929d0e0e4736");
            assert_eq!(fields.first_value(b"tracestate"), None);
        }
        let (_, fields) = begin_trace(
            SamplingAuthority::Everybody,
            1.0,
            true,
            &[("traceparent", &traceparent), state],
        );
        assert_eq!(fields.first_value(b"tracestate"), Some(&b"a=1"[..]));
    }
}
