//! Passes a client's signature from a follower without authentication to a leader that has it (docs/adr/0082).
//!
//! Invariant: a request with [`FIELD`] is admitted only by its client's signature. The field can add a check, but never
//! removes one.

use std::collections::BTreeMap;

use auth::Proof;
use protocol::{RemotingCommand, trireme_fields};
use serde::{Deserialize, Serialize};

use super::caller::Caller;

/// In a forwarded request: [`ForwardedSignature`] as JSON. The audit log omits fields with such a name.
const FIELD: &str = "uncheckedSignature";
/// A follower changes fewer fields of a request than this.
const CHANGED_FIELDS_MAX: usize = 32;

#[derive(Debug)]
pub(super) enum ClientSignature {
    /// A client of another protocol signs a text with HMAC-SHA1.
    Text { text: Vec<u8>, mac: Vec<u8> },
    /// A remoting request as its client sent it, before a follower added or changed fields.
    Request(Box<RemotingCommand>),
}

#[derive(Serialize, Deserialize)]
enum ForwardedSignature {
    Unsigned,
    Text {
        text: Vec<u8>,
        mac: Vec<u8>,
    },
    /// The client's value of each field that the follower has changed; `None` for a field that it has added.
    Request(BTreeMap<String, Option<String>>),
}

impl ClientSignature {
    pub(super) fn proof(&self) -> Proof<'_> {
        match self {
            Self::Text { text, mac } => Proof::Mac { text, mac },
            Self::Request(request) => Proof::Request(request),
        }
    }

    /// Tells the leader to check the signature of a request, which must not change any more.
    pub(super) fn attach(caller: &Caller, forwarded: &mut RemotingCommand) {
        // `BORN_HOST` is the client's address. Use the socket's: policies match on it, and a claimed one is unauthenticated.
        forwarded.ext_fields.insert(trireme_fields::BORN_HOST, &caller.channel().socket_peer().to_string());
        let signature = match caller.proof() {
            None => ForwardedSignature::Unsigned,
            Some(Proof::Mac { text, mac }) => {
                ForwardedSignature::Text { text: text.to_vec(), mac: mac.to_vec() }
            }
            Some(Proof::Request(original)) => {
                ForwardedSignature::Request(changed_fields(original, forwarded))
            }
        };
        forwarded.ext_fields.insert(FIELD, &serde_json::to_string(&signature).unwrap_or_default());
    }

    /// The signature that a follower has left for this broker to check; `None` if the follower checked the request itself.
    pub(super) fn from_forwarded(forwarded: &RemotingCommand) -> Option<Self> {
        Some(match serde_json::from_str(forwarded.ext_fields.get(FIELD)?) {
            Ok(ForwardedSignature::Text { text, mac }) => Self::Text { text, mac },
            Ok(ForwardedSignature::Request(changed)) if changed.len() <= CHANGED_FIELDS_MAX => {
                let mut original = forwarded.clone();
                original.ext_fields.remove(FIELD);
                for (name, value) in changed {
                    match value {
                        Some(value) => original.ext_fields.insert(&name, &value),
                        None => _ = original.ext_fields.remove(&name),
                    }
                }
                Self::Request(Box::new(original))
            }
            // An empty signature matches no password.
            _ => Self::Text { text: Vec::new(), mac: Vec::new() },
        })
    }
}

fn changed_fields(
    original: &RemotingCommand,
    forwarded: &RemotingCommand,
) -> BTreeMap<String, Option<String>> {
    let before: BTreeMap<&str, &str> = original.ext_fields.iter().collect();
    let after: BTreeMap<&str, &str> = forwarded.ext_fields.iter().collect();
    let changed = after.into_iter().filter(|(name, value)| before.get(name) != Some(value));
    changed.map(|(name, _)| (name.to_owned(), before.get(name).copied().map(str::to_owned))).collect()
}
