//! Starts Evenkeel for a workload, with its default settings apart from those that the workload needs.

use std::path::Path;

use cluster_tests::peer::Peer;
use cluster_tests::ports;
use cluster_tests::settings::{Pool, Settings};

use crate::origin::Origin;
use crate::work::{FileSetup, Job, Work};
use crate::{PROXY_CORE, many_sites};

/// The name of the listener and of its pool.
pub(crate) const NAME: &str = "bench";

/// Starts one peer, or two in a row. The first has the clients. `logs` is the folder for the access log.
pub(crate) fn start_peers(binary: &Path, work: Work, workers: u32, origin: &Origin, logs: &Path) -> Vec<Peer> {
    let (protocol, check) = match work.job {
        Job::Relay => ("tcp", "{ type = \"tcp\" }"),
        _ => ("http", "{ type = \"http\", path = \"/health\" }"),
    };
    let pool = Pool::new(NAME)
        .checked(check)
        .line("strategy = \"round_robin\"")
        .nodes(origin.nodes(work));
    let settings = Settings {
        core: work.bound_to(PROXY_CORE),
        ..Settings::default()
    };
    let settings = settings.peer_line(format!("workers = {workers}")).serve(protocol, pool);
    let settings = if work.is_over_tls() && work.job != Job::ManySites {
        settings.over_tls(&origin.certificate)
    } else {
        settings
    };
    let settings = match work.job {
        Job::Forward | Job::Relay | Job::Distant => settings,
        Job::ManySites => settings.listener_line(site_settings(work, origin)),
        Job::Site => settings.listener_line(format!(
            "access_log = {{ format = \"combined\", to = \"file:{}/log\" }}",
            logs.display()
        )),
        Job::Gzip => settings.listener_line("compression = { algorithms = [\"gzip\"], level = 4 }"),
        Job::Limit => settings.listener_line(
            r#"
            [[route]]
            name = "limit"
            then.rate_limit.rate = "1000000/s"
            "#,
        ),
        Job::Cache => settings.listener_line(
            r#"
            [[route]]
            name = "cache"
            then.cache = true
            "#,
        ),
        Job::Http2Nodes | Job::Grpc => settings.pool_line("http2 = true"),
        Job::Files | Job::ManyFiles(_) => settings.pool_line(format!(
            r#"
            [[files]]
            name = "www"
            root = {:?}

            [[route]]
            name = "files"
            then.files.folder = "www"
            "#,
            origin.root(work).expect("the folder is mounted")
        )),
        Job::Pair => return start_pair(binary, &settings).into(),
    };

    if work.job == Job::ManyFiles(FileSetup::Sandbox) {
        return vec![Peer::start_without_openat2(binary, &settings)];
    }
    vec![Peer::start_binary(binary, &settings)]
}

/// Returns the lines that give a listener many sites. Their nodes have the default health check.
fn site_settings(work: Work, origin: &Origin) -> String {
    let mut lines = String::new();
    if work.is_over_tls() {
        for host in many_sites::hosts() {
            let file = origin.site_certificates().join(format!("{host}.pem"));
            lines += &format!("[[listener.tls.certificates]]\ncertificate_file = {file:?}\n");
        }
    }

    let nodes: Vec<String> = origin.nodes(work).iter().map(ToString::to_string).collect();
    for host in many_sites::hosts() {
        lines += &format!("[[site]]\nhost = {host:?}\nnodes = {nodes:?}\n");
    }
    lines
}

/// Starts a peer with the listener of the settings, and one in the private region of their nodes.
fn start_pair(binary: &Path, settings: &Settings) -> [Peer; 2] {
    let links = [ports::free(), ports::free()].map(|address| address.to_string());
    [("near", &links[0]), ("far", &links[1])].map(|(id, link)| {
        let mut own = settings
            .clone()
            .peer_line(format!("id = {id:?}\nregion = {id:?}\ncarry_to = [\"127.0.0.1\"]"));
        own.pools[0]
            .nodes
            .iter_mut()
            .for_each(|node| node.lines.push("region = \"far\"".to_owned()));
        let sections = format!(
            r#"
            [[region]]
            name = "far"
            private = true

            [cluster]
            listen = {link:?}
            seeds = {links:?}
            traffic_port = {}
            "#,
            ports::free().port()
        );
        Peer::start_binary(binary, &own.listener_line(sections))
    })
}
