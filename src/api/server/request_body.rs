//! Reads the whole request body before the handler starts, so that a client that stops sending gets status 408, and not
//! a timeout of the response.

use std::error::Error;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use evenkeel_core::sys::decode_by_byte_order_mark;
use http_body_util::{BodyExt, LengthLimitError};
use tokio::time::timeout;

/// Longest pause of a client while it sends a request body.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Time limit for receiving a whole request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads the request body, as a middleware. It skips GET and HEAD, whose handlers ignore the body.
pub(crate) async fn read_body(request: Request, next: Next) -> Result<Response, StatusCode> {
    if request.method().is_safe() {
        return Ok(next.run(request).await);
    }
    let (parts, body) = request.into_parts();
    let bytes = timeout(BODY_TIMEOUT, read_all(body))
        .await
        .map_err(|_| StatusCode::REQUEST_TIMEOUT)??;
    Ok(next.run(Request::from_parts(parts, Body::from(bytes))).await)
}

async fn read_all(mut body: Body) -> Result<Vec<u8>, StatusCode> {
    let mut bytes = Vec::new();
    while let Some(frame) = timeout(SILENCE_MAX, body.frame())
        .await
        .map_err(|_| StatusCode::REQUEST_TIMEOUT)?
    {
        let frame = frame.map_err(|error| error_status(&error))?;
        // Trailers are ignored.
        if let Ok(data) = frame.into_data() {
            bytes.extend_from_slice(&data);
        }
    }
    // Editors and shells on Windows write a byte order mark, which JSON does not allow.
    Ok(decode_by_byte_order_mark(&bytes).unwrap_or(bytes))
}

fn error_status(error: &(dyn Error + 'static)) -> StatusCode {
    if error.is::<LengthLimitError>() {
        return StatusCode::PAYLOAD_TOO_LARGE;
    }
    error.source().map_or(StatusCode::BAD_REQUEST, error_status)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use axum::Router;
    use axum::body::Bytes;
    use axum::http::Request;
    use axum::middleware::from_fn;
    use axum::routing::post;
    use http_body_util::Limited;
    use tokio::time::sleep;
    use tower::ServiceExt;

    use super::*;
    use crate::api::operation::streaming::{stream_channel, streaming_response};

    /// Returns a body of `count` bytes with a pause before each. Without `has_end`, it stays open.
    fn slow_body(count: usize, pause: Duration, has_end: bool) -> Body {
        let (out, parts) = stream_channel();
        let response = streaming_response("text/plain", parts, async move {
            for _ in 0..count {
                sleep(pause).await;
                if out.send(Bytes::from_static(b"x")).await.is_err() {
                    return;
                }
            }
            if !has_end {
                pending::<()>().await;
            }
        });
        response.into_body()
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_body_is_accepted_and_one_that_stops_gets_408() {
        let length = |body: Bytes| async move { body.len().to_string() };
        let router: Router = Router::new().route("/", post(length)).layer(from_fn(read_body));
        let pause = SILENCE_MAX - Duration::from_secs(1);
        for (name, body, status) in [
            ("none", Body::empty(), StatusCode::OK),
            ("a slow one", slow_body(5, pause, true), StatusCode::OK),
            (
                "one that stops",
                slow_body(3, Duration::ZERO, false),
                StatusCode::REQUEST_TIMEOUT,
            ),
            (
                "one that never ends",
                slow_body(1_000, pause, true),
                StatusCode::REQUEST_TIMEOUT,
            ),
            (
                "a long one",
                Body::new(Limited::new(slow_body(5, pause, true), 4)),
                StatusCode::PAYLOAD_TOO_LARGE,
            ),
        ] {
            let request = Request::post("/").body(body).unwrap();
            assert_eq!(
                router.clone().oneshot(request).await.unwrap().status(),
                status,
                "{name}"
            );
        }
    }

    #[tokio::test]
    async fn a_byte_order_mark_is_removed_from_the_body() {
        let router: Router = Router::new()
            .route("/", post(|body: Bytes| async move { body }))
            .layer(from_fn(read_body));
        for sent in ["{}", "\u{feff}{}"] {
            let response = router
                .clone()
                .oneshot(Request::post("/").body(Body::from(sent)).unwrap())
                .await
                .unwrap();
            assert_eq!(
                response.into_body().collect().await.unwrap().to_bytes(),
                "{}",
                "{sent:?}"
            );
        }
    }
}
