//! Runs Debian's nginx, as an upstream node that serves files, or as a proxy instead of a peer.

use std::fmt::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rustix::process::Signal;

use crate::pattern::Pattern;
use crate::process::{Process, Spawn};
use crate::raw::get_once;
use crate::settings::{Listener, Pool, Settings};
use crate::wait::WAIT_TIMEOUT;
use crate::{need, ports};

/// The module for TCP proxying, from Debian's package `libnginx-mod-stream`.
pub const STREAM_MODULE: &str = "/usr/lib/nginx/modules/ngx_stream_module.so";

/// A running nginx.
#[derive(Debug)]
pub struct Nginx {
    address: SocketAddr,
    process: Process,
}

impl Nginx {
    /// Starts a node with the files `/1k`, `/64k` and `/1m`, which contain the shared pattern and are also available
    /// below `/static/`. `/health` is the health check, and `/` returns the name.
    pub fn start_node(name: &str) -> Self {
        let address = ports::free();
        let program = need::program("nginx");
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let www = folder.path().join("www");
        std::fs::create_dir(&www).expect("can create a folder in the temporary folder");
        for (file, length) in [("1k", 1 << 10), ("64k", 64 << 10), ("1m", 1 << 20)] {
            std::fs::write(www.join(file), Pattern::shared().body(length)).expect("can write to the temporary folder");
            // nginx derives the ETag from the modification time. A fixed time gives a file the same ETag on every node.
            let written = std::fs::File::options()
                .write(true)
                .open(www.join(file))
                .expect("can open the file");
            written
                .set_modified(UNIX_EPOCH + Duration::from_secs(1_000_000_000))
                .expect("can set the modification time");
        }
        let server = format!(
            "server {{ listen {address} backlog=4096; root {}; etag on; add_header Node {name};\n\
             location = / {{ return 200 \"{name}\\n\"; }}\n\
             location = /health {{ return 200 \"up\\n\"; }} location /static/ {{ alias {}/; }} }}",
            www.display(),
            www.display(),
        );
        let mut node = Self {
            address,
            process: start(&program, folder, None, &configuration(&server, "")),
        };
        node.process
            .wait_log("an answer", WAIT_TIMEOUT, |_| get_once(address, "/health"));
        node
    }

    /// Starts a node that accepts only TLS and responds to `/health` with this text.
    pub fn start_tls(certificate: &Path, key: &Path, health: &str) -> Self {
        let address = ports::free();
        let (certificate, key) = (certificate.display(), key.display());
        let server = format!(
            "server {{ listen {address} ssl; ssl_certificate {certificate}; ssl_certificate_key {key};\n\
             location = /health {{ return 200 '{health}'; }} }}"
        );
        Self::start_http(&server, address)
    }

    /// Starts a proxy with these settings.
    pub fn start_front(settings: &Settings) -> Self {
        let (mut http, mut stream) = (String::new(), String::new());
        for pool in &settings.pools {
            let (text, proxies) = match settings.listeners.iter().find(|listener| listener.pool == pool.name) {
                Some(listener) if listener.protocol == "tcp" => (&mut stream, stream_server(listener)),
                Some(listener) => (&mut http, http_server(listener)),
                None => continue,
            };
            writeln!(
                text,
                "upstream {} {{ {} }}\n{proxies}",
                pool.name,
                upstream(pool, proxies.contains("location"))
            )
            .expect("writing to a string cannot fail");
        }
        assert!(
            stream.is_empty() || Path::new(STREAM_MODULE).exists(),
            "nginx without its stream module (libnginx-mod-stream) relays no TCP"
        );
        let address = settings
            .listeners
            .first()
            .expect("the settings contain a listener")
            .listen;
        Self::start_file(
            &need::program("nginx"),
            (&configuration(&http, &stream), address),
            settings.core,
        )
    }

    /// Starts a server with these lines in its `http` section, which listens at this address.
    pub fn start_http(lines: &str, address: SocketAddr) -> Self {
        Self::start_http_on(lines, address, None)
    }

