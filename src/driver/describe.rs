//! Queries of the nodes that each driver has. Concurrent callers share one query per driver, and a driver that hangs
//! does not delay the others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::NODES_MAX;
use evenkeel_core::model::{DriverName, sanitize_line};
use evenkeel_core::sys;
use tokio::sync::watch;
use tokio::time::{timeout, timeout_at};

use super::effect::{Driver, Drivers, EffectError, NodeUsage};
use super::order::{DriverList, DriverStatus};

/// Maximum time for the queries of all drivers together.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time to wait for a driver whose last query failed. After that, callers get the last error, with the nodes of
/// the other drivers.
const FAILING_WAITED_FOR: Duration = Duration::from_millis(200);
/// Time for which a result is returned to further callers.
const DESCRIBED_FOR: Duration = Duration::from_secs(2);
/// Maximum number of nodes that are reported for all drivers together.
const NODES_DESCRIBED_MAX: usize = NODES_MAX;

/// The current or last query of each driver.
#[derive(Debug, Default)]
pub(crate) struct DriverQueries(Mutex<BTreeMap<DriverName, DriverQuery>>);

/// A query of one driver. It continues even if its caller is gone.
#[derive(Clone, Debug)]
struct DriverQuery {
    driver: Arc<dyn Driver>,
    /// The result; `None` while the query is running.
    report: watch::Receiver<Option<DriverReport>>,
    /// Time until which callers wait for the result.
    until: Instant,
    /// Error of the query before this one.
    previous_error: Option<EffectError>,
}

#[derive(Clone, Debug)]
struct DriverReport {
    at: Instant,
    nodes: Result<Vec<NodeUsage>, EffectError>,
}

impl DriverQueries {
    /// Queries all drivers concurrently.
    pub(crate) async fn query_all(&self, drivers: &Drivers) -> DriverList {
        sys::lock(&self.0).retain(|name, _| drivers.contains_key(name));
        let running: Vec<_> = drivers
            .iter()
            .map(|(name, driver)| (name, self.get_or_start_query(name, driver)))
            .collect();

        let mut left = NODES_DESCRIBED_MAX;
        let mut described = Vec::with_capacity(running.len());
        for (name, query) in running {
            let mut status = query.wait_for_result(name).await;
            if status.nodes.len() > left {
                let count = status.nodes.len();
                tracing::warn!(driver = %name, count, listed = left, "A driver has more nodes than can be listed; the \
                    others are left out");
                status.nodes.truncate(left);
            }
            left -= status.nodes.len();
            described.push(status);
        }
        DriverList { drivers: described }
    }

    /// Queries one driver.
    pub(crate) async fn query_driver(&self, name: &DriverName, driver: &Arc<dyn Driver>) -> DriverStatus {
        self.get_or_start_query(name, driver).wait_for_result(name).await
    }

    /// Starts a query of a driver, or returns the current one if it is running or recent.
    fn get_or_start_query(&self, name: &DriverName, driver: &Arc<dyn Driver>) -> DriverQuery {
        let now = sys::now();
        let mut queries = sys::lock(&self.0);

        let mut previous_error = None;
        if let Some(query) = queries.get(name)
            && Arc::ptr_eq(&query.driver, driver)
        {
            match &*query.report.borrow() {
                Some(report) if now.saturating_duration_since(report.at) < DESCRIBED_FOR => return query.clone(),
                Some(outdated) => previous_error = outdated.nodes.as_ref().err().cloned(),
                // The channel is open, so the query is still running.
                None if query.report.has_changed().is_ok() => return query.clone(),
                // A panic of the driver has closed the channel.
                None => {}
            }
        }

        let query = DriverQuery::start(driver, previous_error, now);
        queries.insert(name.clone(), query.clone());
        query
    }
}

impl DriverQuery {
    /// Asks `driver` for its nodes in a new task.
    fn start(driver: &Arc<dyn Driver>, previous_error: Option<EffectError>, now: Instant) -> Self {
        let (sender, report) = watch::channel(None);
        let queried = Arc::clone(driver);
        sys::spawn(async move {
            let nodes = timeout(DESCRIBE_TIMEOUT, queried.usage())
                .await
                .unwrap_or_else(|_| Err(timeout_error()));
            sender.send_replace(Some(DriverReport { at: sys::now(), nodes }));
        });

        // A driver that failed last time must not delay the results of the other drivers for long.
        let max_wait = if previous_error.is_some() {
            FAILING_WAITED_FOR
        } else {
            DESCRIBE_TIMEOUT
        };
        Self {
            driver: Arc::clone(driver),
            report,
            until: now + max_wait,
            previous_error,
        }
    }

    /// Waits for the query until its deadline, and returns the status of the driver, with its nodes or with an error.
    async fn wait_for_result(mut self, name: &DriverName) -> DriverStatus {
        let result = match timeout_at(self.until.into(), self.report.wait_for(Option::is_some)).await {
            Ok(Ok(report)) => report
                .as_ref()
                .map_or_else(|| Err(timeout_error()), |report| report.nodes.clone()),
            Ok(Err(_channel_closed)) => Err(EffectError::new(
                "the driver failed unexpectedly (panic); see the log of the peer",
            )),
            Err(_deadline_passed) => Err(self.previous_error.unwrap_or_else(timeout_error)),
        };

        let (nodes, failing) = match result {
            Ok(nodes) => (nodes, None),
            Err(EffectError { why }) => (Vec::new(), Some(sanitize_line(&why))),
        };
        DriverStatus {
            name: name.clone(),
            nodes,
            failing,
            cannot_locate: !self.driver.can_locate(),
            ignores_regions: self.driver.ignores_regions(),
        }
    }
}

