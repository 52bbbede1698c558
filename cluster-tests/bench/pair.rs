//! Starts two proxies in a row, with encryption between them. The first one has the clients, and the second one the
//! nodes.

use std::path::Path;

use cluster_tests::nginx::{Nginx, Shape};
use cluster_tests::peer::Peer;
use cluster_tests::ports;
use cluster_tests::settings::Settings;

/// Starts a peer with the listener of the settings, and one in the private region of their nodes.
pub(crate) fn start_peers(binary: &Path, settings: &Settings) -> [Peer; 2] {
    let links = [ports::free(), ports::free()].map(|address| address.to_string());
    [("near", &links[0]), ("far", &links[1])].map(|(id, link)| {
        let mut own = settings.clone().peer_line(format!("id = {id:?}\nregion = {id:?}\ncarry_to = [\"127.0.0.1\"]"));
        own.pools[0].nodes.iter_mut().for_each(|node| node.lines.push("region = \"far\"".to_owned()));
        let sections = format!(
            "[[region]]\nname = \"far\"\nprivate = true\n[cluster]\nlisten = {link:?}\nseeds = {links:?}\ntraffic_port = {}",
            ports::free().port()
        );
        Peer::start_binary(binary, &own.listener_line(sections))
    })
}

/// Starts an nginx that forwards to another one over kept TLS connections, which has the nodes of the settings.
pub(crate) fn start_nginxes(program: &Path, settings: &Settings, certificate: &Path) -> [Nginx; 2] {
    let second = settings.clone().over_tls(certificate).with_own_ports();
    let (second, address) = (Nginx::start_front_with(program, &second, Shape::Worker), ports::free());
    let lines = format!(
        "upstream far {{ server {}; keepalive 64; keepalive_requests 1000000; }}\n\
         server {{ listen {address} backlog=4096; location / {{ proxy_pass https://far; proxy_ssl_protocols TLSv1.3;\n\
         proxy_http_version 1.1; proxy_set_header Connection \"\"; proxy_set_header Host $http_host;\n\
         proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; proxy_max_temp_file_size 0; }} }}",
        second.address()
    );
    [Nginx::start_http_with(program, (&lines, address), Shape::Worker, settings.core), second]
}
