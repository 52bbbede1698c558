//! A site that needs client certificates is served to no client without one, at any port.

use std::fs;

use cluster_tests::certificates::Authority;
use cluster_tests::ports;
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;

use super::{SharingPeers, WEB, is_closed};

#[test]
fn neither_port_serves_a_site_with_client_certificates_to_others() {
    let authority = Authority::new();
    let https = ports::free();
    let mut cluster = SharingPeers::prepare(&[WEB]);
    let (certificate, clients) = (cluster.path("bank.pem"), cluster.path("clients.pem"));
    fs::write(&certificate, authority.issue_for_days(&["bank.test"], 30)).unwrap();
    fs::write(&clients, authority.issue(&["teller.test"]).0).unwrap();
    cluster.files[0] += &format!(
        "[[listener]]\nname = 'https'\nlisten = '{https}'\ntls.certificates.certificate_file = {certificate:?}\n"
    );
    cluster.start_all();

    let nodes = cluster.nodes();
    let sites = format!(
        "[[route]]\nname = 'one-node-for-all'\nthen.second_way = true\n\
         [[site]]\nhost = ['bank.test', 'alias.test']\n{nodes}[[site]]\nhost = 'plain.test'\n{nodes}\
         [[route]]\nname = 'open'\nwhen = {{ host = 'bank.test', path = '/open', scheme = 'http' }}\nthen.pool = 'app'\n"
    );
    let over_http = |cluster: &SharingPeers| {
        ["bank.test/", "alias.test/", "plain.test/", "bank.test/open"].map(|url| {
            let (host, path) = url.split_once('/').unwrap();
            let mut client = RawClient::connect(cluster.peers[0].listener("web"));
            let response = client.request(format!("GET /{path} HTTP/1.1\r\nHost: {host}\r\n\r\n"));
            response.unwrap().status
        })
    };
    let guarded = [403, 403, 200, 200];
    let listener = "[[shared.listener]]\nname = 'https'\n";
    let open = cluster.apply(&format!("{sites}{listener}via = false\n"));
    wait_until("the sites", || over_http(&cluster) == [200; 4]);

    // The machine has no `ca_file`, and the last good form has no restriction.
    cluster.force(&format!("{sites}{listener}tls.client_certificates = {{}}\n"));
    wait_until("the closed port", || is_closed(https) && over_http(&cluster) == guarded);
    cluster.reboot(0);
    assert!(is_closed(https));
    assert_eq!(over_http(&cluster), guarded);

    cluster.roll_back_to(&open);
    wait_until("the open port", || !is_closed(https) && over_http(&cluster) == [200; 4]);

    cluster.files[0] += &format!("tls.client_certificates.ca_file = {clients:?}\n");
    cluster.reload(0);
    wait_until("the machine's own restriction", || over_http(&cluster) == guarded);
    assert!(!is_closed(https));
}
