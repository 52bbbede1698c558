//! `/metrics`: the counters of the peer, which are read at each scrape. Each file of this folder has the metrics of one
//! subject, and `writer.rs` writes them.

pub(crate) mod cluster;
pub(crate) mod consensus;
pub(crate) mod writer;

use axum::extract::State;
use axum::http::{Uri, header};
use axum::response::{IntoResponse, Response};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::registry::Registry;

use self::writer::{EncodeResult, MetricsWriter};
use super::operation::error::ApiError;
use super::operation::list::QueryParams;
use super::operation::state::ApiState;

/// Media type of OpenMetrics 1.0, which Prometheus reads.
const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// `GET /metrics`: returns all metrics, for Prometheus.
pub(crate) async fn scrape(State(state): State<ApiState>, uri: Uri) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let mut registry = Registry::default();
    registry.register_collector(Box::new(MetricsCollector(state)));
    let mut page = String::new();
    // Writing to a String cannot fail.
    let _ = text::encode(&mut page, &registry);
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], page).into_response())
}

#[derive(Debug)]
struct MetricsCollector(ApiState);

impl Collector for MetricsCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> EncodeResult {
        let Self(state) = self;
        let mut page = MetricsWriter::new(encoder);
        super::health::metrics::write_metrics(state, &mut page)?;
        consensus::write_metrics(&state.handles, &mut page)?;
        cluster::write_metrics(&state.handles, &mut page)?;
        super::peers::metrics::write_metrics(&state.handles, &mut page)?;
        super::pools::metrics::write_metrics(&state.handles, &mut page)?;
        super::listeners::write_metrics(&state.handles, &mut page)
    }
}
