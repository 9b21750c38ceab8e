//! A mock broker: messages in memory, and injectable faults.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use protocol::body::{
    Body, ConsumerData, GetConsumerListByGroupResponseBody, HeartbeatData, LockBatchRequestBody,
    LockBatchResponseBody, MessageQueue, TopicConfig, UnlockBatchRequestBody,
};
use protocol::header::{
    ConsumerSendMsgBackRequestHeader, CreateTopicRequestHeader, GetConsumerListByGroupRequestHeader,
    GetMaxOffsetRequestHeader, GetMaxOffsetResponseHeader, GetMinOffsetRequestHeader,
    GetMinOffsetResponseHeader, NotifyConsumerIdsChangedRequestHeader, PullMessageRequestHeader,
    PullMessageResponseHeader, QueryConsumerOffsetRequestHeader, QueryConsumerOffsetResponseHeader,
    RecallMessageResponseHeader, SendMessageRequestHeader, SendMessageResponseHeader,
    UnregisterClientRequestHeader, UpdateConsumerOffsetRequestHeader, ViewMessageRequestHeader,
};
use protocol::message::{
    MessageExt, MessageFields, MessageView, batch_messages, encode_record, set_offsets_and_store_time,
};
use protocol::message_id::OffsetMessageId;
use protocol::properties::{self, Properties};
use protocol::tags::TagExpression;
use protocol::{Header, RemotingCommand, RequestCode, ResponseCode, sys_flag, topic};
use remoting::{Connection, Handler};

use super::name_server::MockNameServer;

type QueueKey = (String, i32);

/// The state of a broker, which its successor takes over.
#[derive(Default)]
pub struct MockStore {
    pub(super) queues: BTreeMap<QueueKey, Vec<Bytes>>,
    by_position: BTreeMap<u64, Bytes>,
    end: u64,
    pub offsets: BTreeMap<(String, QueueKey), i64>,
    topics: BTreeMap<String, i32>,
}

impl MockStore {
    pub fn record(&self, topic: &str, queue_id: i32, offset: usize) -> Bytes {
        self.queues[&(topic.to_owned(), queue_id)][offset].clone()
    }
}

type HeldRequests = Vec<(Arc<Connection>, RemotingCommand)>;

pub struct MockBroker {
    pub name: String,
    pub store: Arc<Mutex<MockStore>>,
    namesrv: Arc<MockNameServer>,
    address: OnceLock<SocketAddr>,
    /// Group → client id → connection.
    pub members: Mutex<BTreeMap<String, BTreeMap<String, Arc<Connection>>>>,
    pub consumers: Mutex<BTreeMap<String, ConsumerData>>,
    locks: Mutex<HashMap<(String, MessageQueue), String>>,
    held: Mutex<HeldRequests>,
    /// The response codes for the next sends.
    pub send_refusals: Mutex<VecDeque<ResponseCode>>,
    /// This many sends are stored, but their connection is closed instead of acknowledging them.
    pub acks_to_drop: AtomicUsize,
    /// Whether sends get no response.
    pub ignores_sends: AtomicBool,
    /// Whether the broker refuses messages that consumers send back.
    pub refuses_send_back: AtomicBool,
    /// Whether offsets that are sent one-way get lost.
    pub drops_oneway_offsets: AtomicBool,
    /// Queue → the last offset that got lost.
    pub lost_offsets: Mutex<BTreeMap<i32, i64>>,
    pub sends: AtomicUsize,
    /// The sends flagged with `ID_PER_SEND`.
    pub flagged_retries: AtomicUsize,
    pub heartbeats: AtomicUsize,
    /// Producer group and client id → connection.
    pub(super) producers: Mutex<BTreeMap<(String, String), Arc<Connection>>>,
    /// Notifications that wait for messages.
    pub held_notifications: Mutex<HeldRequests>,
    /// Every request.
    pub received: Mutex<Vec<RemotingCommand>>,
    /// Request code → the response code for all such requests.
    pub refusals: Mutex<BTreeMap<i32, ResponseCode>>,
    /// A heartbeat with this consumer group is refused as a whole.
    pub forbidden_group: Mutex<Option<&'static str>>,
    /// An extension field added to every response.
    pub response_flag: Mutex<Option<&'static str>>,
    /// Whether new requests get no response.
    pub frozen: AtomicBool,
    /// Requests with this code get no response.
    pub ignored_code: Mutex<Option<RequestCode>>,
    /// Whether queries by key, which find the first message of T, are partial.
    pub is_bucket_down: AtomicBool,
}

