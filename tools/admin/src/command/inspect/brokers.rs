//! Sends a request to each of several broker names, and continues without those that are absent.

use std::cell::RefCell;
use std::collections::BTreeMap;

use anyhow::ensure;
use protocol::ResponseCode;
use protocol::body::BrokerData;

use crate::concurrency::call_all;
use crate::error::AdminError;
use crate::groups;
use crate::session::{Session, preferred_address};

/// The broker names that a command queries.
///
/// Invariant: a name that is unavailable once is reported as absent and gets no further request, so a long list waits for
/// it only once.
pub(super) struct QueriedBrokers<'a> {
    pub session: &'a Session,
    /// By broker name.
    addresses: RefCell<BTreeMap<String, String>>,
}

impl<'a> QueriedBrokers<'a> {
    /// A name without a master is queried through a slave, and is reported as absent because its data may be stale.
    pub fn new<'b>(session: &'a Session, brokers: impl IntoIterator<Item = &'b BrokerData>) -> Self {
        let addresses = brokers.into_iter().filter_map(|broker| {
            let address = session.master_address(broker).or_else(|| preferred_address(broker))?;
            Some((broker.broker_name.clone(), address))
        });
        Self { session, addresses: RefCell::new(addresses.collect()) }
    }

    pub fn address(&self, broker: &str) -> Option<String> {
        self.addresses.borrow().get(broker).cloned()
    }

    /// Calls `request` with each address, and returns the responses by broker name. Leaves out a broker that is unavailable or
    /// denies the request, which the session reports, and one that no longer has the topic or group.
    pub async fn query<T>(
        &self,
        request: impl AsyncFn(&str) -> Result<T, AdminError>,
    ) -> Result<BTreeMap<String, T>, AdminError> {
        let (addresses, mut responses) = (self.addresses.borrow().clone(), BTreeMap::new());
        let results = call_all(addresses.values(), |address| request(address)).await;
        for (broker, result) in addresses.into_keys().zip(results) {
            match result {
                Ok(response) => drop(responses.insert(broker, response)),
                // `BatchedLookups` retries with less load, so a busy broker must stay.
                Err(error) if error.has_code(ResponseCode::SystemBusy) => return Err(error),
                Err(error) if error.is_unavailable() => {
                    self.addresses.borrow_mut().remove(&broker);
                    self.session.absent_brokers.record_skipped(&broker, &error);
                }
                Err(error) if error.is_denial() || is_not_found(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(responses)
    }

    /// Like [`Self::query`], but fails without any response, because empty output would look like an empty cluster.
    pub async fn query_requiring_response<T>(
        &self,
        request: impl AsyncFn(&str) -> Result<T, AdminError>,
    ) -> anyhow::Result<BTreeMap<String, T>> {
        let responses = self.query(request).await?;
        if responses.is_empty() {
            self.session.fail_on_denial()?;
        }
        ensure!(!responses.is_empty(), "no broker is available (mqadmin doctor finds the cause)");
        Ok(responses)
    }

    /// The number of a consumer group's members; `None` if no broker has responded.
    pub async fn member_count(&self, group: &str) -> Result<Option<usize>, AdminError> {
        let counts = self.query(async |address| groups::member_count(self.session, address, group).await);
        Ok(counts.await?.into_values().max())
    }
}

fn is_not_found(error: &AdminError) -> bool {
    error.has_code(ResponseCode::TopicNotExist) || error.has_code(ResponseCode::SubscriptionGroupNotExist)
}
