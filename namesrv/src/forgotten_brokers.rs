//! The broker names that an operator has given up, for the gRPC endpoints. Pure.

use std::collections::VecDeque;

/// The most names that are kept.
const NAMES_MAX: usize = 100;
/// The longest name that is kept. Source: RFC 1035, for the host name that is a broker's default.
const NAME_BYTES_MAX: usize = 255;

/// The names that an operator has given up and that have not registered since, the oldest first. A gRPC endpoint keeps any other
/// name in its routes: a name server that has lost its files does not know of a name that is down either.
#[derive(Debug, Default)]
pub(crate) struct ForgottenBrokers(VecDeque<String>);

impl ForgottenBrokers {
    pub(crate) fn add(&mut self, name: &str) {
        self.remove(name);
        if name.len() <= NAME_BYTES_MAX {
            self.0.push_back(name.to_owned());
        }
        if self.0.len() > NAMES_MAX {
            self.0.pop_front();
        }
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.0.retain(|known| known != name);
    }

    /// The names as a JSON list, if there are any.
    pub(crate) fn to_json(&self) -> Option<String> {
        (!self.0.is_empty()).then(|| serde_json::to_string(&self.0).expect("it has no maps"))
    }
}