pub(super) fn ok() -> RemotingCommand {
    RemotingCommand::response(ResponseCode::Success)
}

impl MockBroker {
    pub fn new(name: &str, store: Arc<Mutex<MockStore>>, namesrv: Arc<MockNameServer>) -> Self {
        Self {
            name: name.to_owned(),
            store,
            namesrv,
            address: OnceLock::new(),
            members: Mutex::default(),
            consumers: Mutex::default(),
            locks: Mutex::default(),
            held: Mutex::default(),
            send_refusals: Mutex::default(),
            acks_to_drop: AtomicUsize::new(0),
            ignores_sends: AtomicBool::new(false),
            refuses_send_back: AtomicBool::new(false),
            drops_oneway_offsets: AtomicBool::new(false),
            lost_offsets: Mutex::default(),
            sends: AtomicUsize::new(0),
            flagged_retries: AtomicUsize::new(0),
            heartbeats: AtomicUsize::new(0),
            producers: Mutex::default(),
            held_notifications: Mutex::default(),
            received: Mutex::default(),
            refusals: Mutex::default(),
            forbidden_group: Mutex::default(),
            response_flag: Mutex::default(),
            frozen: AtomicBool::new(false),
            ignored_code: Mutex::default(),
            is_bucket_down: AtomicBool::new(false),
        }
    }

    pub fn set_address(&self, address: SocketAddr) {
        self.address.set(address).unwrap();
    }

    pub fn address(&self) -> SocketAddr {
        *self.address.get().unwrap()
    }

    pub fn create_topic(&self, topic: &str, queues: i32) {
        self.store.lock().topics.insert(topic.to_owned(), queues);
        self.namesrv.set_topic(topic, &self.name, queues, 6);
    }

    /// Bodies of all messages outside of retry and dead-letter topics.
    pub fn bodies(&self) -> Vec<String> {
        let store = self.store.lock();
        let plain =
            store.queues.iter().filter(|((name, _), _)| !topic::is_retry(name) && !topic::is_dlq(name));
        plain
            .flat_map(|(_, records)| records)
            .map(|record| super::body_text(&MessageExt::decode(record).unwrap()))
            .collect()
    }

    pub fn records(&self, topic: &str) -> Vec<MessageExt> {
        let store = self.store.lock();
        let topic_queues = store.queues.iter().filter(|((name, _), _)| name == topic);
        topic_queues
            .flat_map(|(_, records)| records)
            .map(|record| MessageExt::decode(record).unwrap())
            .collect()
    }

    pub fn offset(&self, group: &str, topic: &str, queue_id: i32) -> Option<i64> {
        self.store.lock().offsets.get(&(group.to_owned(), (topic.to_owned(), queue_id))).copied()
    }

    /// Removes the first messages of a queue.
    pub fn expire(&self, topic: &str, queue_id: i32, retain_from: usize) {
        let mut store = self.store.lock();
        let records = store.queues.get_mut(&(topic.to_owned(), queue_id)).unwrap();
        records[..retain_from].iter_mut().for_each(|record| *record = Bytes::new());
    }

    pub fn lock_owner(&self, group: &str, queue: &MessageQueue) -> Option<String> {
        self.locks.lock().get(&(group.to_owned(), queue.clone())).cloned()
    }

    /// The headers of the requests with this code.
    pub fn requests<H: Header>(&self, code: RequestCode) -> Vec<H> {
        let received = self.received.lock();
        received
            .iter()
            .filter(|one| one.request_code() == Some(code))
            .map(|one| one.header().unwrap())
            .collect()
    }

