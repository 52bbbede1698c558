//! Starts three balancers of one kind. The rivals are told the workers of the nodes, the longest request and the patience
//! of the clients. Evenkeel is told only the addresses.

use std::any::Any;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use cluster_tests::haproxy::Haproxy;
use cluster_tests::loopback::Loopback;
use cluster_tests::nginx::Nginx;
use cluster_tests::peer::Peer;
use cluster_tests::ports;

use super::scenarios::BalanceScenario;

const INSTANCES: usize = 3;

/// A program with the way in which it balances.
#[derive(Clone, Debug)]
pub(super) enum BalancerKind {
    Evenkeel(PathBuf),
    /// nginx, with the directive that selects nodes.
    Nginx(PathBuf, &'static str),
    Haproxy,
}

/// Balancers that run until this is dropped.
pub(super) struct RunningBalancers {
    pub(super) addresses: Vec<SocketAddr>,
    _processes: Box<dyn Any>,
}

impl BalancerKind {
    pub(super) fn start(&self, scenario: &BalanceScenario, nodes: &[SocketAddr]) -> RunningBalancers {
        match self {
            Self::Evenkeel(program) => start_cluster(program, nodes),
            Self::Nginx(program, method) => start_each(|address| {
                let settings = nginx_settings(method, scenario, nodes, address);
                Nginx::start_file(program, (&settings, address), None)
            }),
            Self::Haproxy => {
                start_each(|address| Haproxy::start(&haproxy_settings(scenario, nodes, address), address, None))
            }
        }
    }
}

fn start_each<Process: 'static>(start: impl Fn(SocketAddr) -> Process) -> RunningBalancers {
    let addresses: Vec<SocketAddr> = (0..INSTANCES).map(|_| ports::free()).collect();
    let processes: Vec<Process> = addresses.iter().copied().map(start).collect();
    RunningBalancers {
        addresses,
        _processes: Box::new(processes),
    }
}

fn start_cluster(program: &Path, nodes: &[SocketAddr]) -> RunningBalancers {
    let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    let sections = format!(
        "[api]\nlisten = \"127.0.0.1:0\"\n[[listener]]\nname = \"web\"\nlisten = \"127.0.0.1:0\"\npool = \"web\"\n[[pool]]\nname = \"web\"\nnodes = {nodes:?}\n"
    );
    let loopback = Loopback::new(INSTANCES).with_peer_lines("workers = 1\n");
    let peers: Vec<Peer> = loopback.start(&[program; INSTANCES], &sections);
    RunningBalancers {
        addresses: peers.iter().map(|peer| peer.listener("web")).collect(),
        _processes: Box::new((peers, loopback)),
    }
}

/// Returns the number of requests that one balancer may have at a node; 0: any.
fn connections_of_one(scenario: &BalanceScenario) -> usize {
    if scenario.is_unlimited {
        0
    } else {
        scenario.workers.div_ceil(INSTANCES)
    }
}

fn nginx_settings(method: &str, scenario: &BalanceScenario, nodes: &[SocketAddr], address: SocketAddr) -> String {
    // nginx has no queue, so it fails what exceeds the limit, and needs a far higher one.
    let limit = 6 * connections_of_one(scenario);
    let servers: String = nodes
        .iter()
        .map(|node| format!("server {node} max_fails=3 max_conns={limit};"))
        .collect();
    let timeout_ms = scenario.longest_work().as_millis();
    format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr crit; events {{ worker_connections 8000; }}
        http {{
            access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
            upstream nodes {{ {method}; {servers} keepalive 64; }}
            server {{
                listen {address} backlog=4096;
                location / {{
                    proxy_pass http://nodes; proxy_http_version 1.1; proxy_set_header Connection '';
                    proxy_next_upstream error timeout http_500; proxy_next_upstream_tries 3; proxy_read_timeout {timeout_ms}ms;
                }}
            }}
        }}"
    )
}

fn haproxy_settings(scenario: &BalanceScenario, nodes: &[SocketAddr], address: SocketAddr) -> String {
    // With a single connection from each balancer, workers would be idle while another balancer has a queue.
    let limit = connections_of_one(scenario) * if scenario.workers > 1 { 2 } else { 1 };
    let servers: String = nodes
        .iter()
        .map(|node| format!("  server s{} {node}\n", node.port()))
        .collect();
    let timeout_ms = scenario.longest_work().as_millis();
    let queue_ms = scenario.patience.as_millis() / 2;
    format!(
        "global\n  nbthread 1\n  maxconn 4000
listen web\n  bind {address}\n  mode http\n  balance leastconn\n  http-reuse always
  timeout connect 3s\n  timeout client 1m\n  timeout server {timeout_ms}ms\n  timeout queue {queue_ms}ms
  option abortonclose\n  option redispatch 1\n  option httpchk GET /health
  retries 2\n  retry-on all-retryable-errors\n  http-request disable-l7-retry if METH_POST
  default-server maxconn {limit} check inter 1s observe layer7 error-limit 3 on-error mark-down\n{servers}"
    )
}
