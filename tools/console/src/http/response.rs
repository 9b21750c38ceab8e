//! Builds HTTP responses, each with the security headers.

use admin::change::PlanWarning;
use bytes::Bytes;
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderName, HeaderValue, REFERRER_POLICY,
    SET_COOKIE, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use hyper::{Response, StatusCode};
use serde::Serialize;

use crate::error::ConsoleError;

pub(crate) type HttpResponse = Response<Bytes>;

/// Pages run only the console's own scripts, cannot be framed, and send nothing to other servers.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      manifest-src 'self'; form-action 'none'; base-uri 'none'; frame-ancestors 'none'";

const SECURITY_HEADERS: [(HeaderName, &str); 4] = [
    (CONTENT_SECURITY_POLICY, CONTENT_POLICY),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (X_FRAME_OPTIONS, "DENY"),
    (REFERRER_POLICY, "no-referrer"),
];

fn build(status: StatusCode, content_type: &'static str, cache: &'static str, body: Bytes) -> HttpResponse {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static(cache));
    for (name, value) in SECURITY_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

/// A JSON response that the browser must not cache.
pub(crate) fn json(body: Vec<u8>) -> HttpResponse {
    build(StatusCode::OK, "application/json", "no-store", body.into())
}

/// An error as `{"error": …}`, with the `warnings` of a change that needs a confirmation.
pub(crate) fn error(error: &ConsoleError) -> HttpResponse {
    #[derive(Serialize)]
    struct ErrorBody<'a> {
        error: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        warnings: Option<&'a [PlanWarning]>,
    }
    let warnings = match error {
        ConsoleError::Unconfirmed { warnings } => Some(warnings.as_slice()),
        _ => None,
    };
    let body = serde_json::to_vec(&ErrorBody { error: error.to_string(), warnings }).unwrap_or_default();
    build(error.status(), "application/json", "no-store", body.into())
}

/// A static file. The browser caches it, and revalidates it on each use.
pub(crate) fn file(
    content_type: &'static str,
    etag: &str,
    body: &'static [u8],
    client_etag: Option<&str>,
) -> HttpResponse {
    let is_cached = client_etag == Some(etag);
    let (status, body) = if is_cached { (StatusCode::NOT_MODIFIED, &[][..]) } else { (StatusCode::OK, body) };
    let mut response = build(status, content_type, "no-cache", Bytes::from_static(body));
    if let Ok(etag) = HeaderValue::from_str(etag) {
        response.headers_mut().insert(ETAG, etag);
    }
    response
}

/// Adds a `Set-Cookie` header.
pub(crate) fn with_cookie(mut response: HttpResponse, cookie: &str) -> HttpResponse {
    if let Ok(cookie) = HeaderValue::from_str(cookie) {
        response.headers_mut().insert(SET_COOKIE, cookie);
    }
    response
}
