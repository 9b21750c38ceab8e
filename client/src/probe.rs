//! The console's availability probe: sends a message to one broker name, and pulls it back.
//!
//! Invariant: a probe sends no heartbeat and commits no offset. So brokers list no client for it, a broker's graceful stop
//! does not wait for it, and it has no lag and no retry topic.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::body::MessageQueue;
use protocol::header::PullMessageRequestHeader;
use protocol::message::MessageExt;
use protocol::sys_flag::pull as pull_flag;
use protocol::topic::{PROBE, PROBE_GROUP};
use protocol::{RemotingCommand, RequestCode};
use tokio::time::Instant;

use crate::client::Client;
use crate::config::ProducerConfig;
use crate::consumer::assigned_queue::signed_offset;
use crate::error::ClientError;
use crate::message::Message;
use crate::sender::{MessageSender, SendTarget};

/// A connection that fails for this long is closed, as by RocketMQ's producers. Source: RocketMQ 5.3.3 `sendMsgTimeout`.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Makes round trips through the addresses that RocketMQ's clients use.
#[derive(Debug)]
pub struct Probe {
    sender: MessageSender,
    /// By broker name, since when no round trip has succeeded on the current connection.
    failing_since: Mutex<BTreeMap<String, Instant>>,
}

impl Probe {
    /// A round trip retries through a failover for up to `budget`. The client must be new and unshared: from now on its routes
    /// contain a Raft group's shared address, such as a load balancer's, instead of the leader's.
    pub fn new(client: &Client, budget: Duration) -> Self {
        client.routes().uses_leader_addresses.store(false, Ordering::Relaxed);
        let config = ProducerConfig {
            send_timeout: budget,
            default_topic_queue_nums: 1,
            ..ProducerConfig::new(PROBE_GROUP)
        };
        Self { sender: MessageSender::new(client.inner().clone(), config), failing_since: Mutex::default() }
    }

    /// Sends a small message to a broker name, and returns the body of the message that it pulls from the acknowledged offset.
    pub async fn round_trip(&self, cluster: &str, broker: &str, body: &str) -> Result<Vec<u8>, ClientError> {
        let started = Instant::now();
        self.close_unresponsive_connection(broker, started);
        // With the cluster's topic as the template, RocketMQ's brokers create the topic even without `autoCreateTopicEnable`.
        let outgoing = self.sender.prepare(Message::new(PROBE, body.to_owned()))?.with_default_topic(cluster);
        let sent = self
            .sender
            .send_with_retries(&outgoing, SendTarget::Queue(&MessageQueue::new(PROBE, broker, 0)))
            .await?;
        let remaining = self.sender.config.send_timeout.saturating_sub(started.elapsed());
        let header = PullMessageRequestHeader {
            consumer_group: PROBE_GROUP.into(),
            topic: PROBE.into(),
            queue_id: sent.queue.queue_id,
            queue_offset: signed_offset(sent.queue_offset),
            max_msg_nums: 1,
            // Let the broker hold the pull, because it may acknowledge a message before consumers can see it.
            sys_flag: pull_flag::build(false, /* suspend */ true, /* subscription */ true, false),
            suspend_timeout_millis: i64::try_from(remaining.as_millis()).unwrap_or(i64::MAX),
            subscription: Some("*".into()),
            ..PullMessageRequestHeader::default()
        };
        let pull = RemotingCommand::request_with(RequestCode::PullMessage, &header);
        let response = self.sender.client.call_leader(broker, PROBE, pull, remaining).await?;
        self.failing_since.lock().remove(broker);
        Ok(MessageExt::decode(&response.body)?.body.to_vec())
    }

    /// Closes a connection that keeps failing: when a virtual IP moves, there may be no TCP reset and no route change.
    fn close_unresponsive_connection(&self, broker: &str, now: Instant) {
        let since = *self.failing_since.lock().entry(broker.to_owned()).or_insert(now);
        if now - since < RECONNECT_TIMEOUT {
            return;
        }
        self.failing_since.lock().insert(broker.to_owned(), now);
        let client = &self.sender.client;
        if let Some(connection) =
            client.routes.master(broker).and_then(|address| client.remoting.connected(&address))
        {
            connection.close();
        }
    }
}