    pub fn append(&self, fields: &MessageFields<'_>) -> (u64, u64) {
        let mut store = self.store.lock();
        let mut record = BytesMut::new();
        encode_record(fields, &mut record).unwrap();
        let position = store.end;
        let queue = (fields.topic.to_owned(), fields.queue_id);
        let records = store.queues.entry(queue).or_default();
        let queue_offset = records.len() as u64;
        set_offsets_and_store_time(&mut record, queue_offset, position, 1);
        let record = record.freeze();
        records.push(record.clone());
        store.end += record.len() as u64;
        store.by_position.insert(position, record);
        (queue_offset, position)
    }

    fn send(&self, connection: &Arc<Connection>, request: &RemotingCommand) -> Option<RemotingCommand> {
        self.sends.fetch_add(1, Ordering::SeqCst);
        let is_flagged = request.ext_fields.contains(protocol::trireme_fields::ID_PER_SEND);
        self.flagged_retries.fetch_add(usize::from(is_flagged), Ordering::SeqCst);
        if self.ignores_sends.load(Ordering::SeqCst) {
            return None;
        }
        if let Some(code) = self.send_refusals.lock().pop_front() {
            return Some(RemotingCommand::response(code).with_remark("as the test wants"));
        }
        let header: SendMessageRequestHeader = request.header().unwrap();
        if !self.store.lock().topics.contains_key(header.topic.as_str()) {
            self.create_topic(&header.topic, header.default_topic_queue_nums);
        }
        let mut text = header.properties.as_deref().unwrap_or_default().to_owned();
        properties::append(&mut text, properties::CLUSTER, "DefaultCluster");
        let is_half = sys_flag::transaction(header.sys_flag) == sys_flag::TRANSACTION_PREPARED;
        if is_half {
            properties::append(&mut text, properties::REAL_TOPIC, &header.topic);
        }
        let is_dead = header.reconsume_times.unwrap_or_default() > header.max_reconsume_times.unwrap_or(16);
        let dead = header.topic.strip_prefix(topic::RETRY_PREFIX).filter(|_| is_dead).map(topic::dlq_topic);
        let mut fields = MessageFields::new(
            dead.as_deref().unwrap_or(&header.topic),
            header.queue_id,
            &request.body,
            connection.peer(),
            self.address(),
        );
        if is_half {
            (fields.topic, fields.queue_id) = (topic::TRANSACTION_HALF, 0);
        }
        fields.properties = &text;
        fields.sys_flag = header.sys_flag;
        fields.reconsume_times = header.reconsume_times.unwrap_or_default();
        let mut locations = Vec::new();
        if header.is_batch() {
            for message in batch_messages(&request.body) {
                let message = message.unwrap();
                locations.push(self.append(&MessageFields {
                    body: message.body,
                    properties: message.properties,
                    ..fields
                }));
            }
        } else {
            locations.push(self.append(&fields));
        }
        self.wake_held();
        self.wake_notifications();
        if self.acks_to_drop.load(Ordering::SeqCst) > 0 {
            self.acks_to_drop.fetch_sub(1, Ordering::SeqCst);
            connection.close();
            return None;
        }
        let ids: Vec<_> = locations
            .iter()
            .map(|(_, position)| {
                OffsetMessageId { store_host: self.address(), physical_offset: *position }.text()
            })
            .collect();
        Some(ok().with_header(&SendMessageResponseHeader {
            msg_id: ids.join(",").into(),
            queue_id: header.queue_id,
            queue_offset: i64::try_from(locations[0].0).unwrap(),
            ..SendMessageResponseHeader::default()
        }))
    }

