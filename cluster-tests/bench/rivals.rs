//! Starts nginx and HAProxy, with the settings in `nginx.conf` and `haproxy.cfg` and those that a workload adds.

use std::net::SocketAddr;
use std::path::Path;

use cluster_tests::haproxy::Haproxy;
use cluster_tests::nginx::{Nginx, STREAM_MODULE};
use cluster_tests::ports;

use crate::PROXY_CORE;
use crate::origin::Origin;
use crate::work::{Job, Protocol, Work};

/// Starts this program of nginx for a workload: one process, or two in a row. The first has the clients.
pub(crate) fn start_nginxes(program: &Path, work: Work, origin: &Origin) -> Vec<Nginx> {
    if work.job != Job::Pair {
        return vec![start_nginx(program, work, origin, &origin.nodes(work))];
    }
    let far = Work {
        job: Job::Forward,
        protocol: Protocol::Https,
        ..work
    };
    let far = start_nginx(program, far, origin, &origin.nodes(work));
    vec![start_nginx(program, work, origin, &[far.address()]), far]
}

fn start_nginx(program: &Path, work: Work, origin: &Origin, nodes: &[SocketAddr]) -> Nginx {
    let (address, certificate) = (ports::free(), origin.certificate.display());
    let nodes: String = nodes.iter().map(|node| format!("server {node}; ")).collect();
    let mut listen = format!("listen {address} backlog=4096 reuseport");
    if work.is_over_tls() {
        listen += &format!(" ssl http2; ssl_certificate {certificate}; ssl_certificate_key {certificate}");
    }
    let location = match work.job {
        Job::Forward | Job::Limit | Job::Relay => "proxy_pass http://nodes;",
        Job::Site => "proxy_pass http://nodes; access_log access.log combined buffer=64k;",
        Job::Gzip => "proxy_pass http://nodes; gzip on; gzip_comp_level 4;",
        Job::Pair => "proxy_pass https://nodes;",
        // In nginx 1.22, only `grpc_pass` forwards over HTTP/2.
        Job::Http2Nodes | Job::Grpc => "grpc_pass grpc://nodes;",
        Job::Files => &format!("root {};", origin.files.display()),
    };
    let (modules, server, stream) = if work.job == Job::Relay {
        let server = format!("server {{ {listen}; proxy_pass nodes; proxy_buffer_size 64k; }}");
        (
            format!("load_module {STREAM_MODULE};"),
            String::new(),
            format!("stream {{ upstream nodes {{ {nodes} }} {server} }}"),
        )
    } else {
        (
            String::new(),
            format!("server {{ {listen}; location / {{ {location} }} }}"),
            String::new(),
        )
    };
    let workers = work.workers.to_string();
    let values = [
        ("MODULES", &*modules),
        ("WORKERS", &workers),
        ("NODES", &nodes),
        ("SERVER", &server),
        ("STREAM", &stream),
    ];
    Nginx::start_file(
        program,
        (&fill(include_str!("nginx.conf"), values), address),
        work.bound_to(PROXY_CORE),
    )
}

/// Starts HAProxy for a workload. Returns `None` if it cannot do the job: it serves no files, and its gzip has no levels.
pub(crate) fn start_haproxy(work: Work, origin: &Origin) -> Option<Haproxy> {
    let address = ports::free();
    let mut bind = address.to_string();
    if work.is_over_tls() {
        bind += &format!(" ssl crt {} alpn h2,http/1.1", origin.certificate.display());
    }
    let (forward, reuse) = ("option forwardfor", "http-reuse always");
    let (mode, frontend, backend, of_server) = match work.job {
        Job::Forward => ("http", vec![forward], reuse, ""),
        Job::Site => {
            let captures = "capture request header Referer len 256\ncapture request header User-Agent len 256";
            (
                "http",
                vec![forward, "log stdout format raw local0", "option httplog clf", captures],
                reuse,
                "",
            )
        }
        Job::Http2Nodes | Job::Grpc => ("http", vec![forward], reuse, "proto h2"),
        Job::Relay => ("tcp", Vec::new(), "", ""),
        Job::Gzip | Job::Limit | Job::Pair | Job::Files => return None,
    };
    let server = |node: &SocketAddr| format!("\nserver node-{} {node} check maxconn 1024 {of_server}", node.port());
    let backend = backend.to_owned() + &origin.nodes(work).iter().map(server).collect::<String>();
    let (workers, frontend) = (work.workers.to_string(), frontend.join("\n"));
    let values = [
        ("WORKERS", &*workers),
        ("MODE", mode),
        ("BIND", &bind),
        ("FRONTEND", &frontend),
        ("BACKEND", &backend),
    ];
    Some(Haproxy::start(
        &fill(include_str!("haproxy.cfg"), values),
        address,
        work.bound_to(PROXY_CORE),
    ))
}

fn fill(template: &str, values: [(&str, &str); 5]) -> String {
    values
        .iter()
        .fold(template.to_owned(), |text, (name, value)| text.replace(name, value))
}
