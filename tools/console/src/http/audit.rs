//! The audit log: who has signed in, and who has read or changed what.
//!
//! Invariant: a request is logged before it is served, because a client can cancel it by disconnecting. User input is
//! quoted, and cannot push the request's subject out of the log line. No line contains a password or a sent message's
//! content.

use std::net::IpAddr;

use admin::console_users::ConsoleRole;
use daemon::CONSOLE_AUDIT;
use serde_json::{Map, Value};
use tracing::Span;

use crate::error::ConsoleError;

/// The fields that say what a request is about. They come first, because the log truncates a long line.
const SUBJECT_FIELDS: [&str; 6] = ["topic", "group", "name", "broker", "id", "text"];
/// The fields whose values stay out of the log.
const REDACTED_FIELDS: [&str; 6] = ["password", "body", "properties", "keys", "tag", "message_group"];
/// Enough for the longest name of a topic.
const CHARS_MAX: usize = 255;

/// The span that adds the user and the address to each line of a request.
pub(super) fn user_span(user: &str, client: IpAddr) -> Span {
    tracing::info_span!(target: CONSOLE_AUDIT, "console", user, %client)
}

pub(super) fn signed_in(user: &str, client: IpAddr, by: &'static str) {
    tracing::info!(target: CONSOLE_AUDIT, user, %client, by, "signed in");
}

pub(super) fn signed_out(user: &str, client: IpAddr) {
    tracing::info!(target: CONSOLE_AUDIT, user, %client, "signed out");
}

/// Logs that an edit of the users file has added, changed or removed a user.
pub(super) fn user_edited(user: &str, change: &'static str, role: ConsoleRole) {
    tracing::info!(target: CONSOLE_AUDIT, user, ?role, "console user {change}");
}

/// Any host can trigger these lines, so they are rate-limited like ordinary logs.
pub(super) fn sign_in_refused(user: &str, client: IpAddr, error: &ConsoleError) {
    if let ConsoleError::TooManyAttempts { .. } = error {
        // Each call site has its own rate limit, so a flood of these lines hides no wrong password.
        tracing::warn!(target: "audit", user, %client, "sign-in refused after too many attempts");
    } else {
        tracing::warn!(target: "audit", user, %client, reason = error.to_string(), "sign-in refused");
    }
}

pub(super) fn refused(request: &str, fields: &Map<String, Value>) {
    tracing::warn!(target: "audit", request = truncate(request), of = ?describe_fields(fields), "request refused");
}

pub(super) fn read(request: &str, fields: &Map<String, Value>) {
    tracing::info!(target: CONSOLE_AUDIT, request = truncate(request), of = ?describe_fields(fields), "read");
}

/// Logs a change before and after it is carried out.
pub(super) async fn change<T>(
    request: &str,
    fields: &Map<String, Value>,
    work: impl Future<Output = Result<T, ConsoleError>>,
) -> Result<T, ConsoleError> {
    let request = truncate(request);
    let of = describe_fields(fields);
    tracing::info!(target: CONSOLE_AUDIT, request, ?of, "change requested");
    let outcome = work.await;
    match &outcome {
        Ok(_) => tracing::info!(target: CONSOLE_AUDIT, request, ?of, "change succeeded"),
        // Omit the parser's error, which may quote a secret value.
        Err(ConsoleError::MalformedBody(_)) => {
            tracing::warn!(target: CONSOLE_AUDIT, request, ?of, "change is malformed")
        }
        Err(error) => {
            tracing::warn!(target: CONSOLE_AUDIT, request, ?of, reason = error.to_string(), "change failed")
        }
    }
    outcome
}

/// Each field as `name=value`.
fn describe_fields(fields: &Map<String, Value>) -> Vec<String> {
    let subjects = SUBJECT_FIELDS.iter().filter_map(|name| fields.get_key_value(*name));
    let others = fields.iter().filter(|(name, _)| !SUBJECT_FIELDS.contains(&name.as_str()));
    let field = |(name, value): (&String, &Value)| {
        let value = match value {
            _ if REDACTED_FIELDS.contains(&name.as_str()) => "******".to_owned(),
            Value::String(text) => truncate(text),
            other => truncate(&other.to_string()),
        };
        format!("{}={value}", truncate(name))
    };
    subjects.chain(others).map(field).collect()
}

fn truncate(text: &str) -> String {
    text.chars().take(CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn logged(fields: &Value) -> Vec<String> {
        describe_fields(fields.as_object().unwrap())
    }

    #[test]
    fn the_log_has_no_password_and_no_message() {
        assert_eq!(logged(&json!({"password": "secret", "name": "ann"})), ["name=ann", "password=******"]);
        let send = json!({"body": "amount=120", "delay_level": 3, "properties": {"card": "4"}, "topic": "t"});
        assert_eq!(logged(&send), ["topic=t", "body=******", "delay_level=3", "properties=******"]);
    }

    #[test]
    fn other_fields_do_not_displace_the_subject() {
        let fields = logged(&json!({"a": "x".repeat(10_000), "topic": "payments"}));
        assert_eq!(fields, ["topic=payments".to_owned(), format!("a={}", "x".repeat(CHARS_MAX))]);
    }
}
