//! Registers a client's producer groups and consumer groups at the brokers by heartbeat, and unregisters those that stop.
//!
//! A broker refuses a heartbeat as a whole, for instance if one consumer is missing a permission. The client then
//! resends it in parts, so that the other groups are registered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::body::{Body, HeartbeatData, ProducerData};
use protocol::header::UnregisterClientRequestHeader;
use protocol::{RemotingCommand, RequestCode, ResponseCode, Text};
use remoting::RemotingClient;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::{GroupRegistry, refusal_error};
use crate::consumer::failures::BackgroundTask;
use crate::error::ClientError;
use crate::retry::{Failure, may_be_failover};
use crate::route::MASTER_ID;
use crate::routes::Routes;

/// How often to look for brokers at which the client is not registered, so that a restarted broker soon knows its consumers.
const REGISTRATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A part of a heartbeat that a broker can accept without the others.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HeartbeatPart {
    Producers,
    Consumer(String),
}

/// Sends heartbeats: every 30 s to all brokers, and soon when a group joins, or a broker appears or comes back.
#[derive(Debug)]
pub(crate) struct HeartbeatSender {
    pub(crate) client_id: String,
    pub(crate) remoting: Arc<RemotingClient>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) groups: Arc<GroupRegistry>,
    pub(crate) call_timeout: Duration,
    /// The brokers at which all current groups are registered, except refused ones.
    pub(crate) registered: Mutex<BTreeSet<String>>,
    /// By address, the id of the connection on which producers were registered. Cleared when a producer group
    /// unregisters.
    pub(crate) producer_connections: Mutex<BTreeMap<String, u64>>,
    /// Each broker address that currently refuses a part of the heartbeat, with that part.
    pub(crate) refused_parts: Mutex<BTreeSet<(String, HeartbeatPart)>>,
    /// Requests a heartbeat now.
    pub(crate) wakeup: Notify,
}

impl HeartbeatSender {
    pub(crate) async fn run(self: Arc<Self>, interval: Duration) {
        let mut changes = self.routes.changes();
        let mut next = Instant::now() + interval;
        loop {
            let is_for_all = tokio::select! {
                biased;
                () = tokio::time::sleep_until(next) => true,
                () = self.wakeup.notified() => true,
                _ = changes.changed() => false,
                () = tokio::time::sleep(REGISTRATION_CHECK_INTERVAL) => false,
            };
            if is_for_all {
                next = Instant::now() + interval;
                self.send().await;
            } else {
                self.send_to_unregistered().await;
            }
        }
    }

    pub(crate) async fn send(&self) {
        if self.groups.is_empty() {
            return;
        }
        let addresses = self.update_brokers().await;
        let accepted = self.send_to(addresses.clone()).await;
        // Remove failed brokers only after the send: a group that stops meanwhile unregisters at the brokers in `registered`.
        self.registered.lock().retain(|address| accepted.contains(address) || !addresses.contains(address));
    }

    /// Sends a heartbeat to one broker, unless the producers are already registered on the current connection.
    pub(crate) async fn register_producers(&self, address: &str) {
        let connection = || self.remoting.connected(address).map(|connection| connection.id());
        if connection().is_some_and(|id| self.producer_connections.lock().get(address) == Some(&id)) {
            return;
        }
        let is_accepted = !self.send_to([address.to_owned()].into()).await.is_empty();
        let is_refused = self.refused_parts.lock().contains(&(address.to_owned(), HeartbeatPart::Producers));
        if let Some(id) = connection().filter(|_| is_accepted && !is_refused) {
            let mut producer_connections = self.producer_connections.lock();
            producer_connections.retain(|address, _| self.remoting.connected(address).is_some());
            producer_connections.insert(address.to_owned(), id);
        }
    }

    /// Sends a heartbeat to the brokers that are new, lost the registration with the connection, or refuse a part.
    async fn send_to_unregistered(&self) {
        if self.groups.is_empty() {
            return;
        }
        let addresses = self.update_brokers().await;
        let mut unregistered: BTreeSet<String> =
            addresses.difference(&self.registered.lock()).cloned().collect();
        unregistered.extend(self.refused_parts.lock().iter().map(|(address, _)| address.clone()));
        let accepted = self.send_to(unregistered.clone()).await;
        // An idle producer learns here of a new leader, which may have transactions to check.
        for (address, broker) in self.routes.leaders_in_use() {
            if unregistered.contains(&address) && !accepted.contains(&address) {
                self.routes.refresh_broker(&broker).await;
            }
        }
    }