    fn pull(
        &self,
        connection: &Arc<Connection>,
        request: &RemotingCommand,
        may_hold: bool,
    ) -> Option<RemotingCommand> {
        let header: PullMessageRequestHeader = request.header().unwrap();
        let store = self.store.lock();
        let none = Vec::new();
        let records = store.queues.get(&(header.topic.to_string(), header.queue_id)).unwrap_or(&none);
        let (min, max) = (records.iter().take_while(|record| record.is_empty()).count(), records.len());
        let from = usize::try_from(header.queue_offset).unwrap();
        let filter = TagExpression::parse(header.subscription.as_deref().unwrap_or("*")).unwrap();
        let (mut body, mut next) = (BytesMut::new(), from);
        let code = if from < min {
            next = min;
            ResponseCode::PullOffsetMoved
        } else if from > max {
            next = max;
            ResponseCode::PullOffsetMoved
        } else if from == max {
            if may_hold && header.sys_flag & sys_flag::pull::SUSPEND != 0 {
                drop(store);
                self.hold(connection.clone(), request.clone(), header.suspend_timeout_millis);
                return None;
            }
            ResponseCode::PullNotFound
        } else {
            for record in records[from..].iter().take(usize::try_from(header.max_msg_nums).unwrap()) {
                next += 1;
                if filter.matches_code(MessageView::parse(record).unwrap().tags_code()) {
                    body.extend_from_slice(record);
                }
            }
            if body.is_empty() { ResponseCode::PullRetryImmediately } else { ResponseCode::Success }
        };
        let header = PullMessageResponseHeader {
            suggest_which_broker_id: 0,
            next_begin_offset: next as i64,
            min_offset: min as i64,
            max_offset: max as i64,
            ..PullMessageResponseHeader::default()
        };
        Some(RemotingCommand::response(code).with_header(&header).with_body(body.freeze()))
    }

    fn hold(&self, connection: Arc<Connection>, request: RemotingCommand, millis: i64) {
        let deadline =
            tokio::time::Instant::now() + std::time::Duration::from_millis(u64::try_from(millis).unwrap());
        self.held.lock().push((connection.clone(), request.clone()));
        // A mock may detach tasks: they end with the test's runtime.
        tokio::spawn(async move {
            tokio::time::sleep_until(deadline).await;
            let header: PullMessageRequestHeader = request.header().unwrap();
            let header = PullMessageResponseHeader {
                next_begin_offset: header.queue_offset,
                max_offset: header.queue_offset,
                ..PullMessageResponseHeader::default()
            };
            connection.send(
                RemotingCommand::response(ResponseCode::PullNotFound).with_header(&header).answers(&request),
            );
        });
    }

    /// Retries the held pulls. Those that have timed out get a second response, which clients ignore.
    fn wake_held(&self) {
        let held = std::mem::take(&mut *self.held.lock());
        for (connection, request) in held {
            match self.pull(&connection, &request, false) {
                Some(response) if ResponseCode::Success == response.code => {
                    connection.send(response.answers(&request));
                }
                _ => self.held.lock().push((connection, request)),
            }
        }
        let mut held = self.held.lock();
        held.retain(|(connection, _)| !connection.is_closed());
    }

    fn heartbeat(&self, connection: &Arc<Connection>, request: &RemotingCommand) -> RemotingCommand {
        self.heartbeats.fetch_add(1, Ordering::SeqCst);
        let data = HeartbeatData::decode(&request.body).unwrap();
        let forbidden = *self.forbidden_group.lock();
        if data.consumer_data_set.iter().any(|consumer| Some(consumer.group_name.as_str()) == forbidden) {
            return RemotingCommand::response(ResponseCode::NoPermission);
        }
        for producer in data.producer_data_set {
            self.producers.lock().insert((producer.group_name, data.client_id.clone()), connection.clone());
        }
        for consumer in data.consumer_data_set {
            let group = consumer.group_name.clone();
            let retry = topic::retry_topic(&group);
            if !self.store.lock().topics.contains_key(&retry) {
                self.create_topic(&retry, 1);
            }
            self.consumers.lock().insert(data.client_id.clone(), consumer);
            let former = self
                .members
                .lock()
                .entry(group.clone())
                .or_default()
                .insert(data.client_id.clone(), connection.clone());
            if former.is_none_or(|former| former.id() != connection.id()) {
                self.notify(&group);
            }
        }
        ok()
    }

    fn notify(&self, group: &str) {
        let header = NotifyConsumerIdsChangedRequestHeader { consumer_group: group.into() };
        for connection in self.members.lock().get(group).into_iter().flat_map(BTreeMap::values) {
            let push = RemotingCommand::request_with(RequestCode::NotifyConsumerIdsChanged, &header);
            let _ = connection.oneway(push);
        }
    }

