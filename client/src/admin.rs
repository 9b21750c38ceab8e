//! The admin operations that tests, benchmarks and tools need: topics, groups, offsets, and message lookup by id or
//! key.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::body::{
    Body, BrokerData, ClusterInfo, ConsumerConnection, MessageQueue, SubscriptionGroupConfig, TopicConfig,
    TopicRouteData, TopicStatsTable,
};
use protocol::header::{
    CreateTopicRequestHeader, DeleteTopicRequestHeader, GetConsumerConnectionListRequestHeader,
    GetTopicStatsInfoRequestHeader, QueryMessageRequestHeader, ViewMessageRequestHeader,
};
use protocol::message::{MessageExt, decode_all};
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, ResponseCode, topic};

use crate::client::{Client, refusal_error};
use crate::consumer::assigned_queue::signed_offset;
use crate::error::ClientError;
use crate::queue_offsets::{self, Which};
use crate::route::MASTER_ID;

/// The timeout of admin requests to brokers. It is long, because a broker may have to search its store.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Admin operations on a cluster.
///
/// ```no_run
/// # use trireme_client::{Admin, Client, TopicConfig};
/// # async fn example(client: Client) -> Result<(), trireme_client::ClientError> {
/// let admin = Admin::new(&client);
/// admin.create_topic("DefaultCluster", &TopicConfig::new("Orders", 8, 8, /* read and write */ 6)).await?;
/// for message in admin.query_by_key("Orders", "order-1", 32, 0, i64::MAX).await? {
///     println!("{}", message.message_id());
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Admin {
    client: Client,
}

/// The result of a query by key.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct QueryResult {
    /// The messages.
    pub messages: Vec<MessageExt>,
    /// By broker name, why matches may be missing: the broker reached its limit, or could not search all of its tiered storage.
    pub partial: BTreeMap<String, String>,
}

impl QueryResult {
    fn warn_if_partial(self) -> Vec<MessageExt> {
        for (broker, reason) in &self.partial {
            tracing::warn!(%broker, %reason, "a query by key may have missed messages");
        }
        self.messages
    }
}

impl Admin {
    /// Creates an admin handle on this client.
    pub fn new(client: &Client) -> Self {
        Self { client: client.clone() }
    }

    /// Brokers and clusters according to a name server.
    pub async fn cluster_info(&self) -> Result<ClusterInfo, ClientError> {
        let request = RemotingCommand::request(RequestCode::GetBrokerClusterInfo);
        let response = self.client.inner().routes.ask_name_server(request).await?;
        if response.code != ResponseCode::Success.number() {
            return Err(refusal_error("name server", response));
        }
        decode_body("name server", &response)
    }

    /// The route of a topic, read from a name server.
    pub async fn topic_route(&self, topic: &str) -> Result<TopicRouteData, ClientError> {
        Ok(self.client.inner().routes.refresh(topic).await?.data.clone())
    }

    /// Creates or updates a topic on every master of a cluster.
    pub async fn create_topic(&self, cluster: &str, config: &TopicConfig) -> Result<(), ClientError> {
        for address in self.master_addresses(cluster).await? {
            self.create_topic_at(&address, config).await?;
        }
        Ok(())
    }

    /// Creates or updates a topic on one broker.
    pub async fn create_topic_at(&self, address: &str, config: &TopicConfig) -> Result<(), ClientError> {
        let attributes: Vec<String> =
            config.attributes.iter().map(|(name, value)| format!("+{name}={value}")).collect();
        let header = CreateTopicRequestHeader {
            topic: config.topic_name.as_str().into(),
            default_topic: topic::AUTO_CREATE_TEMPLATE.into(),
            read_queue_nums: config.read_queue_nums,
            write_queue_nums: config.write_queue_nums,
            perm: config.perm,
            topic_filter_type: config.topic_filter_type.name().into(),
            topic_sys_flag: config.topic_sys_flag,
            order: config.order,
            attributes: (!attributes.is_empty()).then(|| attributes.join(",").into()),
            force: None,
        };
        self.execute_at(address, RemotingCommand::request_with(RequestCode::UpdateAndCreateTopic, &header))
            .await
    }

    /// Deletes a topic at one broker.
    pub async fn delete_topic_at(&self, address: &str, topic: &str) -> Result<(), ClientError> {
        let header = DeleteTopicRequestHeader { topic: topic.into() };
        self.execute_at(address, RemotingCommand::request_with(RequestCode::DeleteTopicInBroker, &header))
            .await
    }

