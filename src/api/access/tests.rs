use std::net::IpAddr;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use evenkeel_core::sys;
use http_body_util::BodyExt;
use serde_json::Value;
use tower::ServiceExt;

use super::*;
use crate::api::server::router::router;
use crate::api::subjects::public_endpoints;
use crate::api::tests::{gate, handles};

fn token_of(role: UserRole) -> String {
    format!("token of a {role}")
}

fn user(name: &str, role: UserRole, credential: Credential) -> User {
    User {
        name: name.parse().unwrap(),
        role,
        credential,
        expires_at: None,
        registers: None,
    }
}

/// Returns one user of each role, each with a token.
fn users_of_all_roles() -> UserList {
    let with_token =
        |(name, role): (&str, UserRole)| user(name, role, Credential::Token(TokenHash::of(&token_of(role))));
    UserList::of(UserRole::ALL.map(with_token).into())
}

async fn send(
    gate: &Authenticator,
    client: ApiClient,
    authorization: &str,
    method: Method,
    path: &str,
) -> (StatusCode, Value) {
    send_to(router(handles(), gate.clone()), client, authorization, method, path).await
}

async fn send_to(
    api: axum::Router,
    client: ApiClient,
    authorization: &str,
    method: Method,
    path: &str,
) -> (StatusCode, Value) {
    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, "10.0.0.1:8080");
    if !authorization.is_empty() {
        request = request.header(header::AUTHORIZATION, authorization);
    }
    let mut request = request.body(Body::empty()).unwrap();
    request.extensions_mut().insert(client);
    let response = api.oneshot(request).await.unwrap();
    let status = response.status();
    assert_eq!(
        response.headers().contains_key(header::WWW_AUTHENTICATE),
        status == StatusCode::UNAUTHORIZED
    );
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, serde_json::from_slice(&body).unwrap_or_default())
}

fn basic(name: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{name}:{password}")))
}

const CLIENT: ApiClient = ApiClient::Ip(IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 7)));

#[tokio::test(start_paused = true)]
async fn every_operation_requires_its_role() {
    let api = router(handles(), gate(users_of_all_roles()));
    for operation in public_endpoints().map(|endpoint| endpoint.route) {
        let path = operation.path.replace(['{', '}'], "");
        let send_with = async |authorization: &str| {
            send_to(api.clone(), CLIENT, authorization, operation.method.clone(), &path).await
        };
        let (anonymous, _) = send_with("").await;
        let request = format!("{} {path}", operation.method);
        let RequiredAccess::Role(needed) = operation.access else {
            assert_eq!(anonymous, StatusCode::OK, "{request}");
            continue;
        };
        assert_eq!(anonymous, StatusCode::UNAUTHORIZED, "{request}");
        for (name, role) in UserRole::ALL {
            let (status, body) = send_with(&format!("Bearer {}", token_of(role))).await;
            let is_allowed = !matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
            let is_permitted = match needed {
                UserRole::Register => ["register", "admin"].contains(&name),
                UserRole::Purge => ["purge", "operator", "admin"].contains(&name),
                _ => role >= needed && !["register", "purge"].contains(&name),
            };
            assert_eq!(is_allowed, is_permitted, "{request} as {name}: {status} {body}");
        }
        let is_read = operation.method.is_safe();
        assert!(
            is_read || needed != UserRole::Viewer || path.ends_with("/diff"),
            "{request}: a viewer can change nothing"
        );
    }
}

#[tokio::test]
async fn failed_logins_do_not_reveal_which_users_and_paths_exist() {
    let hash = PasswordHash::of("correct horse").unwrap();
    let gate = gate(UserList::of(vec![user(
        "ada",
        UserRole::Viewer,
        Credential::Password(hash),
    )]));
    let read = |authorization: String, path: &'static str| {
        let gate = gate.clone();
        async move { send(&gate, CLIENT, &authorization, Method::GET, path).await }
    };
    assert_eq!(
        read(basic("ada", "correct horse"), "/api/v1/nodes").await.0,
        StatusCode::OK
    );
    let rejected = read(basic("ada", "battery"), "/api/v1/nodes").await;
    assert_eq!(
        (rejected.0, &rejected.1["error"]["code"]),
        (StatusCode::UNAUTHORIZED, &Value::from("unknown_caller"))
    );
    assert_eq!(
        read(basic("eve", "battery"), "/api/v1/nodes").await,
        rejected,
        "an unknown user gets the same response"
    );
    for invalid in [
        "Basic",
        "Basic !",
        "Basic Og==",
        "Digest x",
        "Bearer",
        "Bearer correct horse",
    ] {
        assert_eq!(
            read(invalid.to_owned(), "/api/v1/nodes").await.0,
            StatusCode::UNAUTHORIZED,
            "{invalid}"
        );
    }
    assert_eq!(
        read(String::new(), "/no/such/path").await.0,
        StatusCode::UNAUTHORIZED,
        "the response does not reveal whether the path exists"
    );
    assert_eq!(
        read(basic("ada", "correct horse"), "/no/such/path").await.0,
        StatusCode::NOT_FOUND
    );
}

