//! CPU and memory usage of containers.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use super::api_types::{ContainerMemoryStats, ContainerStatsResponse, HostConfig};

/// Minimum time between two samples. The system counts in hundredths of a second, so a shorter time gives no useful
/// result.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Time after which the limit of a container is requested again, because an operator may change it while the container
/// runs.
const LIMIT_LIFETIME: Duration = Duration::from_secs(60);
/// Default period of a CPU quota, in microseconds.
const QUOTA_PERIOD_US: i64 = 100_000;
/// Names of the part of the memory that can be freed, in the order of preference. They depend on the version of control
/// groups.
const CACHES: [&str; 3] = ["total_inactive_file", "inactive_file", "cache"];

/// The last sample and the CPU limit of each running container.
#[derive(Debug, Default)]
pub(super) struct UsageSamples {
    samples: HashMap<String, CpuSample>,
    limits: HashMap<String, CpuLimit>,
}

/// The CPU limit of a container.
#[derive(Clone, Copy, Debug)]
struct CpuLimit {
    at: Instant,
    /// Number of processors; `None` for all of the machine.
    cpus: Option<f64>,
}

#[derive(Clone, Copy, Debug)]
struct CpuSample {
    at: Instant,
    /// CPU time of the container and of the whole machine, over all cores, in nanoseconds.
    container_ns: u64,
    machine_ns: u64,
    cpu_percent: Option<f64>,
}

impl CpuSample {
    /// Returns the usage since an earlier sample, in percent of the processors that the container may use.
    fn percent_since(&self, earlier: &Self, limit: &CpuLimit, online_cpus: Option<u32>) -> Option<f64> {
        // The counter is lower than before if the container was restarted.
        let used = self.container_ns.checked_sub(earlier.container_ns)?;
        let passed = self
            .machine_ns
            .checked_sub(earlier.machine_ns)
            .filter(|&passed| passed > 0)?;
        #[expect(clippy::cast_precision_loss, reason = "a percentage needs few digits")]
        let used_share = used as f64 / passed as f64;

        let machine_cpus = online_cpus.filter(|&cpus| cpus > 0).map(f64::from);
        let permitted_share = match limit.cpus {
            Some(cpus) => (cpus / machine_cpus?).min(1.0),
            None => 1.0,
        };

        // The usage can exceed 100 % for a moment, because that of an earlier quota period may be counted late.
        Some((used_share * 100.0 / permitted_share).min(100.0))
    }
}

impl UsageSamples {
    /// Removes all containers except these.
    pub(super) fn retain_containers(&mut self, ids: &HashSet<&str>) {
        self.samples.retain(|id, _| ids.contains(id.as_str()));
        self.limits.retain(|id, _| ids.contains(id.as_str()));
    }

    /// Returns true if the limit of this container must be requested from the engine.
    pub(super) fn needs_cpu_limit(&self, id: &str, now: Instant) -> bool {
        self.limits
            .get(id)
            .is_none_or(|limit| now.saturating_duration_since(limit.at) >= LIMIT_LIFETIME)
    }

    /// Stores the CPU limit of a container.
    pub(super) fn set_cpu_limit(&mut self, id: &str, config: &HostConfig, now: Instant) {
        self.limits.insert(
            id.to_owned(),
            CpuLimit {
                at: now,
                cpus: cpu_limit(config),
            },
        );
    }

    /// Returns the CPU usage of a container since the last call, in percent of the processors that it may use. Returns
    /// `None` for the first call, or if the engine does not report the usage or the limit.
    pub(super) fn update_cpu_percent(&mut self, id: &str, stats: &ContainerStatsResponse, now: Instant) -> Option<f64> {
        let cpu_stats = stats.cpu_stats.as_ref()?;
        let sample = CpuSample {
            at: now,
            container_ns: cpu_stats.cpu_usage.as_ref()?.total_usage?,
            machine_ns: cpu_stats.system_cpu_usage?,
            cpu_percent: None,
        };

        let Some(last) = self.samples.get(id).copied() else {
            self.samples.insert(id.to_owned(), sample);
            return None;
        };
        if now.saturating_duration_since(last.at) < SAMPLE_INTERVAL_MIN {
            return last.cpu_percent;
        }

        let limit = self.limits.get(id);
        let cpu_percent = limit.and_then(|limit| sample.percent_since(&last, limit, cpu_stats.online_cpus));
        self.samples.insert(id.to_owned(), CpuSample { cpu_percent, ..sample });
        cpu_percent
    }
}

