//! Parses the credentials of a call: a user name, and a signature of the call's timestamp.
//!
//! Nothing is verified here: `admission.rs` has each call checked, and brokers check each request. Source of the
//! format: RocketMQ 5.5.0 `AuthenticationHeader`.

use data_encoding::HEXLOWER_PERMISSIVE;
use grpc::CallContext;

use crate::request::{Caller, ClientChannel};

/// A call's user name and signature.
#[derive(Debug, Clone, Default)]
pub(super) struct CallCredentials {
    /// The user; empty if there is none. Python's client sends an empty name where none is configured.
    pub(super) access_key: String,
    /// What the client has signed.
    date_time: String,
    mac: Vec<u8>,
    /// The header that `access_key` and `mac` were parsed from.
    authorization: String,
}

impl CallCredentials {
    pub(super) fn from_call(call: &CallContext) -> Self {
        Self::from_headers(call.authorization(), call.date_time())
    }

    fn from_headers(authorization: Option<&str>, date_time: Option<&str>) -> Self {
        let authorization = authorization.unwrap_or_default();
        let Some((access_key, mac)) = parse_authorization(authorization) else { return Self::default() };
        Self {
            access_key: access_key.to_owned(),
            date_time: date_time.unwrap_or_default().to_owned(),
            mac,
            authorization: authorization.to_owned(),
        }
    }

    /// Whether a call with these headers has these credentials. Clients repeat a signature for a second, and comparing it
    /// is cheaper than parsing it.
    pub(super) fn matches(&self, authorization: Option<&str>, date_time: Option<&str>) -> bool {
        if self.access_key.is_empty() {
            return authorization.and_then(parse_authorization).is_none();
        }
        authorization == Some(self.authorization.as_str()) && date_time.unwrap_or_default() == self.date_time
    }

    /// The identity under which this user's requests reach a broker.
    pub(super) fn caller(&self, channel: std::sync::Arc<dyn ClientChannel>) -> Caller {
        let caller = Caller::new(channel, &self.access_key);
        if self.access_key.is_empty() {
            caller
        } else {
            caller.with_signed_text(self.date_time.as_bytes(), &self.mac)
        }
    }
}

/// Returns the user name and the signature. Clients send upper or lower case hex.
fn parse_authorization(header: &str) -> Option<(&str, Vec<u8>)> {
    let (_, fields) = header.split_once(' ')?;
    let field =
        |name: &str| fields.split(',').find_map(|field| field.trim().strip_prefix(name)?.strip_prefix('='));
    let access_key = field("Credential")?.split('/').next().filter(|name| !name.is_empty())?;
    Some((access_key, HEXLOWER_PERMISSIVE.decode(field("Signature")?.as_bytes()).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_names_the_user_and_holds_the_signature() {
        for header in [
            "MQv2-HMAC-SHA1 Credential=ak, SignedHeaders=x-mq-date-time, Signature=0AFF",
            "MQv2-HMAC-SHA1 Credential=ak/cn-hangzhou/Rocketmq, SignedHeaders=x-mq-date-time, Signature=0aff",
        ] {
            assert_eq!(parse_authorization(header), Some(("ak", vec![0x0a, 0xff])), "{header}");
        }
        for header in
            ["", "MQv2-HMAC-SHA1", "MQv2-HMAC-SHA1 Credential=, Signature=", "x Credential=ak, Signature=zz"]
        {
            assert_eq!(parse_authorization(header), None, "{header}");
        }
    }

    #[test]
    fn credentials_match_only_the_same_user_signature_and_time() {
        let signed = [
            (Some("x Credential=ak, Signature=0A"), Some("1")),
            (Some("x Credential=ak, Signature=0A"), Some("2")),
            (Some("x Credential=ak, Signature=0A"), None),
            (Some("x Credential=ak, Signature=0B"), Some("1")),
            (Some("x Credential=other, Signature=0A"), Some("1")),
        ];
        let unsigned = [(None, None), (None, Some("1")), (Some("x Credential=, Signature=0A"), Some("2"))];
        for first in signed.into_iter().chain(unsigned) {
            let credentials = CallCredentials::from_headers(first.0, first.1);
            for second in signed.into_iter().chain(unsigned) {
                let is_same = first == second || unsigned.contains(&first) && unsigned.contains(&second);
                assert_eq!(credentials.matches(second.0, second.1), is_same, "{first:?} {second:?}");
            }
        }
    }
}