    /// Returns the addresses that need heartbeats. Removes all others from `registered`, and unregisters the producers there.
    async fn update_brokers(&self) -> BTreeSet<String> {
        self.registered.lock().retain(|address| self.remoting.connected(address).is_some());
        let addresses = self.addresses();
        let departed: BTreeSet<String> = self.registered.lock().difference(&addresses).cloned().collect();
        self.registered.lock().retain(|address| !departed.contains(address));
        self.prune_refusals(&addresses);
        // A broker's graceful stop waits for its registered producers to leave.
        for group in self.groups.producer_groups() {
            self.unregister(&departed, Some(&group), None).await;
        }
        addresses
    }

    /// Sends a heartbeat to these brokers. Returns those that accepted at least one part, with no error other than
    /// refusals.
    async fn send_to(&self, addresses: BTreeSet<String>) -> BTreeSet<String> {
        let data = Arc::new(self.data());
        let mut calls = JoinSet::new();
        for address in addresses.clone() {
            let (remoting, data, timeout) = (self.remoting.clone(), data.clone(), self.call_timeout);
            calls.spawn(async move {
                let outcomes = send_whole_or_in_parts(&remoting, &address, &data, timeout).await;
                (address, outcomes)
            });
        }
        let mut accepted = BTreeSet::new();
        while let Some(call) = calls.join_next().await {
            let Ok((address, outcomes)) = call else { continue };
            let errors = || outcomes.iter().filter_map(|(_, outcome)| outcome.as_ref().err());
            if errors().count() < outcomes.len() && errors().all(is_refusal) {
                self.registered.lock().insert(address.clone());
                accepted.insert(address.clone());
            }
            for (part, outcome) in outcomes {
                self.record_outcome(&address, part, outcome);
            }
        }
        self.unregister_groups_that_left(&data, &addresses).await;
        accepted
    }

    /// Records whether a broker accepted a part. A refused consumer reports the error until the broker accepts its part.
    fn record_outcome(&self, address: &str, part: HeartbeatPart, outcome: Result<(), ClientError>) {
        let (key, mut refused) = ((address.to_owned(), part), self.refused_parts.lock());
        match outcome {
            Ok(()) => {
                if refused.remove(&key) {
                    self.clear_failure(&key);
                }
            }
            Err(error) if is_refusal(&error) => {
                if refused.insert(key.clone()) {
                    tracing::warn!(address, part = ?key.1, %error, "heartbeat refused; retrying");
                }
                if let HeartbeatPart::Consumer(group) = &key.1
                    && let Some(consumer) = self.groups.consumer(group)
                {
                    let is_permanent = !may_be_failover(&error);
                    consumer.failures.record(BackgroundTask::Heartbeat(key.0), error, is_permanent);
                }
            }
            Err(error) => tracing::debug!(address, %error, "heartbeat failed"),
        }
    }

    /// Removes the refusals of brokers not in `addresses`, and of groups that have left.
    fn prune_refusals(&self, addresses: &BTreeSet<String>) {
        self.refused_parts.lock().retain(|key @ (address, part)| {
            let is_member = match part {
                HeartbeatPart::Producers => !self.groups.producer_groups().is_empty(),
                HeartbeatPart::Consumer(group) => self.groups.consumer(group).is_some(),
            };
            let is_current = is_member && addresses.contains(address);
            if !is_current {
                self.clear_failure(key);
            }
            is_current
        });
    }

    fn clear_failure(&self, (address, part): &(String, HeartbeatPart)) {
        if let HeartbeatPart::Consumer(group) = part
            && let Some(consumer) = self.groups.consumer(group)
        {
            consumer.failures.clear(&BackgroundTask::Heartbeat(address.clone()));
        }
    }

    /// Unregisters groups that left while the heartbeat `sent` was in flight: it may have arrived after their unregistration,
    /// and registered them again.
    async fn unregister_groups_that_left(&self, sent: &HeartbeatData, addresses: &BTreeSet<String>) {
        let current = self.data();
        for member in
            sent.producer_data_set.iter().filter(|member| !current.producer_data_set.contains(member))
        {
            self.unregister(addresses, Some(&member.group_name), None).await;
        }
        let groups =
            current.consumer_data_set.iter().map(|member| &member.group_name).collect::<BTreeSet<_>>();
        for member in sent.consumer_data_set.iter().filter(|member| !groups.contains(&member.group_name)) {
            self.unregister(addresses, None, Some(&member.group_name)).await;
        }
    }

