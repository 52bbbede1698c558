//! JSON Web Tokens. The test signs them itself, without the library that the peer uses.

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::wait::wait_until;
use evenkeel::sys;
use serde_json::{Value, json};

use super::Site;

pub(super) struct SigningKey(EcdsaKeyPair, &'static str);

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

impl SigningKey {
    pub(super) fn new(id: &'static str) -> Self {
        Self(
            EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("a key"),
            id,
        )
    }

    pub(super) fn public(&self) -> Value {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        json!({ "kty": "EC", "crv": "P-256", "kid": self.1, "x": encode(x), "y": encode(y) })
    }

    fn sign_text(&self, header: &str, claims: &str) -> String {
        let message = format!("{}.{}", encode(header), encode(claims));
        format!(
            "{message}.{}",
            encode(
                self.0
                    .sign(&SystemRandom::new(), message.as_bytes())
                    .expect("a signature")
            )
        )
    }

    /// Returns a token that is valid apart from these changes. `null` removes a value.
    pub(super) fn sign(&self, header: &Value, claims: &Value) -> String {
        let change = |mut base: Value, changes: &Value| {
            let object = base.as_object_mut().expect("an object");
            object.extend(changes.as_object().cloned().unwrap_or_default());
            object.retain(|_, value| !value.is_null());
            base.to_string()
        };
        let valid = json!({ "iss": "https://id.test", "aud": ["api", "other"], "sub": "ada", "exp": now_s() + 600 });
        self.sign_text(
            &change(json!({ "alg": "ES256", "kid": self.1 }), header),
            &change(valid, claims),
        )
    }
}

fn now_s() -> u64 {
    sys::wall_now_ms() / 1_000
}

fn invalid_tokens(key: &SigningKey) -> Vec<String> {
    let (none, valid) = (json!({}), key.sign(&json!({}), &json!({})));
    let [header, claims, signature] = valid.split('.').collect::<Vec<_>>()[..] else {
        panic!("{valid}")
    };
    let unsigned = |algorithm: &str| {
        format!(
            "{}.{claims}",
            encode(json!({ "alg": algorithm, "kid": "1" }).to_string())
        )
    };
    let public = hmac::Key::new(hmac::HMAC_SHA256, key.0.public_key().as_ref());
    let other = SigningKey::new("1");
    let wrong = [
        format!(
            "{}.{}",
            unsigned("HS256"),
            encode(hmac::sign(&public, unsigned("HS256").as_bytes()))
        ),
        format!("{}.", unsigned("none")),
        format!("{}.", unsigned("NoNe")),
        other.sign(&none, &none),
        other.sign(&json!({ "kid": null, "jwk": other.public() }), &none),
        format!(
            "{header}.{}.{signature}",
            other
                .sign(&none, &json!({ "sub": "root" }))
                .split('.')
                .nth(1)
                .expect("claims")
        ),
        format!("{header}.{claims}.{}", encode([0; 64])),
    ];
    let malformed = [
        ".".to_owned(),
        "..".to_owned(),
        "a.b.c".to_owned(),
        "%%%.%%%.%%%".to_owned(),
        "a".repeat(20_000),
        header.to_owned(),
        format!("{header}.{claims}"),
        format!("{header}.{claims}."),
        format!("{header}..{signature}"),
        format!(".{claims}.{signature}"),
        format!("{claims}.{header}.{signature}"),
        format!("{valid}."),
        format!("{valid}.a.b"),
        format!(".{valid}"),
        format!("{valid}=="),
        format!("{valid}AA"),
        format!("{valid} {valid}"),
        format!("\"{valid}\""),
        format!("{header}. {claims}.{signature}"),
        valid[..valid.len() - 4].to_owned(),
        key.sign(&none, &json!({ "padding": "a".repeat(16_000) })),
    ];
    let claims = String::from_utf8(URL_SAFE_NO_PAD.decode(claims).expect("base64")).expect("text");
    let deep = "[".repeat(2_000);
    let headers = [
        "",
        "null",
        "[]",
        "{}",
        "{\"alg\":\"ES256\"",
        "{\"alg\":\"none\",\"alg\":\"ES256\"}",
        &deep,
    ];
    let payloads = ["", "null", "[]", "7", "{}", "{\"iss\":", &format!("{claims}x"), &deep];
    let header_changes = json!([
        { "alg": "RS256" }, { "alg": "ES384" }, { "alg": "es256" }, { "alg": 7 }, { "alg": ["ES256"] }, { "kid": 1 },
        { "kid": "../1" }, { "crit": ["exp"] },
    ]);
    let claim_changes = json!([
        { "aud": "other" }, { "aud": null }, { "aud": [] }, { "aud": 7 }, { "iss": "https://id.test/" }, { "iss": null },
        { "iss": {} }, { "exp": now_s() - 60 }, { "exp": null }, { "exp": "never" }, { "exp": -1 },
        { "nbf": now_s() + 600 }, { "nbf": "now" },
    ]);
    let each = |changes: &Value| changes.as_array().cloned().unwrap_or_default();
    let mut tokens = [&wrong[..], &malformed].concat();
    tokens.extend(headers.map(|header| key.sign_text(header, &claims)));
    tokens.extend(payloads.map(|claims| key.sign_text("{\"alg\":\"ES256\",\"kid\":\"1\"}", claims)));
    tokens.extend(each(&header_changes).iter().map(|header| key.sign(header, &none)));
    tokens.extend(each(&claim_changes).iter().map(|claims| key.sign(&none, claims)));
    tokens
}

#[test]
fn only_valid_tokens_pass_and_their_claims_select_routes() {
    let (issuer, none) = (TestNode::start("issuer"), json!({}));
    let [key, next, third] = ["1", "2", "3"].map(SigningKey::new);
    let sections = format!(
        r"
        [[jwt]]
        name = 'api'
        keys_url = 'http://{}/keys'
        issuer = 'https://id.test'
        audience = 'api'

        [[route]]
        name = 'gold'
        when.claim = {{ name = 'scope', value = 'gold' }}
        then.answer.status = 202

        [[route]]
        name = 'admin'
        when.path = '/admin'
        then.login = {{ jwt = 'api', groups = 'admin' }}

        [[route]]
        name = 'api'
        then.login = {{ jwt = 'api', users = '*' }}

        [[route]]
        name = 'write'
        when = {{ path = '/write', not.claim.name = 'writes' }}
        then.refuse = 403
        ",
        issuer.address()
    );
    let site = Site::start(1, &sections);
    let status = |path: &str, token: &str| site.get(0, path, &format!("Authorization: Bearer {token}\r\n")).status;
    let publish = |keys: &[&SigningKey]| {
        let body = json!({ "keys": keys.iter().map(|key| key.public()).collect::<Vec<_>>() }).to_string();
        issuer.set_behavior(
            "/keys",
            Behavior::raw(format!("HTTP/1.1 200 OK\r\n\r\n{body}"), Then::Close),
        );
    };
    assert_eq!(status("/", &key.sign(&none, &none)), 503, "there is no key set yet");
    publish(&[&key]);
    wait_until("the keys", || status("/", &key.sign(&none, &none)) == 200);
    assert_eq!(site.seen("/").field("remote-user"), Some("ada"));
    assert_eq!(site.get(0, "/", "").field("www-authenticate"), Some("Bearer"));

    issuer.forget();
    publish(&[&key, &next]);
    assert_eq!(status("/", &next.sign(&none, &none)), 200, "an unknown key is fetched");
    publish(&[&key, &next, &third]);
    let gold = json!({ "scope": "read gold" });
    for (path, token, expected) in [
        ("/", third.sign(&none, &none), 401),
        ("/", key.sign(&json!({ "kid": null }), &none), 200),
        ("/", key.sign(&none, &gold), 202),
        ("/write", key.sign(&none, &json!({ "writes": true })), 200),
        ("/write", key.sign(&none, &none), 403),
        ("/write", key.sign(&none, &json!({ "writes": true, "exp": 1 })), 401),
        ("/", SigningKey::new("1").sign(&none, &gold), 401),
        ("/admin", key.sign(&none, &json!({ "groups": ["a,admin"] })), 403),
        ("/admin", key.sign(&none, &json!({ "groups": ["a,b", "admin"] })), 200),
        (
            "/",
            format!("{}\r\nAuthorization: Bearer other", key.sign(&none, &none)),
            401,
        ),
    ] {
        assert_eq!(status(path, &token), expected, "{path} {token}");
    }
    assert_eq!(site.seen("/admin").field("remote-groups"), Some("a%2Cb,admin"));
    let invalid = invalid_tokens(&key);
    assert_eq!(invalid.len(), 64);
    invalid
        .iter()
        .for_each(|token| assert_eq!(status("/", token), 401, "{token}"));
    assert_eq!(
        issuer.seen().requests.len(),
        1,
        "the keys are fetched at most once a minute"
    );
}
