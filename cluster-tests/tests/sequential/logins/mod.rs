//! Logins in front of sites: passwords, OpenID Connect, JSON Web Tokens, and servers for forward authentication.

mod dashboard;
mod forward_auth;
mod openid;
mod passwords;
mod providers;
mod removed_users;
mod site_form;
mod tokens;

use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::binary;
use cluster_tests::certificates::Authority;
use cluster_tests::loopback::Loopback;
use cluster_tests::node::{SeenRequest, TestNode};
use cluster_tests::peer::Peer;
use cluster_tests::raw::{RawClient, Response};
use tempfile::TempDir;

const PASSWORD: &str = "correct horse battery";
const PAGE: &str = "Accept: text/html\r\n";

/// Peers in front of one application. The listener `https` has TLS. For the listener `web`, the test is a trusted
/// proxy.
struct Site {
    loopback: Loopback,
    sections: String,
    peers: Vec<Peer>,
    app: TestNode,
    folder: TempDir,
}

impl Site {
    /// Starts the peers. In `sections`, `FOLDER` stands for a folder with the file `secret`.
    fn start(peers: usize, sections: &str) -> Self {
        let (app, folder) = (
            TestNode::start("the wiki"),
            tempfile::tempdir().expect("a temporary folder"),
        );
        std::fs::write(folder.path().join("secret"), "client/secret+1\r\n").expect("can write the secret");
        let certificate = Authority::new().issue_in_one(folder.path(), &["127.0.0.1", "localhost"]);
        let sections = format!(
            r"
            [api]
            listen = '127.0.0.1:0'

            [[listener]]
            name = 'web'
            listen = '127.0.0.1:0'
            pool = 'wiki'
            trusted_proxies = ['127.0.0.1']

            [[listener]]
            name = 'https'
            listen = '127.0.0.1:0'
            pool = 'wiki'
            tls.certificates.certificate_file = {certificate:?}

            [[pool]]
            name = 'wiki'
            nodes = ['{}']
            {}
            ",
            app.address(),
            sections.replace("FOLDER", &folder.path().to_string_lossy())
        );
        let (loopback, program) = (Loopback::new(peers), binary::evenkeel());
        let peers = loopback.start(&vec![program.as_path(); peers], &sections);
        peers.iter().for_each(Peer::wait_for_first_commit);
        Self {
            loopback,
            sections,
            peers,
            app,
            folder,
        }
    }

    fn restart(&mut self, peer: usize) {
        self.peers[peer].process().kill();
        self.peers[peer] = Peer::await_ready_of(self.loopback.spawn(peer, &binary::evenkeel(), &self.sections));
    }

    #[track_caller]
    fn set_password(&self, user: &str, password: &str) {
        let output = self.peers[0].users(&["set", user], password);
        assert_eq!(output.out, format!("Set the password of {user}\n"), "{}", output.err);
    }

    fn url(&self, peer: usize, path: &str) -> String {
        format!("https://{}{path}", self.peers[peer].listener("https"))
    }

    fn get(&self, peer: usize, path: &str, fields: &str) -> Response {
        send(self.peers[peer].listener("web"), &format!("GET {path}"), fields, "")
    }

    /// Returns the last request for this path that the application has got.
    #[track_caller]
    fn seen(&self, path: &str) -> SeenRequest {
        let requests = self.app.seen().requests.into_iter();
        requests
            .rev()
            .find(|request| request.line.split(' ').nth(1) == Some(path))
            .expect("the node got the request")
    }
}

/// Sends a request for `wiki.test` that has arrived over HTTPS, unless `fields` say otherwise.
fn send(to: SocketAddr, line: &str, fields: &str, body: &str) -> Response {
    let defaults = [("Host: ", "wiki.test"), ("X-Forwarded-Proto: ", "https")].into_iter();
    let defaults = defaults
        .filter(|(name, _)| !fields.contains(name))
        .map(|(name, value)| format!("{name}{value}\r\n"));
    let (defaults, length) = (defaults.collect::<String>(), body.len());
    let request = format!("{line} HTTP/1.1\r\n{defaults}{fields}Content-Length: {length}\r\n\r\n{body}");
    RawClient::connect(to).request(request).expect("the peer responds")
}

fn basic(user: &str, password: &str) -> String {
    format!(
        "Authorization: Basic {}\r\n",
        STANDARD.encode(format!("{user}:{password}"))
    )
}