    fn send_back(&self, request: &RemotingCommand) -> RemotingCommand {
        if self.refuses_send_back.load(Ordering::SeqCst) {
            return RemotingCommand::response(ResponseCode::SystemError);
        }
        let header: ConsumerSendMsgBackRequestHeader = request.header().unwrap();
        let position = u64::try_from(header.offset).unwrap();
        let record = self.store.lock().by_position.get(&position).cloned();
        let Some(record) = record else { return RemotingCommand::response(ResponseCode::SystemError) };
        let view = MessageView::parse(&record).unwrap();
        let mut retry_properties = Properties::parse(view.properties);
        if !retry_properties.contains(properties::RETRY_TOPIC) {
            retry_properties.set(properties::RETRY_TOPIC, view.topic);
        }
        let text = retry_properties.to_text();
        let is_dead =
            header.delay_level < 0 || view.reconsume_times >= header.max_reconsume_times.unwrap_or(16);
        let name = if is_dead { topic::dlq_topic(&header.group) } else { topic::retry_topic(&header.group) };
        let mut fields = MessageFields::new(&name, 0, view.body, view.born_host, view.store_host);
        fields.properties = &text;
        fields.sys_flag = view.sys_flag;
        fields.reconsume_times = view.reconsume_times + 1;
        self.append(&fields);
        self.wake_held();
        ok()
    }

    fn lock(&self, request: &RemotingCommand) -> RemotingCommand {
        let body = LockBatchRequestBody::decode(&request.body).unwrap();
        let mut locks = self.locks.lock();
        let mut granted = BTreeSet::new();
        for queue in body.mq_set {
            let owner = locks
                .entry((body.consumer_group.clone(), queue.clone()))
                .or_insert_with(|| body.client_id.clone());
            if *owner == body.client_id {
                granted.insert(queue);
            }
        }
        ok().with_body(LockBatchResponseBody { lock_ok_mq_set: granted }.encode())
    }

    fn unlock(&self, request: &RemotingCommand) -> RemotingCommand {
        let body = UnlockBatchRequestBody::decode(&request.body).unwrap();
        self.locks
            .lock()
            .retain(|(_, queue), owner| !(body.mq_set.contains(queue) && *owner == body.client_id));
        ok()
    }

    fn leave(&self, group: &str, client_id: &str) {
        let former = self.members.lock().get_mut(group).and_then(|members| members.remove(client_id));
        if former.is_some() {
            self.notify(group);
        }
    }