#[tokio::test(start_paused = true)]
async fn failed_logins_are_limited_per_client() {
    let hash = PasswordHash::of("correct horse").unwrap();
    let gate = gate(UserList::of(vec![user(
        "ada",
        UserRole::Admin,
        Credential::Password(hash),
    )]));
    let other_client = ApiClient::Ip("2001:db8::1".parse().unwrap());
    assert_eq!(
        send(
            &gate,
            other_client,
            &basic("ada", "correct horse"),
            Method::GET,
            "/api/v1/nodes"
        )
        .await
        .0,
        StatusCode::OK
    );
    let mut statuses = Vec::new();
    for guess in 0..7 {
        statuses.push(
            send(
                &gate,
                CLIENT,
                &basic("ada", &guess.to_string()),
                Method::GET,
                "/api/v1/nodes",
            )
            .await
            .0
            .as_u16(),
        );
    }
    assert_eq!(statuses, [401, 401, 401, 401, 401, 429, 429]);
    let (status, body) = send(
        &gate,
        CLIENT,
        &basic("ada", "correct horse"),
        Method::GET,
        "/api/v1/nodes",
    )
    .await;
    assert_eq!(
        status,
        StatusCode::TOO_MANY_REQUESTS,
        "the correct password is rejected too, or a client could find it"
    );
    assert_eq!(
        body["error"]["message"],
        "Too many failed logins as this user from this client: the limit is 5 per minute"
    );
    let hint = body["error"]["hint"].as_str().unwrap();
    assert!(hint.contains("try again in "), "{hint}");
    assert_eq!(
        send(
            &gate,
            other_client,
            &basic("ada", "correct horse"),
            Method::GET,
            "/api/v1/nodes"
        )
        .await
        .0,
        StatusCode::OK
    );
    // Every other user name has its own limit of 5, until the client reaches its limit of 20.
    let mut rejected = 0;
    for guess in 0..30 {
        let (status, body) = send(
            &gate,
            CLIENT,
            &basic(&format!("user-{guess}"), "x"),
            Method::GET,
            "/api/v1/nodes",
        )
        .await;
        if status == StatusCode::TOO_MANY_REQUESTS {
            rejected += 1;
            assert_eq!(
                body["error"]["message"],
                "Too many failed logins from this client: the limit is 20 per minute"
            );
        }
    }
    assert_eq!(rejected, 15);
}

#[tokio::test]
async fn expired_tokens_are_rejected() {
    let mut ci = user("ci", UserRole::Admin, Credential::Token(TokenHash::of("t")));
    ci.expires_at = Some(sys::wall_now() + Duration::from_secs(60));
    let authenticator = gate(UserList::of(vec![ci.clone()]));
    assert_eq!(
        send(&authenticator, CLIENT, "bearer t", Method::GET, "/api/v1/nodes")
            .await
            .0,
        StatusCode::OK
    );
    ci.expires_at = Some(sys::wall_now());
    let (status, body) = send(
        &gate(UserList::of(vec![ci])),
        CLIENT,
        "Bearer t",
        Method::GET,
        "/api/v1/nodes",
    )
    .await;
    assert_eq!(
        (status, &body["error"]["message"]),
        (
            StatusCode::UNAUTHORIZED,
            &Value::from("The credentials of user \"ci\" have expired")
        )
    );
}

#[tokio::test]
async fn canceled_login_attempts_count_as_failed() {
    let hash = PasswordHash::of("correct horse").unwrap();
    let gate = gate(UserList::of(vec![user(
        "ada",
        UserRole::Viewer,
        Credential::Password(hash),
    )]));
    let (valid, invalid) = (basic("ada", "correct horse"), basic("ada", "battery"));
    let deadline = sys::now() + Duration::from_secs(30);
    while send(&gate, CLIENT, &valid, Method::GET, "/api/v1/nodes").await.0 != StatusCode::TOO_MANY_REQUESTS {
        assert!(sys::now() < deadline, "canceled attempts are not counted");
        let guess = send(&gate, CLIENT, &invalid, Method::GET, "/api/v1/nodes");
        let _ = tokio::time::timeout(Duration::from_millis(1), guess).await;
    }
}

#[tokio::test]
async fn failed_logins_with_tokens_do_not_block_a_valid_token() {
    let gate = gate(users_of_all_roles());
    let mut failed = 0;
    // The limit allows new attempts as time passes, also during this loop.
    while send(&gate, CLIENT, &format!("Bearer {failed}"), Method::GET, "/api/v1/nodes")
        .await
        .0
        != StatusCode::TOO_MANY_REQUESTS
    {
        failed += 1;
        assert!(failed < 1_000, "failed logins are not limited");
    }
    assert!(failed >= 20, "only {failed} attempts were allowed");
    let valid = format!("Bearer {}", token_of(UserRole::Viewer));
    assert_eq!(
        send(&gate, CLIENT, &valid, Method::GET, "/api/v1/nodes").await.0,
        StatusCode::OK
    );
}

#[tokio::test]
async fn requests_from_a_page_with_another_port_or_scheme_are_rejected() {
    for (origin, status) in [
        ("http://localhost:8080", StatusCode::OK),
        ("http://localhost:3000", StatusCode::FORBIDDEN),
        ("https://localhost:8080", StatusCode::FORBIDDEN),
    ] {
        let request = Request::builder()
            .uri("/api/v1/nodes")
            .header(header::HOST, "localhost:8080");
        let request = request.header(header::ORIGIN, origin).body(Body::empty()).unwrap();
        let router = router(handles(), gate(UserList::default()));
        assert_eq!(router.oneshot(request).await.unwrap().status(), status, "{origin}");
    }
}
