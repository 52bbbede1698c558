//! Requests, `explain` and `apply` agree on what client certificates protect at other listeners.

use std::fs;

use cluster_tests::certificates::Authority;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use tempfile::TempDir;

use super::{apply, start};

const REFUSAL: &str =
    "The listener rejects the request with 403: this site is served only to clients with certificates";

struct Bank {
    peer: Peer,
    authority: Authority,
    pool: String,
    _node: TestNode,
    _folder: TempDir,
}

impl Bank {
    /// Starts a peer whose listener `mutual` has a certificate for `bank.test`, and `https` one for `www.test`. The
    /// listeners `web` and `mutual` get the further `keys`.
    fn start(keys: &str) -> Self {
        let (authority, node) = (Authority::new(), TestNode::start("bank"));
        let folder = tempfile::tempdir().expect("a temporary folder");
        let ca = authority.write(folder.path());
        let [bank, www] = ["bank.test", "www.test"].map(|host| {
            let file = folder.path().join(host);
            fs::write(&file, authority.issue_for_days(&[host], 30)).expect("can write the certificate");
            file
        });

        let pool = format!("[[pool]]\nname = 'bank'\nnodes = ['{}']\n", node.address());
        let peer = start(&format!(
            r"{keys}

            [[listener]]
            name = 'https'
            listen = '127.0.0.1:0'
            tls.certificates.certificate_file = {www:?}

            [[listener]]
            name = 'mutual'
            listen = '127.0.0.1:0'
            tls.certificates.certificate_file = {bank:?}
            tls.client_certificates.ca_file = {ca:?}
            {keys}

            {pool}"
        ));
        Self {
            peer,
            authority,
            pool,
            _node: node,
            _folder: folder,
        }
    }

    fn apply(&self, sections: &str) -> Result<String, String> {
        apply(&self.peer, "--yes", &format!("{}{sections}", self.pool))
    }

    /// Returns the status that a client without a certificate gets, and checks that `explain` agrees.
    #[track_caller]
    fn status(&self, listener: &str, host: &str) -> u16 {
        let address = self.peer.listener(listener);
        let mut client = match listener {
            "https" => RawClient::connect_tls(address, &self.authority.client("www.test")),
            _ => RawClient::connect(address),
        };
        let response = client.request(format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n"));
        let status = response.expect("the peer responds").status;

        let explanation = self.peer.explain(&format!("http://{host}/ --listener {listener}"));
        assert_eq!(explanation.contains(REFUSAL), status == 403, "{status}: {explanation}");
        status
    }
}

#[test]
fn the_pool_of_a_listener_with_client_certificates_is_refused_at_a_listener_without_tls() {
    let bank = Bank::start("pool = 'bank'");
    assert_eq!(bank.status("web", "any.test"), 403);
    assert!(!bank.peer.get("/api/v1/problems").text().contains("second_way"));

    let consent = "[[route]]\nname = 'meant'\nwhen.listener = 'web'\nthen.second_way = true\n";
    bank.apply(consent).unwrap();
    assert_eq!(bank.status("web", "any.test"), 200);
}

#[test]
fn a_site_that_other_listeners_refuse_has_no_second_way_through_them() {
    let bank = Bank::start("");
    let site = |host: &str| format!("[[site]]\nhost = {host}\npool = 'bank'\n");
    let protected = site("['bank.test', 'alias.test']");

    bank.apply(&protected).unwrap();
    for listener in ["web", "https"] {
        let statuses = ["bank.test", "alias.test", "other.test"].map(|host| bank.status(listener, host));
        assert_eq!(statuses, [403, 403, 404], "{listener}");
    }

    let plain_route = "[[route]]\nname = 'a'\nwhen = { path = '/a', scheme = 'http' }\nthen.pool = 'bank'\n";
    for open in [site("'plain.test'"), site("'www.test'"), plain_route.to_owned()] {
        let error = bank.apply(&format!("{protected}{open}")).unwrap_err();
        assert!(error.contains("the client certificates"), "{open}{error}");
    }
    // The pattern also matches hosts for which there is no certificate.
    let error = bank.apply(&site("'*.test'")).unwrap_err();
    assert!(error.contains("https://bank.test/"), "{error}");

    // HTTPS serves this site to everybody.
    bank.apply(&site("['www.test', 'alias.test']")).unwrap();
    assert_eq!(
        ["www.test", "alias.test"].map(|host| bank.status("web", host)),
        [200; 2]
    );
}
