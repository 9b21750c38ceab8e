//! The broker names that a command would pass over: those that are down, have no master, or do not respond.
//!
//! Always true: the session notes them whenever it finds the brokers of a topic or cluster, and `mqadmin` names them when the command
//! ends. So a command needs no code for them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Mutex, MutexGuard, PoisonError};

use protocol::body::BrokerData;

use crate::session::address_in;

/// What one session has seen of broker names.
#[derive(Debug, Default)]
pub(crate) struct Absences(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    /// The address at which each listed name is asked.
    addresses: BTreeMap<String, String>,
    /// By name: the description of each absent one.
    down: BTreeMap<String, String>,
    /// The same for the names whose last request was not served, each after the code of that request.
    silent: BTreeMap<String, (i32, String)>,
}

impl Seen {
    fn name_at(&self, address: &str) -> Option<String> {
        self.addresses.iter().find(|(_, known)| *known == address).map(|(name, _)| name.clone())
    }
}

impl Absences {
    /// Notes names that are down, or lack the master that a command needs.
    pub fn note_down(&self, names: impl IntoIterator<Item = String>) {
        self.seen().down.extend(names.into_iter().map(|name| (name.clone(), described(&name))));
    }

    /// Notes the brokers that a name server lists.
    pub fn note_listed<'a>(&self, brokers: impl IntoIterator<Item = &'a BrokerData>) {
        let listed = brokers.into_iter().filter_map(|one| Some((one.broker_name.clone(), address_in(one)?)));
        self.seen().addresses.extend(listed);
    }

    /// Notes a request that a broker could not serve now.
    pub fn note_silence(&self, address: &str, request: i32, cause: &dyn Display) {
        let mut seen = self.seen();
        if let Some(name) = seen.name_at(address) {
            seen.silent.insert(name.clone(), (request, format!("{name} ({cause})")));
        }
    }

    /// A name that serves again, also after a failover, is not absent. A follower without a leader refuses some requests by itself.
    pub fn note_response(&self, address: &str, request: i32, is_success: bool) {
        let mut seen = self.seen();
        let name = seen.name_at(address);
        seen.silent.retain(|silent, (failed, _)| {
            Some(silent) != name.as_ref() || !(is_success || *failed == request)
        });
    }

    /// The absent names since the last call, each with its description. The caller reports them, or knows that they do not matter.
    pub fn take(&self) -> BTreeMap<String, String> {
        let Seen { down, silent, .. } = &mut *self.seen();
        std::mem::take(silent)
            .into_iter()
            .map(|(name, (_, text))| (name, text))
            .chain(std::mem::take(down))
            .collect()
    }

    /// Fails if a name is absent. For a command that would otherwise print its success.
    pub fn fail(&self) -> anyhow::Result<()> {
        incomplete(self.take().into_values()).map_or(Ok(()), |text| Err(anyhow::Error::msg(text)))
    }

    /// Prints a warning if a name is absent.
    pub fn warn(&self) {
        incomplete(self.take().into_values()).iter().for_each(|text| crate::warn(text));
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A broker name without a master, with what ends that.
pub(crate) fn described(name: &str) -> String {
    format!(
        "{name} (it has no leader or master: start it, or run mqadmin forgetBroker -b {name} if it is gone for good)"
    )
}

/// The sentence about these descriptions, if there are any.
pub(crate) fn incomplete(absent: impl Iterator<Item = String>) -> Option<String> {
    let names = Vec::from_iter(absent).join(", ");
    (!names.is_empty()).then(|| format!("not every broker name was reached: {names}"))
}
