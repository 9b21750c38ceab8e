//! The broker names that a command would pass over: those that are down, have no master, or do not respond.
//!
//! Always true: the session notes them whenever it finds the brokers of a topic or cluster, and `mqadmin` names them when the command
//! ends. So a command needs no code for them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Mutex, MutexGuard, PoisonError};

use protocol::body::BrokerData;

use crate::session::preferred_address;

/// What one session has seen of broker names.
#[derive(Debug, Default)]
pub(crate) struct AbsentBrokers(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The address at which each listed name is asked.
    addresses: BTreeMap<String, String>,
    /// By name: the description of each absent one.
    down: BTreeMap<String, String>,
    /// The same for the names whose last request was not served, each after the code of that request.
    unresponsive: BTreeMap<String, (i32, String)>,
}

impl Inner {
    fn name_at(&self, address: &str) -> Option<String> {
        self.addresses.iter().find(|(_, candidate)| *candidate == address).map(|(name, _)| name.clone())
    }
}

impl AbsentBrokers {
    /// Notes names that are down, or lack the master that a command needs.
    pub fn record_down(&self, names: impl IntoIterator<Item = String>) {
        self.lock().down.extend(names.into_iter().map(|name| (name.clone(), describe_absent(&name))));
    }

    /// Notes the brokers that a name server lists.
    pub fn record_listed<'a>(&self, brokers: impl IntoIterator<Item = &'a BrokerData>) {
        let listed = brokers
            .into_iter()
            .filter_map(|broker| Some((broker.broker_name.clone(), preferred_address(broker)?)));
        self.lock().addresses.extend(listed);
    }

    /// Notes a request that a broker could not serve now.
    pub fn record_unresponsive(&self, address: &str, request_code: i32, cause: &dyn Display) {
        let mut inner = self.lock();
        if let Some(name) = inner.name_at(address) {
            inner.unresponsive.insert(name.clone(), (request_code, format!("{name} ({cause})")));
        }
    }

    /// A name that serves again, also after a failover, is not absent. A follower without a leader refuses some requests by itself.
    pub fn record_response(&self, address: &str, request_code: i32, is_success: bool) {
        let mut inner = self.lock();
        let name = inner.name_at(address);
        inner.unresponsive.retain(|broker, (failed_code, _)| {
            Some(broker) != name.as_ref() || !(is_success || *failed_code == request_code)
        });
    }

    /// The absent names since the last call, each with its description. The caller reports them, or knows that they do not matter.
    pub fn take(&self) -> BTreeMap<String, String> {
        let Inner { down, unresponsive, .. } = &mut *self.lock();
        std::mem::take(unresponsive)
            .into_iter()
            .map(|(name, (_, text))| (name, text))
            .chain(std::mem::take(down))
            .collect()
    }

    /// Fails if a name is absent. For a command that would otherwise print its success.
    pub fn ensure_none(&self) -> anyhow::Result<()> {
        absence_message(self.take().into_values()).map_or(Ok(()), |text| Err(anyhow::Error::msg(text)))
    }

    /// Prints a warning if a name is absent.
    pub fn warn_if_any(&self) {
        absence_message(self.take().into_values()).iter().for_each(|text| crate::warn(text));
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A broker name without a master, with what ends that.
pub(crate) fn describe_absent(name: &str) -> String {
    format!(
        "{name} (it has no leader or master: start it, or run mqadmin forgetBroker -b {name} if it is gone for good)"
    )
}

/// The sentence about these descriptions, if there are any.
pub(crate) fn absence_message(absent: impl Iterator<Item = String>) -> Option<String> {
    let names = Vec::from_iter(absent).join(", ");
    (!names.is_empty()).then(|| format!("not every broker name was reached: {names}"))
}