fn timeout_error() -> EffectError {
    EffectError::new(format!(
        "the driver did not list its nodes within {} s",
        DESCRIBE_TIMEOUT.as_secs()
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use async_trait::async_trait;
    use tokio::time::sleep;

    use super::*;
    use crate::{Effect, EffectResult};

    type FakeResponse = (u64, Result<&'static str, &'static str>);

    /// A driver with these responses, each a delay in milliseconds and the name of a node or an error. The last one
    /// repeats.
    #[derive(Debug)]
    struct FakeDriver {
        responses: Vec<FakeResponse>,
        queries: AtomicUsize,
    }

    #[async_trait]
    impl Driver for FakeDriver {
        async fn act(&self, _: &Effect) -> Result<EffectResult, EffectError> {
            Ok(EffectResult::default())
        }

        async fn usage(&self) -> Result<Vec<NodeUsage>, EffectError> {
            let number = self
                .queries
                .fetch_add(1, Ordering::Relaxed)
                .min(self.responses.len() - 1);
            let (after_ms, result) = self.responses[number];
            sleep(Duration::from_millis(after_ms)).await;
            result.map(|node| vec![usage(node)]).map_err(EffectError::new)
        }
    }

    fn driver(responses: &[FakeResponse]) -> Arc<FakeDriver> {
        Arc::new(FakeDriver {
            responses: responses.to_vec(),
            queries: AtomicUsize::new(0),
        })
    }

    fn usage(node: &str) -> NodeUsage {
        NodeUsage {
            node: node.parse().unwrap(),
            cpu_percent: None,
            memory_mb: None,
            is_healthy: Some(true),
            location: None,
        }
    }

    fn drivers<const N: usize>(engines: [(&str, &Arc<FakeDriver>); N]) -> Drivers {
        engines
            .map(|(name, driver)| (name.parse().unwrap(), Arc::clone(driver) as Arc<dyn Driver>))
            .into()
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_share_one_query_with_a_timeout() {
        let [well, broken, silent] =
            [(10, Ok("web-1")), (10, Err("engine\nis gone")), (9_999, Ok("web-2"))].map(|response| driver(&[response]));
        let drivers = drivers([("well", &well), ("broken", &broken), ("silent", &silent)]);
        let driver_queries = Arc::new(DriverQueries::default());
        let queried_at = sys::now();
        let callers: Vec<_> = (0..10)
            .map(|_| {
                let (driver_queries, drivers) = (Arc::clone(&driver_queries), drivers.clone());
                tokio::spawn(async move { driver_queries.query_all(&drivers).await.drivers })
            })
            .collect();
        for response in callers {
            let [broken, silent, well] = response.await.unwrap().try_into().unwrap();
            assert_eq!(broken.failing.as_deref(), Some("engine is gone"));
            assert!(silent.failing.unwrap().contains("within 3 s"));
            assert_eq!((well.nodes, well.failing), (vec![usage("web-1")], None));
        }
        assert_eq!(sys::now() - queried_at, DESCRIBE_TIMEOUT);
        assert_eq!(well.queries.load(Ordering::Relaxed), 1);
        sleep(DESCRIBED_FOR).await;
        driver_queries.query_all(&drivers).await;
        assert_eq!(well.queries.load(Ordering::Relaxed), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn failing_drivers_delay_the_response_of_another_one_only_once() {
        // The driver of Docker has its own timeout, and reports it as an error.
        let frozen = [(); 2].map(|()| driver(&[(2_200, Err("no answer"))]));
        let well = driver(&[(10, Ok("web-1"))]);
        let drivers = drivers([("a", &frozen[0]), ("b", &frozen[1]), ("well", &well)]);
        let driver_queries = DriverQueries::default();
        driver_queries.query_all(&drivers).await;
        for _ in 0..40 {
            sleep(Duration::from_millis(700)).await;
            let queried_at = sys::now();
            let response = driver_queries.query_all(&drivers).await.drivers;
            assert!(
                sys::now() - queried_at <= FAILING_WAITED_FOR,
                "{:?}",
                sys::now() - queried_at
            );
            assert_eq!(response[2].nodes, [usage("web-1")]);
            assert_eq!(
                (response[0].failing.as_deref(), response[1].failing.as_deref()),
                (Some("no answer"), Some("no answer"))
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_driver_that_responds_slowly_is_used_again() {
        let name: DriverName = "vpn".parse().unwrap();
        let driver = driver(&[(10, Err("starting")), (1_000, Ok("web-1"))]) as Arc<dyn Driver>;
        let driver_queries = DriverQueries::default();
        assert!(driver_queries.query_driver(&name, &driver).await.failing.is_some());
        sleep(DESCRIBED_FOR).await;
        assert_eq!(
            driver_queries.query_driver(&name, &driver).await.failing.as_deref(),
            Some("starting"),
            "the driver list must not wait for a driver that failed before"
        );
        sleep(Duration::from_secs(1)).await;
        assert_eq!(
            driver_queries.query_driver(&name, &driver).await.nodes,
            [usage("web-1")]
        );
    }
}