/// Returns the maximum number of processors that a container may use, or `None` for all.
fn cpu_limit(config: &HostConfig) -> Option<f64> {
    let HostConfig {
        nano_cpus,
        cpu_quota,
        cpu_period,
        cpuset_cpus,
        ..
    } = config;
    #[expect(clippy::cast_precision_loss, reason = "a percentage needs few digits")]
    let ratio = |part: i64, whole: i64| part as f64 / whole as f64;
    let positive = |number: &Option<i64>| number.filter(|&number| number > 0);

    let by_number = positive(nano_cpus).map(|nano| ratio(nano, 1_000_000_000));
    let by_quota = positive(cpu_quota).map(|quota| ratio(quota, positive(cpu_period).unwrap_or(QUOTA_PERIOD_US)));
    let by_set = cpuset_cpus.as_deref().and_then(count_cpus_in_set);
    [by_number, by_quota, by_set].into_iter().flatten().reduce(f64::min)
}

/// Returns the number of processors in a set such as `0-3,7`, or `None` if it is empty or invalid.
fn count_cpus_in_set(set: &str) -> Option<f64> {
    let counts = set.split(',').map(|part| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first: u32 = first.trim().parse().ok()?;
        let last: u32 = last.trim().parse().ok()?;
        last.checked_sub(first)?.checked_add(1)
    });
    counts.sum::<Option<u32>>().map(f64::from)
}

