//! The nodes behind the proxies, and the files that proxies and clients need.

use std::cell::OnceCell;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use cluster_tests::certificates::Authority;
use cluster_tests::nghttpd::{Nghttpd, grpc_message};
use cluster_tests::nginx::Nginx;
use cluster_tests::pattern::Pattern;
use cluster_tests::ports;
use cluster_tests::raw::TlsClient;
use evenkeel::sys;
use rustls::crypto::SupportedKxGroup;
use rustls::crypto::aws_lc_rs::kx_group;
use rustls::version::TLS13;
use tempfile::TempDir;

use crate::many_files::{self, OverlayMount};
use crate::work::{FileSetup, Job, TlsGroup, UPLOAD_PATH, Work};
use crate::{bulk_node, many_sites};

/// Number of nodes behind each proxy.
const NODES: usize = 2;

/// The nodes: nginx with one worker, and nghttpd for HTTP/2.
pub(crate) struct Origin {
    nodes: Vec<Nginx>,
    http2_nodes: Vec<Nghttpd>,
    grpc_nodes: Vec<Nghttpd>,
    authority: Authority,
    /// The certificate and private key of the proxies.
    pub(crate) certificate: PathBuf,
    /// The folder with the static files, and with the bodies that clients send.
    pub(crate) files: PathBuf,
    /// These are made when a workload first needs them.
    bulk_node: OnceCell<SocketAddr>,
    overlay: OnceCell<Option<OverlayMount>>,
    many_files: OnceCell<PathBuf>,
    site_certificates: OnceCell<PathBuf>,
    folder: TempDir,
}

impl Origin {
    /// Starts the nodes, bound to this core.
    pub(crate) fn start(core: usize) -> Self {
        let (authority, folder) = (
            Authority::new(),
            tempfile::tempdir().expect("can create a temporary folder"),
        );
        let certificate = authority.issue_in_one(folder.path(), &["bench.test", "127.0.0.1"]);
        let files = folder.path().join("www");
        write_files(&files);
        let nodes = (0..NODES).map(|_| start_node(&files, core)).collect();
        let start = |arguments| {
            (0..NODES)
                .map(|_| Nghttpd::start(arguments, None, Some(core)))
                .collect()
        };
        let (http2_nodes, grpc_nodes) = (start(&[]), start(&["--no-content-length", "--trailer=grpc-status: 0"]));
        Self {
            nodes,
            http2_nodes,
            grpc_nodes,
            authority,
            certificate,
            files,
            bulk_node: OnceCell::new(),
            overlay: OnceCell::new(),
            many_files: OnceCell::new(),
            site_certificates: OnceCell::new(),
            folder,
        }
    }

    /// Returns the addresses of the nodes for a workload.
    pub(crate) fn nodes(&self, work: Work) -> Vec<SocketAddr> {
        match work.job {
            Job::Http2Nodes => self.http2_nodes.iter().map(Nghttpd::address).collect(),
            Job::Grpc => self.grpc_nodes.iter().map(Nghttpd::address).collect(),
            Job::Distant => vec![*self.bulk_node.get_or_init(bulk_node::start)],
            _ => self.nodes.iter().map(Nginx::address).collect(),
        }
    }

    /// Returns the file with the body of the requests of a workload, if they have one.
    pub(crate) fn request_body(&self, work: Work) -> Option<PathBuf> {
        match work.path {
            UPLOAD_PATH => Some(self.files.join("64k")),
            _ => (work.job == Job::Grpc).then(|| self.files.join("call.grpc")),
        }
    }

    /// Returns the folder whose files the proxies serve in a workload; `None` if it cannot be mounted.
    pub(crate) fn root(&self, work: Work) -> Option<&Path> {
        let Job::ManyFiles(setup) = work.job else {
            return Some(&self.files);
        };

        let plain = self.many_files.get_or_init(|| {
            let root = self.folder.path().join("many");
            many_files::write(&root);
            root
        });
        if setup != FileSetup::Overlay {
            return Some(plain);
        }
        let overlay = self.overlay.get_or_init(|| OverlayMount::new(plain)).as_ref()?;
        Some(&overlay.0)
    }

