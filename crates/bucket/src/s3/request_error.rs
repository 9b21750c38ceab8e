//! The errors of S3 requests, with advice for the operator.
//!
//! The body of an error response never leaves this file, because the response to a wrong signature echoes the access
//! key ID and the session token.

use std::error::Error;
use std::time::Duration;

use hyper::header::AUTHORIZATION;
use hyper::{HeaderMap, StatusCode};
use object_store::client::{HttpError, HttpErrorKind};

/// The most characters that are quoted from a response.
const QUOTE_MAX: usize = 200;

#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("cannot connect to {host}: {reason}")]
    Connect { host: String, reason: String },
    #[error("{host} made no progress for {} s", .waited.as_secs())]
    Stalled { host: String, waited: Duration },
    #[error("the connection to {host} broke: {reason}")]
    Broken { host: String, reason: String },
    #[error("the response is longer than {limit} bytes")]
    TooLong { limit: usize },
    #[error("the store responded {} {code}{}", .status.as_u16(), explanation(*.status, .code, .message))]
    Refused { status: StatusCode, code: String, message: String },
}

impl RequestError {
    /// Parses an error response, and masks the secrets from the `request` headers.
    pub(super) fn from_response(status: StatusCode, body: &[u8], request: &HeaderMap) -> Self {
        let header = |name: &str| request.get(name)?.to_str().ok();
        let id = header(AUTHORIZATION.as_str()).and_then(|value| between(value, "Credential=", "/"));
        let secrets = [id, header("x-amz-security-token")];
        let body = String::from_utf8_lossy(body);
        let quote = |text: &str| text.chars().filter(|c| !c.is_control()).take(QUOTE_MAX).collect::<String>();
        let code = between(&body, "<Code>", "</Code>").or_else(|| status.canonical_reason());
        let message = between(&body, "<Message>", "</Message>").unwrap_or_default().to_owned();
        let message =
            secrets.into_iter().flatten().fold(message, |text, secret| text.replace(secret, "******"));
        Self::Refused { status, code: quote(code.unwrap_or_default()), message: quote(&message) }
    }

    /// Finds the `RequestError` that caused an `object_store` error.
    pub(super) fn from_cause(error: &object_store::Error) -> Option<&Self> {
        error_chain(error).find_map(|cause| cause.downcast_ref())
    }

    /// Whether the store may have refused a write because it does not know the checksum header.
    pub(super) fn may_reject_checksum(&self) -> bool {
        matches!(self, Self::Refused { status, code, message } if is_unknown_header(*status, code, message))
    }

    pub(super) fn has_code(&self, expected: &str) -> bool {
        matches!(self, Self::Refused { code, .. } if code == expected)
    }
}

/// The error kind tells `object_store` whether to retry. All bucket requests are safe to retry.
impl From<RequestError> for HttpError {
    fn from(error: RequestError) -> Self {
        let is_retryable = match &error {
            RequestError::Connect { .. } | RequestError::Stalled { .. } | RequestError::Broken { .. } => true,
            RequestError::TooLong { .. } => false,
            RequestError::Refused { status, .. } => {
                matches!(status.as_u16(), 408 | 429 | 500 | 502..=504) || error.has_code("RequestTimeout")
            }
        };
        Self::new(if is_retryable { HttpErrorKind::Request } else { HttpErrorKind::Unknown }, error)
    }
}

pub(super) fn error_chain<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

fn between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    Some(text.split_once(before)?.1.split_once(after)?.0).filter(|found| !found.is_empty())
}

fn is_unknown_header(status: StatusCode, code: &str, message: &str) -> bool {
    // Amazon also mentions the header on a checksum mismatch, and when Object Lock requires it.
    let mentions_header =
        message.to_ascii_lowercase().contains("x-amz-checksum") && !message.contains("Object Lock");
    status == StatusCode::NOT_IMPLEMENTED
        || code == "NotImplemented"
        || (mentions_header && !["BadDigest", "XAmzContentChecksumMismatch"].contains(&code))
}

/// The object store's message, followed by advice.
fn explanation(status: StatusCode, code: &str, message: &str) -> String {
    let advice = match (status.as_u16(), code) {
        (_, "NoSuchBucket") => "the bucket does not exist: create it, or check objectStoreBucket",
        (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden" | "VirtualHostDomainRequired") => {
            "the store requires the bucket in the host name: set objectStorePathStyle=false"
        }
        _ if is_unknown_header(status, code, message) => {
            "if this error recurs, set objectStoreChecksumHeader=false"
        }
        (400, _) if message.contains("Object Lock") => "set objectStoreChecksumHeader=true",
        _ if code.starts_with("KMS.") || message.contains("kms:") => {
            "check the bucket's encryption key, and that the credentials allow kms:GenerateDataKey and kms:Decrypt"
        }
        (_, "InvalidObjectState") => {
            "the object is archived: restore it, and remove the lifecycle rule that changes its storage class"
        }
        (_, "RequestTimeTooSkewed") => "correct the clock of this machine or of the store",
        (_, "ExpiredToken" | "InvalidToken") => "renew the session token",
        (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch") => "check the credentials",
        (507, _) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => {
            "the store is full: add capacity, or raise the bucket's quota"
        }
        (300..=399, _) | (_, "AuthorizationHeaderMalformed") => {
            "check objectStoreRegion and objectStoreEndpoint"
        }
        (401 | 403, _) => {
            "check the credentials, and that they allow s3:GetObject, s3:PutObject, s3:DeleteObject, s3:ListBucket and \
             s3:AbortMultipartUpload"
        }
        (404, _) => "check objectStoreEndpoint, objectStoreBucket and objectStorePathStyle",
        (416, _) => "the object is shorter than expected",
        (429 | 500..=599, _) => "the store is overloaded or unavailable",
        _ => "",
    };
    let detail = if message.is_empty() { String::new() } else { format!(" ({message})") };
    if advice.is_empty() { detail } else { format!("{detail}; {advice}") }
}