/// Returns the memory of a container in MB, without caches that can be freed.
pub(super) fn memory_mb(stats: &ContainerStatsResponse) -> Option<f64> {
    let ContainerMemoryStats { usage, stats } = stats.memory_stats.as_ref()?;
    let cache = stats
        .as_ref()
        .and_then(|stats| CACHES.iter().find_map(|name| stats.get(*name)))
        .copied();
    #[expect(clippy::cast_precision_loss, reason = "millions need few digits")]
    let bytes = (*usage)?.saturating_sub(cache.unwrap_or_default()) as f64;
    Some(bytes / 1e6)
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::super::api_types::{ContainerCpuStats, ContainerCpuUsage};
    use super::*;

    fn stats(container_ns: u64, machine_ns: u64) -> ContainerStatsResponse {
        let cpu_usage = ContainerCpuUsage {
            total_usage: Some(container_ns),
        };
        ContainerStatsResponse {
            cpu_stats: Some(ContainerCpuStats {
                cpu_usage: Some(cpu_usage),
                system_cpu_usage: Some(machine_ns),
                online_cpus: Some(4),
            }),
            ..ContainerStatsResponse::default()
        }
    }

    #[test]
    fn two_samples_give_the_cpu_usage() {
        let mut samples = UsageSamples::default();
        let began = sys::now();
        samples.set_cpu_limit("a", &HostConfig::default(), began);
        let after = |ms| began + Duration::from_millis(ms);
        const S: u64 = 1_000_000_000;
        assert_eq!(
            samples.update_cpu_percent("a", &stats(0, 100 * S), began),
            None,
            "one sample is not enough"
        );
        // Four cores have four seconds of CPU time in one second; the container used 1.5 of them.
        assert_eq!(
            samples.update_cpu_percent("a", &stats(S * 3 / 2, 104 * S), after(1_000)),
            Some(37.5)
        );
        assert_eq!(
            samples.update_cpu_percent("a", &stats(S * 2, 104 * S + 1), after(1_010)),
            Some(37.5),
            "the last result is kept if the next sample comes too soon"
        );
        assert_eq!(
            samples.update_cpu_percent("a", &stats(0, 108 * S), after(2_000)),
            None,
            "the container was restarted"
        );
        assert_eq!(
            samples.update_cpu_percent("a", &stats(S, 108 * S), after(3_000)),
            None,
            "the CPU time of the machine has not increased"
        );
        assert_eq!(
            samples.update_cpu_percent("a", &ContainerStatsResponse::default(), after(4_000)),
            None
        );
        samples.retain_containers(&HashSet::from(["b"]));
        assert_eq!(
            samples.update_cpu_percent("a", &stats(2 * S, 112 * S), after(5_000)),
            None,
            "the samples of the container must be removed"
        );
    }

    #[test]
    fn cpu_usage_is_relative_to_the_limit_of_the_container() {
        const S: u64 = 1_000_000_000;
        let began = sys::now();
        let milli = |milli: i64| HostConfig {
            nano_cpus: Some(milli * 1_000_000),
            ..HostConfig::default()
        };
        let quota = |quota, period| HostConfig {
            cpu_quota: Some(quota),
            cpu_period: period,
            ..HostConfig::default()
        };
        let set = |set: &str| HostConfig {
            cpuset_cpus: Some(set.to_owned()),
            ..HostConfig::default()
        };
        // The container used half a second of CPU time in one second, on four cores.
        for (config, percent) in [
            (HostConfig::default(), 12.5),
            (milli(500), 100.0),
            (milli(2_000), 25.0),
            (milli(64_000), 12.5),
            (milli(250), 100.0),
            (quota(50_000, None), 100.0),
            (quota(50_000, Some(25_000)), 25.0),
            (quota(-1, Some(0)), 12.5),
            (set("3"), 50.0),
            (set("0-1, 3"), 100.0 / 6.0),
            (set(""), 12.5),
            (set("3-1"), 12.5),
            (
                HostConfig {
                    cpuset_cpus: Some("0,1".to_owned()),
                    ..milli(1_000)
                },
                50.0,
            ),
        ] {
            let mut samples = UsageSamples::default();
            samples.set_cpu_limit("a", &config, began);
            samples.update_cpu_percent("a", &stats(0, 0), began);
            let found = samples
                .update_cpu_percent("a", &stats(S / 2, 4 * S), began + Duration::from_secs(1))
                .unwrap();
            assert!((found - percent).abs() < 1e-9, "{found}, not {percent}: {config:?}");
        }
        let mut samples = UsageSamples::default();
        samples.update_cpu_percent("a", &stats(0, 0), began);
        let later = began + LIMIT_LIFETIME;
        assert_eq!(
            samples.update_cpu_percent("a", &stats(S / 2, 4 * S), later),
            None,
            "the limit of the container is unknown"
        );
        samples.set_cpu_limit("a", &milli(1_000), began);
        let mut without_cpus = stats(S, 8 * S);
        without_cpus.cpu_stats.as_mut().unwrap().online_cpus = None;
        assert_eq!(
            samples.update_cpu_percent("a", &without_cpus, later + Duration::from_secs(1)),
            None,
            "the number of processors of the machine is unknown"
        );
        assert!(
            samples.needs_cpu_limit("b", began)
                && !samples.needs_cpu_limit("a", began)
                && samples.needs_cpu_limit("a", later)
        );
    }

    #[test]
    fn memory_usage_excludes_the_page_cache() {
        let with = |cache: &[(&str, u64)]| ContainerStatsResponse {
            memory_stats: Some(ContainerMemoryStats {
                usage: Some(50_000_000),
                stats: Some(cache.iter().map(|&(name, bytes)| (name.to_owned(), bytes)).collect()),
            }),
            ..ContainerStatsResponse::default()
        };
        assert_eq!(
            memory_mb(&with(&[("inactive_file", 20_000_000), ("cache", 40_000_000)])),
            Some(30.0)
        );
        assert_eq!(memory_mb(&with(&[("cache", 60_000_000)])), Some(0.0));
        assert_eq!(memory_mb(&with(&[])), Some(50.0));
        assert_eq!(memory_mb(&ContainerStatsResponse::default()), None);
    }
}
