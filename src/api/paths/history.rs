//! Operations for events, history, reports and forecasts.

use crate::api::operation::parameters::{
    HOURS_AHEAD, HOURS_OF_REPORT, KIND, NODE, PEER, POOL, REGION, RESOLUTION, SINCE, UNTIL,
};
use crate::api::operation::{ApiOperation, get_operation};
use crate::api::reports::forecast;
use crate::api::{events, history, reports as report, speed_tests};

/// Returns the operations for the past and the expected traffic.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation(
            "/api/v1/events",
            "List past events, or follow new ones as text/event-stream",
            events::stream_or_list,
        )
        .with_streaming_type("text/event-stream")
        .with_list_response::<events::EventResponse>()
        .with_query([KIND, NODE, POOL, REGION, SINCE, UNTIL]),
        get_operation("/api/v1/history/events", "List past events", events::list)
            .with_list_response::<events::EventResponse>()
            .with_query([KIND, NODE, POOL, REGION, SINCE, UNTIL]),
        get_operation("/api/v1/history/samples", "List metrics of nodes over time", history::samples)
            .with_list_response::<history::SampleResponse>()
            .with_query([RESOLUTION, PEER, NODE, POOL, REGION, SINCE, UNTIL]),
        get_operation("/api/v1/history/speed-tests", "List past speed tests", speed_tests::list_past)
            .with_list_response::<speed_tests::SpeedTestSummary<'static>>()
            .with_query([NODE, POOL, REGION, SINCE, UNTIL]),
        get_operation(
            "/api/v1/report",
            "Get a summary of recent traffic and errors, with recommendations",
            report::get,
        )
        .with_query([HOURS_OF_REPORT]),
        get_operation("/api/v1/regions/{region}/forecast", "Forecast the load of a region", forecast::forecast_region)
            .with_query([HOURS_AHEAD]),
    ]
}