    /// Starts a server like [`Self::start_http`], bound to a core if one is given.
    pub fn start_http_on(lines: &str, address: SocketAddr, core: Option<usize>) -> Self {
        Self::start_file(&need::program("nginx"), (&configuration(lines, ""), address), core)
    }

    /// Starts this program of nginx with a whole configuration that listens at this address, bound to a core if one is
    /// given. Relative paths are in a temporary folder.
    pub fn start_file(program: &Path, (configuration, address): (&str, SocketAddr), core: Option<usize>) -> Self {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let mut server = Self {
            address,
            process: start(program, folder, core, configuration),
        };
        server.process.wait_log("an open port", WAIT_TIMEOUT, |_| {
            std::net::TcpStream::connect(address).ok()
        });
        server
    }

    /// Returns the address of the first listener.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }
}

fn upstream(pool: &Pool, keep: bool) -> String {
    let mut text = String::new();
    for node in &pool.nodes {
        let backup = if node.lines.iter().any(|line| line == "backup = true") {
            " backup"
        } else {
            ""
        };
        let _ = write!(text, "server {}{backup} max_fails=1 fail_timeout=1s; ", node.address);
    }
    if keep {
        text.push_str("keepalive 64; keepalive_requests 1000000;");
    }
    text
}

fn http_server(listener: &Listener) -> String {
    format!(
        "server {{ listen {} backlog=4096{}; location / {{ proxy_pass http://{}; proxy_http_version \
            1.1;\nproxy_set_header Connection \"\"; proxy_set_header Host $http_host;\nproxy_set_header \
            X-Forwarded-For $proxy_add_x_forwarded_for; proxy_request_buffering off; proxy_max_temp_file_size \
            0;\nproxy_next_upstream error timeout http_502 http_503; }} }}",
        listener.listen,
        tls_settings(listener),
        listener.pool
    )
}

/// Returns the TLS settings for a server, which start in its `listen` line.
fn tls_settings(listener: &Listener) -> String {
    listener.tls.as_ref().map_or_else(String::new, |file| {
        let file = file.display();
        format!(" ssl http2; ssl_certificate {file}; ssl_certificate_key {file}; ssl_protocols TLSv1.2 TLSv1.3")
    })
}

fn stream_server(listener: &Listener) -> String {
    format!(
        "server {{ listen {} backlog=4096; proxy_pass {}; proxy_buffer_size 64k; }}",
        listener.listen, listener.pool
    )
}

/// Returns the configuration of a single process, so that a kill stops the whole server.
fn configuration(http: &str, stream: &str) -> String {
    let module = if stream.is_empty() {
        String::new()
    } else {
        format!("load_module {STREAM_MODULE};")
    };
    let temporary: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .iter()
        .map(|kind| format!("{kind}_temp_path {kind}; "))
        .collect();
    let streams = if stream.is_empty() {
        String::new()
    } else {
        format!("stream {{ access_log off; {stream} }}")
    };
    format!(
        "{module} daemon off; master_process off; pid pid; error_log stderr warn;\n\
         worker_rlimit_nofile 16384; events {{ worker_connections 8192; }}\n\
         http {{ access_log off; {temporary} client_max_body_size 0; keepalive_requests 10000000; sendfile on;\n\
         types {{ }} default_type application/octet-stream;\n{http} }}\n{streams}\n"
    )
}

fn start(program: &Path, folder: tempfile::TempDir, core: Option<usize>, configuration: &str) -> Process {
    let user = if rustix::process::geteuid().is_root() {
        "user root;"
    } else {
        ""
    };
    let file: PathBuf = folder.path().join("nginx.conf");
    std::fs::write(&file, format!("{user}\n{configuration}")).expect("can write to the temporary folder");
    Spawn::on_core("nginx", program, Signal::TERM, core)
        .args(["-e", "stderr", "-p"])
        .arg(folder.path())
        .arg("-c")
        .arg(&file)
        .start(folder)
}
