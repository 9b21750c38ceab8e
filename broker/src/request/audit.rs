//! The audit log: one line per admin change, with the user, the client's address, the change, and its outcome.
//!
//! Invariant: the broker that executes the request writes the line, with the original client's address even if it was
//! forwarded. The line contains no secrets.

use std::net::SocketAddr;

use protocol::{RequestCode, trireme_fields};

use super::handler_spec::Request;
use super::reply::HandlerResult;
use crate::error::BrokerError;
use crate::log::LogError;

pub(crate) type DescribeFn = fn(&Request) -> String;

/// Header fields that do not describe the change: internal fields, and the user, which the line has already.
const OMITTED_FIELDS: [&str; 6] = [
    trireme_fields::FORWARDED_BY,
    trireme_fields::BORN_HOST,
    trireme_fields::RETRY_DEADLINE,
    trireme_fields::MAY_BE_STALE,
    trireme_fields::SENT_AT_MS,
    "AccessKey",
];
/// Parts of the names of fields with secrets, such as `Signature`, `SecurityToken` and `secretKey`.
const SECRET_WORDS: [&str; 4] = ["signature", "token", "secret", "password"];

/// A longer description is truncated.
const TEXT_CHARS_MAX: usize = 1_024;

pub(super) struct AuditLine {
    code: RequestCode,
    user: String,
    client: SocketAddr,
    what: String,
}

impl AuditLine {
    pub(super) fn new(code: RequestCode, describe: DescribeFn, request: &Request) -> Self {
        let what = describe(request).chars().take(TEXT_CHARS_MAX).collect();
        Self { code, user: request.user().to_owned(), client: request.caller.address(), what }
    }

    pub(super) fn write(&self, result: &HandlerResult) {
        let Self { code, user, client, what } = self;
        let request = code.name();
        match result {
            Ok(_) => tracing::info!(target: "audit", user, %client, request, what, "done"),
            // The request goes on to the current leader, which logs it.
            Err(BrokerError::Log(LogError::NotLeader { .. } | LogError::FenceTimeout)) => {}
            Err(error) => tracing::info!(target: "audit", user, %client, request, what, %error, "refused"),
        }
    }
}

pub(crate) fn header_fields(request: &Request) -> String {
    let is_secret = |name: &str| {
        let name = name.to_ascii_lowercase();
        SECRET_WORDS.iter().any(|word| name.contains(word))
    };
    let fields = request.command.ext_fields.iter();
    let fields = fields.filter(|(name, _)| !OMITTED_FIELDS.contains(name) && !is_secret(name));
    fields.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

pub(crate) fn header_and_body(request: &Request) -> String {
    let body = String::from_utf8_lossy(request.body());
    format!("{} {}", header_fields(request), body.trim()).trim().to_owned()
}
