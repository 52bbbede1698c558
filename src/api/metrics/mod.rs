//! `/metrics`: the counters of the peer, which are read at each scrape. The folders of the subjects have their metrics,
//! and `writer.rs` writes them.

pub(crate) mod writer;

use axum::http::header;
use axum::response::{IntoResponse, Response};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::registry::Registry;
use schemars::JsonSchema;
use serde::Deserialize;

use self::writer::{EncodeResult, MetricsWriter};
use super::operation::{ApiError, ApiRoute, ApiState, Call, Endpoint, Operation, endpoints_of};
use super::{
    addresses, alerts, cache, catalog, certificates, dns, election, failover, health, history, listeners, peers, pools,
    problems, speed_tests,
};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![GetMetrics]
}

/// Media type of OpenMetrics 1.0, which Prometheus reads.
const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Deserialize, JsonSchema)]
struct GetMetrics {
    /// Leaves out the metrics of single pools, nodes, routes and certificates, which grow with the number of sites.
    short: Option<bool>,
}

impl Operation for GetMetrics {
    const ROUTE: ApiRoute =
        ApiRoute::get("/metrics", "Get all metrics, for Prometheus").with_media_types(CONTENT_TYPE, None);
    type Response = String;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(MetricsCollector {
            state: call.api.clone(),
            is_short: self.short.unwrap_or(false),
        }));

        let mut page = String::new();
        // Writing to a String cannot fail.
        let _ = text::encode(&mut page, &registry);
        Ok(page)
    }

    async fn respond(self, mut call: Call) -> Result<Response, ApiError> {
        Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], self.run(&mut call).await?).into_response())
    }
}

#[derive(Debug)]
struct MetricsCollector {
    state: ApiState,
    is_short: bool,
}

impl Collector for MetricsCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> EncodeResult {
        let state = &self.state;
        let mut page = MetricsWriter::new(encoder, self.is_short);
        health::metrics::write_metrics(state, &mut page)?;

        let subjects = [
            certificates::write_metrics,
            addresses::write_metrics,
            history::write_metrics,
            election::write_metrics,
            catalog::write_metrics,
            failover::write_metrics,
            problems::metrics::write_metrics,
            alerts::write_metrics,
            peers::metrics::write_metrics,
            pools::metrics::write_metrics,
            speed_tests::metrics::write_metrics,
            listeners::write_metrics,
            cache::write_metrics,
            dns::write_metrics,
        ];
        for write in subjects {
            write(state.problems.handles(), &mut page)?;
        }
        Ok(())
    }
}
