//! Discovers the brokers under load, creates the run's topics and groups, and removes them at the end.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use protocol::body::{ClusterInfo, SubscriptionGroupConfig, TopicConfig, TopicOffset};
use protocol::header::{
    DeleteSubscriptionGroupRequestHeader, DeleteTopicFromNamesrvRequestHeader,
    UpdateConsumerOffsetRequestHeader,
};
use protocol::{Header, RemotingCommand, RequestCode, ResponseCode, perm};
use trireme_client::{Admin, Client, ClientConfig, ClientError, MASTER_ID, MessageQueue};

/// How many topics are created or removed concurrently, so that a broker can batch their writes.
const ADMIN_CONCURRENCY: usize = 64;

/// A queue under load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Queue {
    /// The index in the list of topics.
    pub(crate) topic: usize,
    pub(crate) id: u32,
    /// The offset of the next message before the run.
    pub(crate) offset: i64,
}

/// A broker and its queues under load.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Broker {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) queues: Vec<Queue>,
}

#[derive(Debug, Clone)]
pub(crate) enum Discovery {
    Broker(String),
    NameServers {
        /// `host:port;host:port`
        addresses: String,
        /// The one cluster to load, if there are several.
        cluster: Option<String>,
    },
}

/// Sends the run's administrative requests.
#[derive(Debug)]
pub(crate) struct ClusterAdmin {
    client: Client,
    admin: Admin,
    discovery: Discovery,
    /// The topics and groups that the run created, each with its broker's address.
    created: Mutex<Vec<(CreatedResource, String)>>,
}

#[derive(Debug)]
enum CreatedResource {
    Topic(String),
    Group(String),
}

impl ClusterAdmin {
    /// Must be called on a tokio runtime.
    pub(crate) fn new(discovery: Discovery, config: ClientConfig) -> anyhow::Result<Self> {
        // A client needs a name server's address. With a broker's address alone, no request here goes to a name server.
        let addresses = match &discovery {
            Discovery::Broker(address) => address,
            Discovery::NameServers { addresses, .. } => addresses,
        };
        let name_servers = ClientConfig::new(addresses).name_servers;
        let client = Client::start(ClientConfig { name_servers, ..config })?;
        Ok(Self { admin: Admin::new(&client), client, discovery, created: Mutex::default() })
    }

    /// Finds the queues of these topics on all brokers. A topic that no broker has is created on each, with `queues`
    /// queues.
    pub(crate) async fn prepare(&self, topics: &[String], queues: u16) -> anyhow::Result<Vec<Broker>> {
        let masters = self.masters().await?;
        let prepared = topics
            .iter()
            .enumerate()
            .map(|(number, topic)| self.prepare_topic(&masters, number, topic, queues));
        let found: Vec<Vec<Broker>> =
            stream::iter(prepared).buffered(ADMIN_CONCURRENCY).try_collect().await?;
        let mut brokers: BTreeMap<String, Broker> = BTreeMap::new();
        for broker in found.into_iter().flatten() {
            match brokers.get_mut(&broker.name) {
                Some(known) => known.queues.extend(broker.queues),
                None => drop(brokers.insert(broker.name.clone(), broker)),
            }
        }
        ensure!(!brokers.is_empty(), "no broker has a queue of these topics");
        Ok(brokers.into_values().collect())
    }

    /// The brokers that have one topic, with its queues.
    async fn prepare_topic(
        &self,
        masters: &[String],
        number: usize,
        topic: &str,
        queues: u16,
    ) -> anyhow::Result<Vec<Broker>> {
        let mut found = Vec::new();
        for address in masters {
            found.extend(self.queues(address, number, topic).await?);
        }
        if !found.is_empty() {
            return Ok(found);
        }
        let config = TopicConfig::new(topic, queues.into(), queues.into(), perm::READ | perm::WRITE);
        for address in masters {
            // Record it first: if another topic fails, this request is cancelled but may still succeed.
            self.created.lock().push((CreatedResource::Topic(topic.to_owned()), address.clone()));
            let context = || format!("creating topic {topic} at {address}");
            self.admin.create_topic_at(address, &config).await.with_context(context)?;
            let created = self.queues(address, number, topic).await?;
            found.push(created.with_context(|| format!("{address} did not create topic {topic}"))?);
        }
        Ok(found)
    }

    /// Creates a consumer group that starts at the current end of each queue.
    pub(crate) async fn create_group(
        &self,
        group: &str,
        topics: &[String],
        brokers: &[Broker],
    ) -> anyhow::Result<()> {
        for broker in brokers {
            let config = SubscriptionGroupConfig::new(group);
            self.admin
                .create_group_at(&broker.address, &config)
                .await
                .context("creating the consumer group")?;
            self.created.lock().push((CreatedResource::Group(group.to_owned()), broker.address.clone()));
            for queue in broker.queues.iter().filter(|queue| queue.offset > 0) {
                let header = UpdateConsumerOffsetRequestHeader {
                    consumer_group: group.into(),
                    topic: topics[queue.topic].as_str().into(),
                    queue_id: queue.id.try_into()?,
                    commit_offset: queue.offset,
                };
                self.call(&broker.address, RequestCode::UpdateConsumerOffset, &header).await?;
            }
        }
        Ok(())
    }

