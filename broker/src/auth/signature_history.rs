//! Records when and from where each user last signed a request at this process, per password.
//!
//! Invariant: only valid signatures are recorded, so unauthenticated clients cannot grow the table. Records are not
//! persisted.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use auth::KeyId;
use parking_lot::RwLock;

use super::users::USERS_MAX;

/// A younger record is not renewed, so that most requests need only the shared lock.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The user that brokers sign as can have two valid passwords in the user table, and two in the configuration file.
const PASSWORDS_MAX: usize = 4;
/// Records of deleted users are evicted when the table reaches this size.
const NAMES_MAX: usize = 2 * USERS_MAX;

#[derive(Debug, Clone, Copy)]
pub(super) struct SignatureRecord {
    /// Identifies the password.
    pub(super) key: KeyId,
    pub(super) client: SocketAddr,
    pub(super) at: Instant,
}

/// The last signature of each password, by user, the oldest first.
#[derive(Debug, Default)]
pub(super) struct SignatureHistory(RwLock<HashMap<String, Vec<SignatureRecord>>>);

impl SignatureHistory {
    /// Records a signature. `exists` tells whether a user has not been deleted.
    pub(super) fn record(&self, user: &str, signature: SignatureRecord, exists: impl Fn(&str) -> bool) {
        let is_fresh = |existing: &SignatureRecord| {
            existing.key == signature.key && signature.at < existing.at + REFRESH_INTERVAL
        };
        if self.0.read().get(user).is_some_and(|records| records.iter().any(is_fresh)) {
            return;
        }
        let mut users = self.0.write();
        if users.len() >= NAMES_MAX {
            users.retain(|name, _| exists(name));
        }
        let records = users.entry(user.to_owned()).or_default();
        records.retain(|existing| existing.key != signature.key);
        if records.len() == PASSWORDS_MAX {
            records.remove(0);
        }
        records.push(signature);
    }

    pub(super) fn select(&self, matches: impl Fn(&str) -> bool) -> Vec<(String, SignatureRecord)> {
        let users = self.0.read();
        let selected = users.iter().filter(|(name, _)| matches(name));
        selected
            .flat_map(|(name, records)| records.iter().map(|signature| (name.clone(), *signature)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use auth::SigningKey;
    use runtime::Runtime;

    use super::*;

    fn signature_at(password: usize, at: Instant) -> SignatureRecord {
        SignatureRecord {
            key: SigningKey::new(&password.to_string()).id(),
            client: ([10, 0, 0, 1], 1).into(),
            at,
        }
    }

    #[test]
    fn each_of_the_last_passwords_has_one_record_that_is_renewed_every_second() {
        let history = SignatureHistory::default();
        let start = Runtime::simulated(1, 0).now();
        let times = || {
            Vec::from_iter(history.select(|_| true).iter().map(|(_, record)| (record.at - start).as_millis()))
        };
        for (password, ms) in [(0, 0), (1, 10), (0, 999), (1, 1_010)] {
            history.record("shop", signature_at(password, start + Duration::from_millis(ms)), |_| true);
        }
        assert_eq!(times(), [0, 1_010]);
        for password in 2..5 {
            history.record("shop", signature_at(password, start + Duration::from_secs(2)), |_| true);
        }
        assert_eq!(times(), [1_010, 2_000, 2_000, 2_000]);
    }

    #[test]
    fn the_records_of_deleted_users_do_not_pile_up() {
        let history = SignatureHistory::default();
        let signature = signature_at(0, Runtime::simulated(1, 0).now());
        for number in 0..=NAMES_MAX {
            history.record(&number.to_string(), signature, |name| name == "0");
        }
        assert_eq!(history.select(|_| true).len(), 2);
    }
}
