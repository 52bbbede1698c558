//! The proxies to measure, and the CPU time and memory that they use.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use cluster_tests::haproxy::Haproxy;
use cluster_tests::nginx::Nginx;
use cluster_tests::peer::Peer;
use cluster_tests::process::Process;
use cluster_tests::raw::RawClient;
use cluster_tests::{procfs, wait};
use tempfile::TempDir;

use crate::origin::Origin;
use crate::work::{Job, TlsGroup, Work};
use crate::{many_files, peers, rivals};

/// The kind of proxy.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, clap::ValueEnum)]
pub(crate) enum Kind {
    /// An Evenkeel peer.
    Evenkeel,
    /// An Evenkeel peer of the version to compare with.
    #[value(skip)]
    Before,
    /// An Evenkeel peer with one worker, in a workload in which the others have two.
    #[value(skip)]
    OneWorker,
    /// The nginx of Debian.
    Nginx,
    /// A later nginx than Debian's.
    NewNginx,
    /// HAProxy.
    Haproxy,
    /// Varnish, which takes part only as a cache.
    Varnish,
}

impl Kind {
    /// The proxies with the best of which Evenkeel is compared.
    pub(crate) const RIVALS: [Self; 4] = [Self::Nginx, Self::NewNginx, Self::Haproxy, Self::Varnish];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Evenkeel => "evenkeel",
            Self::Before => "before",
            Self::OneWorker => "one-worker",
            Self::Nginx => "nginx",
            Self::NewNginx => "new-nginx",
            Self::Haproxy => "haproxy",
            Self::Varnish => "varnish",
        }
    }
}

/// A running proxy.
pub(crate) struct Contender {
    pub(crate) kind: Kind,
    pub(crate) address: SocketAddr,
    /// The proxy, or both of a pair.
    pids: Vec<u32>,
    /// Stops the proxy when dropped.
    running: Running,
}

enum Running {
    Evenkeel { peers: Vec<Peer>, _logs: TempDir },
    Nginx { _nginxes: Vec<Nginx> },
    Haproxy { _haproxy: Haproxy },
    Varnish { _varnish: Process },
}

/// The CPU time of each thread of a proxy at one moment.
pub(crate) struct CpuTimes(BTreeMap<u32, Duration>);

impl CpuTimes {
    /// Returns the CPU time since an earlier moment. Threads that have ended meanwhile were idle.
    pub(crate) fn since(&self, earlier: &Self) -> Duration {
        self.0
            .iter()
            .map(|(thread, time)| *time - earlier.0.get(thread).copied().unwrap_or_default())
            .sum()
    }
}

impl Contender {
    /// Starts a proxy and waits until it serves requests. Returns `None` if it takes no part in the workload.
    pub(crate) fn start(kind: Kind, program: &Path, work: Work, origin: &Origin) -> Option<Self> {
        let (address, pids, running) = match kind {
            Kind::OneWorker if work.workers == 1 => return None,
            Kind::Evenkeel | Kind::Before | Kind::OneWorker => {
                let logs = tempfile::tempdir().expect("can create a temporary folder");
                let workers = if kind == Kind::OneWorker { 1 } else { work.workers };
                let peers = peers::start_peers(program, work, workers, origin, logs.path());
                let (address, pids) = (peers[0].listener(peers::NAME), peers.iter().map(Peer::pid).collect());
                (address, pids, Running::Evenkeel { peers, _logs: logs })
            }
            // Debian's OpenSSL has no ML-KEM.
            Kind::Nginx | Kind::Haproxy if work.group == Some(TlsGroup::X25519MlKem768) => return None,
            // Only Debian's nginx has the module for TCP.
            Kind::NewNginx if work.job == Job::Relay => return None,
            Kind::Nginx | Kind::NewNginx if work.job == Job::Limit => return None,
            Kind::Nginx | Kind::NewNginx => {
                let nginxes = rivals::start_nginxes(program, work, origin);
                (
                    nginxes[0].address(),
                    nginxes.iter().map(Nginx::pid).collect(),
                    Running::Nginx { _nginxes: nginxes },
                )
            }
            Kind::Haproxy => {
                let haproxy = rivals::start_haproxy(work, origin)?;
                (
                    haproxy.address(),
                    vec![haproxy.pid()],
                    Running::Haproxy { _haproxy: haproxy },
                )
            }
            Kind::Varnish if work.job != Job::Cache => return None,
            Kind::Varnish => {
                let (address, varnish) = rivals::start_varnish(program, work, origin);
                (address, vec![varnish.pid()], Running::Varnish { _varnish: varnish })
            }
        };
        let contender = Self {
            kind,
            address,
            pids,
            running,
        };
        if let Job::ManyFiles(_) = work.job {
            contender.request_all_files(work);
        } else {
            contender.await_service(work, origin);
        }
        if work.job == Job::Cache {
            contender.await_hit(work);
        }
        Some(contender)
    }

    /// Waits until the proxy responds from its cache. The nodes give each response an id of its own.
    fn await_hit(&self, work: Work) {
        let mut client = RawClient::connect(self.address);
        let mut fetch_id = || client.get(work.path).field("x-fetch").map(str::to_owned);
        wait::wait_until("a hit", || fetch_id().is_some_and(|id| Some(id) == fetch_id()));
    }

    /// Waits until the proxy serves requests, which may require a first health check. One that is to compress must do so.
    fn await_service(&self, work: Work, origin: &Origin) {
        let path = if work.job == Job::Gzip { work.path } else { "/small" };
        let host = work.host();
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nAccept-Encoding: gzip\r\nConnection: close\r\n\r\n");
        let client = origin.client(work);
        wait::wait_until("a successful response through the proxy", || {
            let connected = match work.is_over_tls() {
                true => RawClient::try_connect_tls(self.address, &client),
                false => RawClient::try_connect(self.address),
            };
            connected
                .ok()
                .and_then(|mut raw| raw.request(&request).ok())
                .is_some_and(|response| {
                    response.status == 200 && response.field("content-encoding").is_some() == (work.job == Job::Gzip)
                })
        });
    }

    /// Requests each of the many files once, so that the kernel has cached all names that the proxy looks up.
    fn request_all_files(&self, work: Work) {
        let field = work.accepted_encodings().unwrap_or("Accept: */*");
        let mut client = RawClient::connect(self.address);
        for path in many_files::paths() {
            let response = client.request(format!("GET {path} HTTP/1.1\r\nHost: test\r\n{field}\r\n\r\n"));
            assert_eq!(response.map(|response| response.status), Ok(200), "{path}");
        }
    }

    /// Returns the peer; `None` for other proxies.
    pub(crate) fn peer(&self) -> Option<&Peer> {
        match &self.running {
            Running::Evenkeel { peers, .. } => peers.first(),
            Running::Nginx { .. } | Running::Haproxy { .. } | Running::Varnish { .. } => None,
        }
    }

    /// Returns the CPU time of all processes of the proxy.
    pub(crate) fn cpu_times(&self) -> CpuTimes {
        CpuTimes(self.processes().flat_map(procfs::cpu_time_by_thread).collect())
    }

    /// Returns the sum of an amount of memory over the processes of the proxy. The master of nginx shares its memory
    /// with the workers, and does not count.
    pub(crate) fn memory_bytes(&self, of_process: fn(u32) -> u64) -> u64 {
        self.processes()
            .filter(|pid| procfs::children(*pid).is_empty())
            .map(of_process)
            .sum()
    }

    fn processes(&self) -> impl Iterator<Item = u32> {
        self.pids
            .iter()
            .flat_map(|pid| procfs::children(*pid).into_iter().chain([*pid]))
    }
}