    /// Returns the folder with the certificates of many sites.
    pub(crate) fn site_certificates(&self) -> &Path {
        self.site_certificates.get_or_init(|| {
            let folder = self.folder.path().join("sites");
            many_sites::write_certificates(&self.authority, &folder);
            folder
        })
    }

    /// Returns the file with the script for wrk, if the workload needs one.
    pub(crate) fn wrk_script(&self, work: Work) -> Option<PathBuf> {
        let script = match work.job {
            Job::ManyFiles(_) => many_files::wrk_script(),
            Job::ManySites => many_sites::wrk_script(),
            _ => return None,
        };

        // Otherwise, each run would request the same ones in the same order.
        let seed = format!("math.randomseed({})", sys::wall_now_ms());
        let file = self.folder.path().join("wrk.lua");
        fs::write(&file, format!("{seed}\n{script}\n")).expect("can write a temporary file");
        Some(file)
    }

    /// Returns the TLS settings for the clients of a workload.
    pub(crate) fn client(&self, work: Work) -> TlsClient {
        let group: &'static dyn SupportedKxGroup = match work.group {
            Some(TlsGroup::X25519) | None => kx_group::X25519,
            Some(TlsGroup::P384) => kx_group::SECP384R1,
            Some(TlsGroup::X25519MlKem768) => kx_group::X25519MLKEM768,
        };
        TlsClient::offering(&self.authority.pem(), &work.host(), &TLS13, &[group])
    }
}

fn write_files(folder: &Path) {
    fs::create_dir(folder).expect("can create a folder in the temporary folder");
    let write = |name: &str, content: &[u8]| fs::write(folder.join(name), content).expect("can write a temporary file");
    for (name, kibibytes) in [("10k", 10), ("page", 16), ("64k", 64), ("200k", 200), ("1m", 1_024)] {
        write(name, &Pattern::shared().body(kibibytes << 10));
    }
    write("small", &[b'n'; 128]);
    write("call.grpc", &grpc_message());
    write("text.html", &product_list().as_bytes()[..50 << 10]);
}

/// Returns HTML that compresses like that of a shop: the same markup around random words.
fn product_list() -> String {
    let mut rng = fastrand::Rng::with_seed(1);
    let words: Vec<String> = (0..800)
        .map(|_| (0..rng.usize(2..10)).map(|_| rng.lowercase()).collect())
        .collect();
    let product = |number: u32| {
        let text: Vec<&str> = (0..12).map(|_| words[rng.usize(..words.len())].as_str()).collect();
        let (name, text) = (text[0], text.join(" "));
        format!("<li class=\"product\"><a href=\"/products/{number}-{name}\">{name}</a><p>{text}</p></li>\n")
    };
    (0..1_000).map(product).collect()
}

fn start_node(files: &Path, core: usize) -> Nginx {
    let address = ports::free();
    // `return` would respond before the body has arrived. `proxy_pass` reads all of it first.
    let lines = format!(
        "open_file_cache max=100; tcp_nopush on;\n\
         upstream itself {{ server {address}; keepalive 64; keepalive_requests 1000000; }}\n\
         server {{ listen {address} backlog=8192; root {};\n\
         location = /small {{ return 200 \"{}\"; }}\n\
         location /cached/ {{ alias {0}/; add_header Cache-Control max-age=3600; add_header X-Fetch $request_id; }}\n\
         location = /health {{ return 200 \"up\\n\"; }}\n\
         location = /text.html {{ default_type text/html; }}\n\
         location = /page {{ default_type text/html; add_header Cache-Control \"private, max-age=0\";\n\
         add_header Vary Cookie; add_header X-Content-Type-Options nosniff;\n\
         add_header Content-Security-Policy \"default-src 'self'; img-src *\";\n\
         add_header Set-Cookie \"visit=4f1c9a7be2d84c03; Path=/; Secure; HttpOnly\"; }}\n\
         location = {UPLOAD_PATH} {{ client_body_buffer_size 128k; proxy_pass http://itself/small;\n\
         proxy_http_version 1.1; proxy_pass_request_body off; proxy_set_header Content-Length \"\";\n\
         proxy_set_header Connection \"\"; }} }}",
        files.display(),
        "n".repeat(128),
    );
    Nginx::start_http_on(&lines, address, Some(core))
}