    /// Unregisters a producer group or a consumer group at these brokers.
    pub(crate) async fn unregister(
        &self,
        addresses: &BTreeSet<String>,
        producer_group: Option<&str>,
        consumer_group: Option<&str>,
    ) {
        let request = self.prepare_unregister(addresses, producer_group, consumer_group);
        // A broker drops a client's registrations when its connection closes.
        for address in addresses.iter().filter(|address| self.remoting.connected(address).is_some()) {
            if let Err(error) = self.remoting.call(address, request.clone(), self.call_timeout).await {
                tracing::debug!(address, %error, "failed to unregister a group");
            }
        }
    }

    /// Unregisters a producer group at all brokers without waiting, for a producer that is dropped.
    pub(crate) fn unregister_oneway(&self, producer_group: &str) {
        let addresses = self.registered.lock().clone();
        let request = self.prepare_unregister(&addresses, Some(producer_group), None);
        for connection in addresses.iter().filter_map(|address| self.remoting.connected(address)) {
            if let Err(error) = connection.oneway(request.clone()) {
                tracing::debug!(peer = %connection.peer(), %error, "failed to unregister a group");
            }
        }
    }

    fn prepare_unregister(
        &self,
        addresses: &BTreeSet<String>,
        producer_group: Option<&str>,
        consumer_group: Option<&str>,
    ) -> RemotingCommand {
        if producer_group.is_some() {
            self.producer_connections.lock().retain(|address, _| !addresses.contains(address));
        }
        let header = UnregisterClientRequestHeader {
            client_id: self.client_id.as_str().into(),
            producer_group: producer_group.map(Text::from),
            consumer_group: consumer_group.map(Text::from),
        };
        RemotingCommand::request_with(RequestCode::UnregisterClient, &header)
    }

    /// Producers send heartbeats to masters, consumers to every replica: any of them may serve their pulls.
    fn addresses(&self) -> BTreeSet<String> {
        let includes_replicas = self.groups.has_consumers();
        let brokers = self.routes.brokers();
        let ids = brokers.into_values().flatten();
        ids.filter(|(id, _)| includes_replicas || *id == MASTER_ID).map(|(_, address)| address).collect()
    }

    fn data(&self) -> HeartbeatData {
        let producers = self.groups.producer_groups().into_iter();
        HeartbeatData {
            client_id: self.client_id.clone(),
            consumer_data_set: self.groups.consumer_data(),
            producer_data_set: producers.map(|group_name| ProducerData { group_name }).collect(),
            ..HeartbeatData::default()
        }
    }
}

/// Sends a heartbeat to one broker, and each part alone if the broker refuses the whole. Returns the outcome of each part.
async fn send_whole_or_in_parts(
    remoting: &RemotingClient,
    address: &str,
    whole: &HeartbeatData,
    timeout: Duration,
) -> Vec<(HeartbeatPart, Result<(), ClientError>)> {
    let parts = split_heartbeat(whole);
    let mut outcome = call(remoting, address, whole, timeout).await;
    let mut is_split = parts.len() > 1 && outcome.as_ref().is_err_and(is_refusal);
    let mut outcomes = Vec::new();
    for (part, data) in parts {
        if is_split {
            outcome = call(remoting, address, &data, timeout).await;
            // After a timeout the other parts would only time out as well.
            is_split = outcome.as_ref().err().is_none_or(is_refusal);
        }
        outcomes.push((part, outcome.clone()));
    }
    outcomes
}

async fn call(
    remoting: &RemotingClient,
    address: &str,
    data: &HeartbeatData,
    timeout: Duration,
) -> Result<(), ClientError> {
    let request = RemotingCommand::request(RequestCode::HeartBeat).with_body(data.encode());
    let response = remoting.call(address, request, timeout).await?;
    if ResponseCode::Success == response.code { Ok(()) } else { Err(refusal_error(address, response)) }
}

/// Splits a heartbeat into one for all producer groups, and one for each consumer group.
fn split_heartbeat(whole: &HeartbeatData) -> Vec<(HeartbeatPart, HeartbeatData)> {
    let empty = || HeartbeatData { client_id: whole.client_id.clone(), ..HeartbeatData::default() };
    let producers = (!whole.producer_data_set.is_empty()).then(|| {
        (
            HeartbeatPart::Producers,
            HeartbeatData { producer_data_set: whole.producer_data_set.clone(), ..empty() },
        )
    });
    let consumers = whole.consumer_data_set.iter().map(|consumer| {
        (
            HeartbeatPart::Consumer(consumer.group_name.clone()),
            HeartbeatData { consumer_data_set: vec![consumer.clone()], ..empty() },
        )
    });
    producers.into_iter().chain(consumers).collect()
}

/// Whether the broker may have refused the heartbeat for its content, rather than being busy or unreachable (`NotDone`).
fn is_refusal(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { .. }) && Failure::of(error) != Failure::NotDone
}
