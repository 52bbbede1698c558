//! Evaluates counters, samples, speed tests and events of the past: the traffic of a period, trends, a forecast, the
//! fairness of load balancing, and a report on a period. Pure: the caller supplies the data and the time.

mod fairness;
mod forecast;
mod mean;
mod series;
mod smoothing;
mod success;
mod summary;
mod text;
mod traffic;
mod trend;

pub use fairness::fairness;
pub use forecast::{Forecast, ForecastError, ForecastPoint, forecast};
pub use mean::{WeightedMean, round_hundredths};
pub use series::{SeriesMetric, TimeSeries};
pub use success::success_score;
pub use summary::{NodeReport, PoolReport, RegionReport, Report, ReportBuilder, ReportSummary, ReportedNode};
pub use text::format_count;
pub use traffic::{Counters, Traffic};
pub use trend::{Trend, TrendDirection, trend};