    fn respond(&self, connection: &Arc<Connection>, request: &RemotingCommand) -> Option<RemotingCommand> {
        let code = request.request_code().unwrap();
        self.received.lock().push(request.clone());
        if self.frozen.load(Ordering::SeqCst) || *self.ignored_code.lock() == Some(code) {
            return None;
        }
        if let Some(refusal) = self.refusals.lock().get(&request.code) {
            return Some(RemotingCommand::response(*refusal));
        }
        Some(match code {
            RequestCode::Notification => return self.notification(connection, request),
            RequestCode::QueryMessage => {
                let found = ok().with_body(self.store.lock().record("T", 0, 0));
                if self.is_bucket_down.load(Ordering::SeqCst) {
                    found.with_remark("the result is partial")
                } else {
                    found
                }
            }
            RequestCode::PopMessage => self.pop(request),
            RequestCode::GetBrokerConfig => ok().with_body(format!("brokerName={}\n", self.name)),
            RequestCode::ChangeMessageInvisibleTime => Self::change_invisible_time(request),
            RequestCode::EndTransaction => self.end_transaction(request),
            RequestCode::SendReplyMessageV2 => self.forward_reply(request),
            RequestCode::RecallMessage => ok().with_header(&RecallMessageResponseHeader::default()),
            RequestCode::AckMessage | RequestCode::CheckClientConfig => ok(),
            RequestCode::SendMessageV2 | RequestCode::SendBatchMessage => {
                return self.send(connection, request);
            }
            RequestCode::PullMessage | RequestCode::LitePullMessage => {
                return self.pull(connection, request, true);
            }
            RequestCode::HeartBeat => self.heartbeat(connection, request),
            RequestCode::ConsumerSendMsgBack => self.send_back(request),
            RequestCode::LockBatchMq => self.lock(request),
            RequestCode::UnlockBatchMq => self.unlock(request),
            RequestCode::UnregisterClient => {
                let header: UnregisterClientRequestHeader = request.header().unwrap();
                if let Some(group) = &header.consumer_group {
                    self.leave(group, &header.client_id);
                }
                if let Some(group) = &header.producer_group {
                    self.producers.lock().remove(&(group.to_string(), header.client_id.to_string()));
                }
                ok()
            }
            RequestCode::GetConsumerListByGroup => {
                let header: GetConsumerListByGroupRequestHeader = request.header().unwrap();
                let members = self.members.lock();
                match members.get(header.consumer_group.as_str()).filter(|members| !members.is_empty()) {
                    Some(members) => {
                        let ids = members.keys().cloned().collect();
                        ok().with_body(GetConsumerListByGroupResponseBody { consumer_id_list: ids }.encode())
                    }
                    None => RemotingCommand::response(ResponseCode::SystemError),
                }
            }
            RequestCode::QueryConsumerOffset => {
                let header: QueryConsumerOffsetRequestHeader = request.header().unwrap();
                match self.offset(&header.consumer_group, &header.topic, header.queue_id) {
                    Some(offset) => ok().with_header(&QueryConsumerOffsetResponseHeader { offset }),
                    None => RemotingCommand::response(ResponseCode::QueryNotFound),
                }
            }
            RequestCode::UpdateConsumerOffset => {
                let header: UpdateConsumerOffsetRequestHeader = request.header().unwrap();
                if request.is_oneway() && self.drops_oneway_offsets.load(Ordering::SeqCst) {
                    self.lost_offsets.lock().insert(header.queue_id, header.commit_offset);
                    return None;
                }
                let key = (header.consumer_group.to_string(), (header.topic.to_string(), header.queue_id));
                self.store.lock().offsets.insert(key, header.commit_offset);
                ok()
            }
            RequestCode::GetMaxOffset => {
                let header: GetMaxOffsetRequestHeader = request.header().unwrap();
                let store = self.store.lock();
                let queue = store.queues.get(&(header.topic.to_string(), header.queue_id));
                ok().with_header(&GetMaxOffsetResponseHeader {
                    offset: queue.map_or(0, |all| all.len() as i64),
                })
            }
            RequestCode::GetMinOffset => {
                let _: GetMinOffsetRequestHeader = request.header().unwrap();
                ok().with_header(&GetMinOffsetResponseHeader { offset: 0 })
            }
            RequestCode::ViewMessageById => {
                let header: ViewMessageRequestHeader = request.header().unwrap();
                let position = u64::try_from(header.offset).unwrap();
                match self.store.lock().by_position.get(&position) {
                    Some(record) => ok().with_body(record.clone()),
                    None => RemotingCommand::response(ResponseCode::SystemError),
                }
            }
            RequestCode::UpdateAndCreateTopic => {
                let header: CreateTopicRequestHeader = request.header().unwrap();
                let config = TopicConfig::new(
                    header.topic.as_str(),
                    header.read_queue_nums,
                    header.write_queue_nums,
                    header.perm,
                );
                self.create_topic(&config.topic_name, config.write_queue_nums);
                ok()
            }
            _ => RemotingCommand::response(ResponseCode::RequestCodeNotSupported),
        })
    }
}

impl Handler for MockBroker {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..) {
            if let Some(response) = self.respond(connection, &request)
                && !request.is_oneway()
            {
                let response_flag = *self.response_flag.lock();
                let response = response_flag
                    .into_iter()
                    .fold(response, |response, field| response.with_ext(field, "true"));
                connection.send(response.answers(&request));
            }
        }
    }

    fn closed(&self, connection: &Arc<Connection>) {
        let disconnected: Vec<(String, String)> = {
            let members = self.members.lock();
            let all = members.iter().flat_map(|(group, all)| all.iter().map(move |one| (group, one)));
            let connection_members = all.filter(|(_, (_, member))| member.id() == connection.id());
            connection_members.map(|(group, (id, _))| (group.clone(), id.clone())).collect()
        };
        disconnected.iter().for_each(|(group, id)| self.leave(group, id));
        self.held.lock().retain(|(held, _)| held.id() != connection.id());
    }
}
