//! The stylesheet, the script and the icon, which are part of the program. They are the same for everybody, and need no
//! login.

use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};

pub(crate) async fn style() -> Response {
    asset_response("text/css; charset=utf-8", include_str!("assets/style.css"))
}

pub(crate) async fn script() -> Response {
    asset_response("text/javascript; charset=utf-8", include_str!("assets/script.js"))
}

pub(crate) async fn icon() -> Response {
    asset_response("image/svg+xml", include_str!("assets/icon.svg"))
}

fn asset_response(kind: &'static str, content: &'static str) -> Response {
    let mut response = content.into_response();
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