    /// The address of a broker's master now.
    pub(crate) async fn master(&self, broker: &str, topic: &str) -> anyhow::Result<String> {
        if let Discovery::Broker(address) = &self.discovery {
            return Ok(address.clone());
        }
        self.client.routes().refresh(topic).await?;
        self.client.routes().master(broker).with_context(|| format!("{broker} has no master"))
    }

    /// Removes the groups that the run created, and its topics unless `keeps_topics`. Returns the failures.
    pub(crate) async fn clean_up(&self, keeps_topics: bool) -> Vec<String> {
        let mut created = std::mem::take(&mut *self.created.lock());
        created.retain(|(resource, _)| !(keeps_topics && matches!(resource, CreatedResource::Topic(_))));
        let info = match self.discovery {
            Discovery::NameServers { .. } if !created.is_empty() => {
                self.admin.cluster_info().await.unwrap_or_default()
            }
            _ => ClusterInfo::default(),
        };
        let remove = async |(resource, address): (CreatedResource, String)| {
            let address = current_master(&info, &address).unwrap_or(address);
            let error = self.remove(&address, &resource).await.err()?;
            Some(format!("{resource:?} at {address}: {error:#}"))
        };
        let left: Vec<_> = stream::iter(created).map(&remove).buffered(ADMIN_CONCURRENCY).collect().await;
        self.client.stop().await;
        left.into_iter().flatten().collect()
    }

    async fn remove(&self, address: &str, resource: &CreatedResource) -> anyhow::Result<()> {
        match resource {
            CreatedResource::Topic(topic) => self.remove_topic(address, topic).await,
            CreatedResource::Group(group) => {
                let header = DeleteSubscriptionGroupRequestHeader {
                    group_name: group.as_str().into(),
                    clean_offset: true,
                };
                self.call(address, RequestCode::DeleteSubscriptionGroup, &header).await
            }
        }
    }

    async fn masters(&self) -> anyhow::Result<Vec<String>> {
        let (addresses, cluster) = match &self.discovery {
            Discovery::Broker(address) => return Ok(vec![address.clone()]),
            Discovery::NameServers { addresses, cluster } => (addresses, cluster),
        };
        let info = self.admin.cluster_info().await.with_context(|| format!("querying {addresses}"))?;
        let brokers = info.broker_addr_table.values();
        let selected =
            brokers.filter(|broker| cluster.as_ref().is_none_or(|cluster| broker.cluster == *cluster));
        let masters: Vec<_> =
            selected.filter_map(|broker| broker.broker_addrs.get(&MASTER_ID).cloned()).collect();
        let known = info.cluster_addr_table.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        ensure!(!masters.is_empty(), "{addresses} lists no master to send to; its clusters: {known}");
        Ok(masters)
    }

    /// Name and queues of a broker, if it has the topic.
    async fn queues(&self, address: &str, topic: usize, name: &str) -> anyhow::Result<Option<Broker>> {
        let stats = match self.admin.topic_stats_at(address, name).await {
            Ok(stats) => stats,
            Err(error) if error.response_code() == Some(ResponseCode::TopicNotExist) => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("querying {address} for topic {name}")),
        };
        let Some(first) = stats.offset_table.keys().next() else { return Ok(None) };
        let broker = first.broker_name.clone();
        let queue = |(queue, offsets): (&MessageQueue, &TopicOffset)| {
            Some(Queue { topic, id: queue.queue_id.try_into().ok()?, offset: offsets.max_offset })
        };
        let queues = stats.offset_table.iter().filter_map(queue).collect();
        Ok(Some(Broker { name: broker, address: address.to_owned(), queues }))
    }

    /// Removes a topic from a broker first, or the broker would register it again.
    async fn remove_topic(&self, address: &str, topic: &str) -> anyhow::Result<()> {
        self.admin.delete_topic_at(address, topic).await?;
        if let Discovery::NameServers { .. } = self.discovery {
            let header = DeleteTopicFromNamesrvRequestHeader { topic: topic.into(), cluster_name: None };
            for server in self.client.routes().name_servers() {
                self.call(server, RequestCode::DeleteTopicInNamesrv, &header).await?;
            }
        }
        Ok(())
    }

    async fn call(&self, address: &str, code: RequestCode, header: &impl Header) -> anyhow::Result<()> {
        let result = self.admin.ask_raw(address, RemotingCommand::request_with(code, header)).await;
        result.map(drop).map_err(|error: ClientError| error.into())
    }
}

/// The master's address now, for the address of any replica: it may have changed during the run.
fn current_master(info: &ClusterInfo, address: &str) -> Option<String> {
    let brokers = info.broker_addr_table.values();
    let mut matching = brokers.filter(|broker| broker.broker_addrs.values().any(|known| known == address));
    matching.next()?.broker_addrs.get(&MASTER_ID).cloned()
}

#[cfg(test)]
mod tests {
    use protocol::body::BrokerData;

    use super::*;

    #[test]
    fn a_topic_is_removed_at_the_master_that_leads_after_a_failover() {
        let broker_addrs = [(0, "new:1".to_owned()), (1, "old:1".to_owned())].into();
        let broker = BrokerData { broker_addrs, ..BrokerData::default() };
        let broker_addr_table = [("b".to_owned(), broker)].into();
        let info = ClusterInfo { broker_addr_table, ..ClusterInfo::default() };
        assert_eq!(current_master(&info, "old:1").as_deref(), Some("new:1"));
        assert_eq!(current_master(&info, "other:1"), None);
    }
}
