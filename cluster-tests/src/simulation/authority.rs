//! A certificate authority for simulated peers. It speaks as much ACME (RFC 8555) as an order for one name needs, and
//! checks no signatures. It asks the holder of the floating address for the answer to its challenge.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use evenkeel::sys;
use evenkeel_control::certificates::SimulatedAuthority;
use evenkeel_core::tls::SharedTls;
use http::{Request, Response};
use rcgen::{CertificateParams, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm};
use serde_json::{Value, json};

use super::lock;
use super::machine::right_time_ms;
use super::segment::Segment;

pub(super) const URL: &str = "https://authority.test";
const LIFETIME: Duration = Duration::from_secs(600);
/// The beginning of a key of the curve P-256 in a request: a bit string of 65 bytes.
const KEY_HEADER: [u8; 4] = [0x03, 66, 0, 0x04];

/// The authority. Clones share its orders.
#[derive(Clone, Debug)]
pub(super) struct Authority {
    began: Instant,
    segment: Segment,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    orders: Vec<Order>,
    /// The answers of each running peer to challenges.
    answers: BTreeMap<usize, SharedTls>,
}

#[derive(Debug)]
struct Order {
    name: String,
    /// The result of the challenge, once it was checked.
    is_proven: Option<bool>,
    certificate: Option<String>,
}

impl Authority {
    pub(super) fn new(began: Instant, segment: Segment) -> Self {
        Self {
            began,
            segment,
            state: Arc::default(),
        }
    }

    /// Returns the authority as this peer reaches it.
    pub(super) fn seen_by(&self, peer: usize) -> Arc<dyn SimulatedAuthority> {
        Arc::new(Connection {
            authority: self.clone(),
            peer,
        })
    }

    /// Sets the answers that a peer gives to challenges; `None`: it does not run.
    pub(super) fn set_answers(&self, peer: usize, answers: Option<SharedTls>) {
        let mut state = lock(&self.state);
        state.answers.remove(&peer);
        state.answers.extend(answers.map(|answers| (peer, answers)));
    }

    /// Returns the number of certificates that were issued.
    pub(super) fn issued(&self) -> usize {
        lock(&self.state)
            .orders
            .iter()
            .filter(|order| order.certificate.is_some())
            .count()
    }

    /// Returns the body of a response, and its location.
    fn respond(&self, path: &str, payload: &Value) -> (String, String) {
        let State { orders, answers } = &mut *lock(&self.state);
        let (kind, number) = path[1..].split_once('/').unwrap_or((&path[1..], ""));
        if kind == "new-order" {
            let name = payload["identifiers"][0]["value"]
                .as_str()
                .expect("an order has a name")
                .to_owned();
            orders.push(Order {
                name,
                is_proven: None,
                certificate: None,
            });
        }
        let number = number.parse().unwrap_or(orders.len().saturating_sub(1));
        let body = match kind {
            "directory" => {
                let url = |path: &str| format!("{URL}/{path}");
                json!({ "newNonce": url("nonce"), "newAccount": url("account"), "newOrder": url("new-order") })
            }
            "nonce" | "account" => json!({}),
            "new-order" | "order" => orders[number].describe(number),
            "authorization" => {
                let (order, challenge) = (&orders[number], orders[number].describe_challenge(number));
                let identifier = json!({ "type": "dns", "value": order.name });
                json!({ "identifier": identifier, "status": challenge["status"], "challenges": [challenge] })
            }
            "challenge" => {
                let target = format!("/.well-known/acme-challenge/token{number}");
                let holder = self
                    .segment
                    .client_target(sys::now())
                    .and_then(|holder| answers.get(&holder));
                orders[number].is_proven =
                    Some(holder.and_then(|of| of.answer_to_request(target.as_bytes())).is_some());
                orders[number].describe_challenge(number)
            }
            "finalize" => {
                orders[number].certificate = Some(self.issue(&orders[number].name, number, &decode(&payload["csr"])));
                orders[number].describe(number)
            }
            "certificate" => return (orders[number].certificate.clone().unwrap_or_default(), String::new()),
            _ => unreachable!("the authority has named no path {path}"),
        };
        (body.to_string(), format!("{URL}/order/{number}"))
    }

    fn issue(&self, name: &str, number: usize, request: &[u8]) -> String {
        let at = request
            .windows(KEY_HEADER.len())
            .position(|bytes| bytes == KEY_HEADER)
            .expect("the request has a key");
        let key = RequestKey(&request[at + KEY_HEADER.len() - 1..][..65]);
        let mut certificate = CertificateParams::new([name.to_owned()]).expect("the name is valid");
        let since_1970 = Duration::from_millis(right_time_ms(sys::now() - self.began));
        certificate.not_before = rcgen::date_time_ymd(1970, 1, 1) + since_1970;
        certificate.not_after = certificate.not_before + LIFETIME;
        certificate.serial_number = Some((number as u64 + 1).into());
        let issuer = Issuer::new(
            CertificateParams::default(),
            KeyPair::generate().expect("can create a key"),
        );
        certificate
            .signed_by(&key, &issuer)
            .expect("can sign a certificate")
            .pem()
    }
}

impl Order {
    fn describe(&self, number: usize) -> Value {
        let status = match (self.is_proven, &self.certificate) {
            (None, _) => "pending",
            (Some(false), _) => "invalid",
            (Some(true), None) => "ready",
            (Some(true), Some(_)) => "valid",
        };
        let url = |kind: &str| format!("{URL}/{kind}/{number}");
        let (authorizations, finalize, certificate) = ([url("authorization")], url("finalize"), url("certificate"));
        json!({ "status": status, "authorizations": authorizations, "finalize": finalize, "certificate": certificate })
    }

    fn describe_challenge(&self, number: usize) -> Value {
        let status = self
            .is_proven
            .map_or("pending", |is_proven| if is_proven { "valid" } else { "invalid" });
        let error = json!({ "type": "urn:ietf:params:acme:error:unauthorized", "detail": "no answer" });
        let (url, token) = (format!("{URL}/challenge/{number}"), format!("token{number}"));
        let error = (self.is_proven == Some(false)).then_some(error);
        json!({ "type": "http-01", "url": url, "token": token, "status": status, "error": error })
    }
}

fn decode(text: &Value) -> Vec<u8> {
    URL_SAFE_NO_PAD
        .decode(text.as_str().unwrap_or_default())
        .expect("a peer sends base64url")
}

struct RequestKey<'a>(&'a [u8]);

impl PublicKeyData for RequestKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

struct Connection {
    authority: Authority,
    peer: usize,
}

impl SimulatedAuthority for Connection {
    fn respond(&self, request: &Request<Bytes>) -> Option<Response<Bytes>> {
        if self.authority.segment.is_unplugged(self.peer) {
            return None;
        }
        // Some requests have no body, and some no payload.
        let signed: Value = serde_json::from_slice(request.body()).unwrap_or_default();
        let payload = serde_json::from_slice(&decode(&signed["payload"])).unwrap_or_default();
        let (body, location) = self.authority.respond(request.uri().path(), &payload);
        let response = Response::builder()
            .header("replay-nonce", "nonce")
            .header("location", location);
        Some(response.body(body.into()).expect("the headers are valid"))
    }
}
