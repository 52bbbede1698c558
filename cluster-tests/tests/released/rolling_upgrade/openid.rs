//! Users who have logged in at an OpenID provider while the release ran. The provider is a test node.

use std::fs;
use std::sync::{Mutex, OnceLock};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::raw::Response;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for};
use evenkeel::sys;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::cluster::OVER_HTTPS;
use super::{Case, Cluster, Machine};

/// The first site names its user, and the second one admits everybody without saying so.
const HOSTS: [&str; 2] = ["board.test", "lobby.test"];

pub(super) struct OpenId {
    apps: [TestNode; 2],
    provider: TestNode,
    key: EcdsaKeyPair,
    secret: NamedTempFile,
    /// The cookies of Ada at both sites, from the release.
    sessions: OnceLock<[String; 2]>,
    /// Her latest cookie for the first site, from a peer of any version.
    latest_session: Mutex<Option<String>>,
}

fn cookie_of(response: &Response) -> String {
    let cookie = response.field("set-cookie").and_then(|value| value.split(';').next());
    format!("{OVER_HTTPS}Cookie: {}\r\n", cookie.expect("a cookie"))
}

impl OpenId {
    pub(super) fn start() -> Self {
        let case = Self {
            apps: HOSTS.map(TestNode::start),
            provider: TestNode::start("provider"),
            key: EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("a key"),
            secret: NamedTempFile::new().expect("a temporary file"),
            sessions: OnceLock::new(),
            latest_session: Mutex::default(),
        };
        fs::write(&case.secret, "secret").expect("can write the secret");

        let url = case.issuer();
        let metadata = json!({
            "issuer": url, "authorization_endpoint": format!("{url}/authorize"),
            "token_endpoint": format!("{url}/token"), "jwks_uri": format!("{url}/keys"),
        });
        case.publish("/.well-known/openid-configuration", &metadata);
        let (x, y) = case.key.public_key().as_ref()[1..].split_at(32);
        let [x, y] = [x, y].map(|number| URL_SAFE_NO_PAD.encode(number));
        let key = json!({ "kty": "EC", "crv": "P-256", "kid": "1", "x": x, "y": y });
        case.publish("/keys", &json!({ "keys": [key] }));
        case
    }

    fn issuer(&self) -> String {
        format!("http://{}", self.provider.address())
    }

    fn publish(&self, path: &str, document: &Value) {
        let body = document.to_string();
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        self.provider.set_behavior(path, Behavior::raw(response, Then::Close));
    }

    fn sign(&self, claims: &Value) -> String {
        let parts = [&json!({ "alg": "ES256", "kid": "1" }), claims];
        let message = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.key.sign(&SystemRandom::new(), message.as_bytes());
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature.expect("a signature")))
    }

    /// Logs in with an account that has the name `ada`. The login begins at one peer, and ends at another.
    fn log_in(&self, [first, second]: [&Machine; 2], host: &str, account: &str) -> Result<String, String> {
        let page = format!("{OVER_HTTPS}Accept: text/html\r\n");
        let (redirect, _) = wait_for("the provider", WAIT_TIMEOUT, || {
            first.get(&format!("{host}/"), &page, 303).ok()
        });
        let location = redirect.field("location").expect("a redirect to the provider");
        let parameter = |name| location.split('&').find_map(|pair| pair.strip_prefix(name));

        let claims = json!({
            "iss": self.issuer(), "aud": "peers", "sub": account, "preferred_username": "ada",
            "exp": sys::wall_now_ms() / 1_000 + 600, "nonce": parameter("nonce="),
        });
        let tokens = json!({ "access_token": "a", "id_token": self.sign(&claims) });
        self.publish("/token", &tokens);

        let state = parameter("state=").expect("a state");
        let callback = format!("{host}/.evenkeel/callback?state={state}&code=c");
        Ok(cookie_of(&second.get(&callback, &cookie_of(&redirect), 303)?))
    }
}

impl Case for OpenId {
    fn settings(&self, _: &Machine) -> String {
        let (issuer, secret) = (self.issuer(), self.secret.path());
        format!("[[oidc]]\nname = 'id'\nissuer = '{issuer}'\nclient_id = 'peers'\nsecret_file = {secret:?}\n")
    }

    fn catalog(&self, _: &[Machine]) -> String {
        let [board, lobby] = self.apps.each_ref().map(TestNode::address);
        format!(
            "
            [[site]]
            host = 'board.test'
            nodes = ['{board}']
            https = true
            login = {{ oidc = 'id', users = 'ada' }}

            [[site]]
            host = 'lobby.test'
            nodes = ['{lobby}']
            https = true
            login.oidc = 'id'
            "
        )
    }

    fn prepare(&self, cluster: &Cluster) {
        let peers = [&cluster.machines[0]; 2];
        let sessions = HOSTS.map(|host| self.log_in(peers, host, "account-1").expect("a login"));
        self.sessions.set(sessions).expect("there is one upgrade");
    }

    fn send_permitted(&self, machine: &Machine) -> Result<(), String> {
        for (host, session) in HOSTS.iter().zip(self.sessions.get().expect("the case is prepared")) {
            machine.get(&format!("{host}/"), session, 200)?;
        }
        let latest = sys::lock(&self.latest_session).clone();
        if let Some(session) = latest {
            machine.get("board.test/", &session, 200)?;
        }
        Ok(())
    }

    fn before_stop(&self, cluster: &Cluster, peer: usize) {
        // After the first upgrade, these have different versions.
        let [new, old] = [&cluster.machines[0], &cluster.machines[peer]];
        for peers in [[new, old], [old, new]] {
            let session = self.log_in(peers, HOSTS[0], "account-1").expect("a login");
            *sys::lock(&self.latest_session) = Some(session);
        }
    }

    fn expect_afterwards(&self, cluster: &mut Cluster) {
        for machine in &cluster.machines {
            self.send_permitted(machine).expect("the sessions are valid");
            let renamed = self.log_in([machine; 2], HOSTS[0], "account-2");
            assert!(
                renamed.as_ref().is_err_and(|error| error.contains("403 in place")),
                "{renamed:?}"
            );
        }
        cluster.wait_for_problem("login_for_everybody", "lobby", true);
    }
}
