//! Starts nginx and HAProxy, with the settings in `nginx.conf` and `haproxy.cfg` and those that a workload adds, and
//! Varnish.

use std::net::SocketAddr;
use std::path::Path;

use cluster_tests::haproxy::Haproxy;
use cluster_tests::nginx::{Nginx, STREAM_MODULE};
use cluster_tests::ports;
use cluster_tests::process::{Process, Spawn};
use rustix::process::Signal;

use crate::origin::Origin;
use crate::work::{Job, Protocol, Work};
use crate::{PROXY_CORE, many_sites};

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
    if let Some(group) = work.group {
        listen += &format!("; ssl_ecdh_curve {}", group.name());
    }
    if work.job == Job::Distant {
        listen += "; http2_body_preread_size 8m";
    }
    let location = match work.job {
        Job::Forward | Job::Limit | Job::Relay | Job::ManySites => "proxy_pass http://nodes;",
        Job::Distant => "proxy_pass http://nodes; client_max_body_size 0; client_body_buffer_size 8m;",
        Job::Site => "proxy_pass http://nodes; access_log access.log combined buffer=64k;",
        Job::Gzip => "proxy_pass http://nodes; gzip on; gzip_comp_level 4;",
        Job::Cache => "proxy_pass http://nodes; proxy_cache pages;",
        Job::Pair => "proxy_pass https://nodes;",
        // In nginx 1.22, only `grpc_pass` forwards over HTTP/2.
        Job::Http2Nodes | Job::Grpc => "grpc_pass grpc://nodes;",
        Job::Files => &format!("root {};", origin.files.display()),
        Job::ManyFiles(_) => {
            let root = origin.root(work).expect("the folder is mounted").display();
            let copies = if work.accepted_encodings().is_some() {
                "on"
            } else {
                "off"
            };
            &format!("root {root}; gzip_static {copies}; open_file_cache max=15000;")
        }
    };
    let further_lines = match work.job {
        Job::ManySites => nginx_sites(work, origin, address, &nodes),
        Job::Cache => "proxy_cache_path cache keys_zone=pages:1m;".to_owned(),
        _ => String::new(),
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
            format!("server {{ {listen}; location / {{ {location} }} }}\n{further_lines}"),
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

/// Returns a server and an upstream of nginx for each of the many sites.
fn nginx_sites(work: Work, origin: &Origin, address: SocketAddr, nodes: &str) -> String {
    let mut lines = "server_names_hash_max_size 8192; server_names_hash_bucket_size 128;\n".to_owned();
    for host in many_sites::hosts() {
        let mut server = format!("listen {address}; server_name {host};");
        if work.is_over_tls() {
            let file = origin.site_certificates().join(format!("{host}.pem"));
            server += &format!("ssl_certificate {0}; ssl_certificate_key {0};", file.display());
        }

        lines += &format!("upstream {host} {{ {nodes} keepalive 64; keepalive_requests 100000000; }}\n");
        lines += &format!("server {{ {server} location / {{ proxy_pass http://{host}; }} }}\n");
    }
    lines
}

/// Starts HAProxy for a workload. Returns `None` if it takes no part: it serves no files, its gzip has no levels, and
/// Varnish takes its place as a cache.
pub(crate) fn start_haproxy(work: Work, origin: &Origin) -> Option<Haproxy> {
    let address = ports::free();
    let mut bind = address.to_string();
    if work.is_over_tls() {
        bind += &format!(" ssl crt {} alpn h2,http/1.1", origin.certificate.display());
    }
    if work.is_over_tls() && work.job == Job::ManySites {
        bind += &format!(" crt {}", origin.site_certificates().display());
    }
    if let Some(group) = work.group {
        bind += &format!(" curves {}", group.name());
    }
    let (forward, reuse) = ("option forwardfor", "http-reuse always");
    let (mode, frontend, backend, of_server) = match work.job {
        Job::Forward | Job::Distant => ("http", vec![forward], reuse, ""),
        Job::ManySites => ("http", vec![forward, "use_backend %[req.hdr(host)]"], reuse, ""),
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
        Job::Gzip | Job::Limit | Job::Cache | Job::Pair | Job::Files | Job::ManyFiles(_) => return None,
    };
    // The default of Evenkeel for the nodes of a site.
    let of_server = if work.job == Job::ManySites {
        "inter 5s"
    } else {
        of_server
    };
    let server = |node: &SocketAddr| format!("\nserver node-{} {node} check maxconn 1024 {of_server}", node.port());
    let mut backend = backend.to_owned() + &origin.nodes(work).iter().map(server).collect::<String>();
    if work.job == Job::ManySites {
        let of_site = |host: String| format!("\nbackend {host}\n{backend}");
        let of_sites: String = many_sites::hosts().map(of_site).collect();
        backend += &of_sites;
    }
    let global = if work.job == Job::Distant {
        "tune.h2.initial-window-size 8388608"
    } else {
        ""
    };
    let (workers, frontend) = (work.workers.to_string(), frontend.join("\n"));
    let values = [
        ("WORKERS", &*workers),
        ("GLOBAL", global),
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

/// Starts Varnish in front of the first node, with a fixed number of threads and without the log of each request.
pub(crate) fn start_varnish(program: &Path, work: Work, origin: &Origin) -> (SocketAddr, Process) {
    const LOG_TAGS: &str = "-Begin,-End,-Link,-Timestamp,-ReqStart,-ReqMethod,-ReqURL,-ReqProtocol,-ReqHeader,\
        -ReqUnset,-ReqAcct,-RespProtocol,-RespStatus,-RespReason,-RespHeader,-RespUnset,-VCL_call,-VCL_return,-Hit,\
        -Filters";

    let address = ports::free();
    let folder = tempfile::tempdir().expect("can create a temporary folder");
    let process = Spawn::on_core("varnish", program, Signal::TERM, work.bound_to(PROXY_CORE))
        .args(["-F", "-j", "none", "-T", "none", "-s", "malloc,256m"])
        .args(["-a", &address.to_string(), "-b", &origin.nodes(work)[0].to_string()])
        .args([
            "-p",
            "thread_pools=1",
            "-p",
            "thread_pool_min=200",
            "-p",
            "thread_pool_max=200",
        ])
        .args(["-p", &format!("vsl_mask={LOG_TAGS}"), "-n"])
        .arg(folder.path().join("varnish"))
        .start(folder);
    (address, process)
}

fn fill<const N: usize>(template: &str, values: [(&str, &str); N]) -> String {
    values
        .iter()
        .fold(template.to_owned(), |text, (name, value)| text.replace(name, value))
}