    /// Creates or updates a consumer group on one broker.
    pub async fn create_group_at(
        &self,
        address: &str,
        config: &SubscriptionGroupConfig,
    ) -> Result<(), ClientError> {
        let request = RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup);
        self.execute_at(address, request.with_body(config.encode())).await
    }

    /// The offsets of all queues of a topic at one broker.
    pub async fn topic_stats_at(&self, address: &str, topic: &str) -> Result<TopicStatsTable, ClientError> {
        let header = GetTopicStatsInfoRequestHeader { topic: topic.into() };
        self.query_at(address, RemotingCommand::request_with(RequestCode::GetTopicStatsInfo, &header)).await
    }

    /// The members of a consumer group at one broker.
    pub async fn consumer_connection_at(
        &self,
        address: &str,
        group: &str,
    ) -> Result<ConsumerConnection, ClientError> {
        let header = GetConsumerConnectionListRequestHeader { consumer_group: group.into() };
        self.query_at(address, RemotingCommand::request_with(RequestCode::GetConsumerConnectionList, &header))
            .await
    }

    /// Fetches the offset of a queue that `which` selects.
    pub async fn offset(&self, queue: &MessageQueue, which: Which) -> Result<u64, ClientError> {
        self.client.inner().routes.route(&queue.topic).await?;
        queue_offsets::fetch(self.client.inner(), queue, which).await
    }

    /// A consumer group's committed offset in a queue, if the broker has one.
    pub async fn consumed(&self, group: &str, queue: &MessageQueue) -> Result<Option<u64>, ClientError> {
        self.client.inner().routes.route(&queue.topic).await?;
        queue_offsets::fetch_committed(self.client.inner(), group, queue).await
    }

    /// Reads a message by its offset message id, which encodes the broker's address and the position in its commit log.
    pub async fn view_message(
        &self,
        topic: &str,
        offset_message_id: &str,
    ) -> Result<MessageExt, ClientError> {
        let id = OffsetMessageId::parse(offset_message_id)?;
        let header =
            ViewMessageRequestHeader { topic: Some(topic.into()), offset: signed_offset(id.physical_offset) };
        let request = RemotingCommand::request_with(RequestCode::ViewMessageById, &header);
        let response = self.client.inner().call(&id.store_host.to_string(), request, QUERY_TIMEOUT).await?;
        Ok(MessageExt::decode(&response.body)?)
    }

    /// Up to `max` messages of a topic that have this key, stored between the two times (milliseconds since 1970).
    ///
    /// A partial result is logged as a warning. Use [`Self::search_by_key`] to act on it.
    pub async fn query_by_key(
        &self,
        topic: &str,
        key: &str,
        max: i32,
        begin: i64,
        end: i64,
    ) -> Result<Vec<MessageExt>, ClientError> {
        self.search_by_key(topic, key, max, begin, end).await.map(QueryResult::warn_if_partial)
    }

    /// Like [`Self::query_by_key`], but the result says whether it is partial.
    pub async fn search_by_key(
        &self,
        topic: &str,
        key: &str,
        max: i32,
        begin: i64,
        end: i64,
    ) -> Result<QueryResult, ClientError> {
        self.query(topic, key, max, begin, end, /* is_unique */ false).await
    }

    /// Up to 32 messages per broker name that have this unique key, the id that the producer assigned.
    pub async fn query_by_unique_key(&self, topic: &str, key: &str) -> Result<Vec<MessageExt>, ClientError> {
        self.query(topic, key, 32, 0, i64::MAX, /* is_unique */ true).await.map(QueryResult::warn_if_partial)
    }

    async fn query(
        &self,
        topic: &str,
        key: &str,
        max: i32,
        begin: i64,
        end: i64,
        is_unique: bool,
    ) -> Result<QueryResult, ClientError> {
        let header = QueryMessageRequestHeader {
            topic: topic.into(),
            key: key.into(),
            max_num: max,
            begin_timestamp: begin,
            end_timestamp: end,
        };
        let client = self.client.inner();
        let mut result = QueryResult::default();
        for broker in &client.routes.route(topic).await?.data.broker_datas {
            let address = client.replica_address(&broker.broker_name, topic).await?;
            let request = RemotingCommand::request_with(RequestCode::QueryMessage, &header)
                .with_ext("_UNIQUE_KEY_QUERY", if is_unique { "true" } else { "false" });
            match client.call(&address, request, QUERY_TIMEOUT).await {
                Ok(response) => {
                    result.messages.extend(decode_all(&response.body)?);
                    let reason = response.remark.filter(|remark| !remark.is_empty());
                    result.partial.extend(reason.map(|reason| (broker.broker_name.clone(), reason)));
                }
                Err(error) if error.response_code() == Some(ResponseCode::QueryNotFound) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(result)
    }

    /// Sends any request to one broker, for operations without a function here.
    pub async fn ask_raw(
        &self,
        address: &str,
        request: RemotingCommand,
    ) -> Result<RemotingCommand, ClientError> {
        self.client.inner().call(address, request, QUERY_TIMEOUT).await
    }

    async fn master_addresses(&self, cluster: &str) -> Result<Vec<String>, ClientError> {
        let info = self.cluster_info().await?;
        let names = info.cluster_addr_table.get(cluster).into_iter().flatten();
        let master = |broker: &BrokerData| broker.broker_addrs.get(&MASTER_ID).cloned();
        Ok(names.filter_map(|name| info.broker_addr_table.get(name).and_then(master)).collect())
    }

    async fn execute_at(&self, address: &str, request: RemotingCommand) -> Result<(), ClientError> {
        self.client.inner().call(address, request, QUERY_TIMEOUT).await.map(drop)
    }

    async fn query_at<B: Body>(&self, address: &str, request: RemotingCommand) -> Result<B, ClientError> {
        let response = self.client.inner().call(address, request, QUERY_TIMEOUT).await?;
        decode_body(address, &response)
    }
}

fn decode_body<B: Body>(peer: &str, response: &RemotingCommand) -> Result<B, ClientError> {
    B::decode(&response.body).map_err(|source| ClientError::Body { peer: peer.to_owned(), source })
}
