//! Handles consumers' queries and commits of their offsets. A commit is *buffered*, and reaches the log in a batch. A new group
//! gets a *start mark*, agreed among the topic's brokers: it skips no message stored after that.

use std::sync::Arc;

use protocol::header::{
    QueryConsumerOffsetRequestHeader, QueryConsumerOffsetResponseHeader, UpdateConsumerOffsetRequestHeader,
};
use protocol::{RequestCode, light_queue};
use runtime::inherit_simulated_process;
use store::MessageStore;
use tokio::runtime::Handle;

use crate::clients::manager::Clients;
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::log::raft::RaftReplica;
use crate::log::{BrokerLog, LogError, UnknownCause};
use crate::metadata::consumer_group::{GroupWriter, is_system_group};
use crate::metadata::consumer_offset::{OffsetTable, QueueConsumer};
use crate::metadata::initial_offset::InitialOffsets;
use crate::metadata::topic::{Topic, TopicTable};
use crate::request::{
    Access, HandlerResult, HandlerSpec, Reply, Request, Runner, queue_id, signed, success, unsigned,
};

pub(crate) struct OffsetRequests {
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) groups: Arc<GroupWriter>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) store: Arc<MessageStore>,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) initial_offsets: Arc<InitialOffsets>,
    /// Runs queries that wait for other broker names.
    pub(crate) tasks: Handle,
}

pub(crate) fn handlers(service: &Arc<OffsetRequests>) -> Vec<HandlerSpec> {
    let at_follower = Arc::clone(service);
    vec![
        HandlerSpec::new(RequestCode::QueryConsumerOffset, Access::Read, Runner::deferred(service, query))
            .amended_before_forwarding(move |request| at_follower.forward_first_pull(request))
            .with_broker_name_check(),
        HandlerSpec::new(
            RequestCode::UpdateConsumerOffset,
            Access::Change,
            Runner::deferred(service, update),
        )
        .with_broker_name_check(),
    ]
}

/// QUERY_CONSUMER_OFFSET. If the group has no initial offsets for the topic yet, the response waits until the other
/// broker names were queried.
fn query(service: &Arc<OffsetRequests>, request: Request, reply: Reply) {
    let header: QueryConsumerOffsetRequestHeader = match request.header() {
        Ok(header) => header,
        Err(error) => return reply.respond(Err(error.into())),
    };
    let (group, topic) = (header.consumer_group.as_str(), header.topic.as_str());
    let needs_peer_query = may_start_group(&header)
        && service.initial_offsets.is_start_undecided(group, topic)
        && service.initial_offsets.uses_start_marks(group, topic)
        && service.log.is_leader();
    if !needs_peer_query {
        return reply.respond(query_response(service, &request, &header));
    }
    let task_service = Arc::clone(service);
    service.tasks.spawn(inherit_simulated_process(async move {
        task_service.initial_offsets.decide_start(&header.consumer_group, &header.topic).await;
        reply.respond(query_response(&task_service, &request, &header));
    }));
}

/// Whether the query may give the group initial offsets. Tools query only the stored offset.
fn may_start_group(header: &QueryConsumerOffsetRequestHeader) -> bool {
    header.set_zero_if_not_found != Some(false)
}

fn query_response(
    service: &OffsetRequests,
    request: &Request,
    header: &QueryConsumerOffsetRequestHeader,
) -> HandlerResult {
    let queue = queue_id(service.topics.resolve_queue(&request.command, &header.topic, header.queue_id)?)?;
    let consumer =
        QueueConsumer { group: &header.consumer_group, topic: &header.topic, queue, caller: &request.caller };
    service.offsets.trust_commits_after_data_loss(&service.store, consumer);
    let is_light = light_queue::is_light(&header.topic)
        && service.topic(&header.topic).is_some_and(|topic| topic.is_light());
    let offset = match service.offsets.get(&header.consumer_group, &header.topic, queue) {
        stored if is_light && (may_start_group(header) || stored.is_some()) => {
            Some(service.light_queue_offset(&header.topic, queue, stored))
        }
        None if may_start_group(header) => service.initial_offsets.initial_pull_offset(consumer),
        stored => stored,
    };
    service.expect_first_pull(consumer, offset);
    let Some(offset) = offset else {
        service.offsets.record_missing_offset(&service.store, &request.caller, header.topic.as_str(), queue);
        return Err(BrokerError::OffsetUnknown);
    };
    Ok(success().with_header(&QueryConsumerOffsetResponseHeader { offset }))
}

/// UPDATE_CONSUMER_OFFSET. The last write wins, even backwards, unless the request was delayed and may be stale. It is ignored
/// while a reset is pending for the group. A response is sent once the offset is in the log.
fn update(service: &Arc<OffsetRequests>, request: Request, reply: Reply) {
    // The client may have sent a newer offset to the next leader since. Unless the request is one-way, it can retry.
    let may_be_stale =
        request.may_be_stale() || service.log.replica().is_some_and(RaftReplica::is_recovering_from_stall);
    if may_be_stale && !reply.is_oneway() && service.moves_offset_back(&request) {
        return reply.respond(Err(LogError::Busy.into()));
    }
    let is_slave = service.log.slave().is_some();
    let OffsetRequests { offsets, store, .. } = &**service;
    let buffer =
        |QueueConsumer { group, topic, queue, .. }: QueueConsumer<'_>, offset| match (is_slave, may_be_stale)
        {
            // Tools commit an offset before they reset a queue. A lite group never advances it, so it would show as
            // permanent lag.
            _ if service.is_own_lite_topic(group, topic) => {}
            (true, _) => offsets.buffer_at_slave(store, group, topic, queue, offset),
            (false, true) => offsets.buffer_if_greater(group, topic, queue, offset),
            (false, false) => offsets.buffer(group, topic, queue, offset),
        };
    if let Err(error) = service.validate_and_buffer(&request, buffer) {
        return reply.respond(Err(error));
    }
    // While the master is down, a slave buffers offsets and passes them on later.
    if reply.is_oneway() || is_slave {
        return reply.respond(Ok(success()));
    }
    // This read barrier also proposes the buffered offsets, in arrival order.
    let log = Arc::clone(&service.log);
    service.log.fence(Box::new(move |result| {
        // An offset that the log refuses stays buffered, and is proposed again.
        let stays_buffered = |error: &LogError| {
            matches!(error, LogError::Busy | LogError::DiskFull) && !log.can_retry_elsewhere(error)
        };
        let result = result.map_err(|error| {
            if stays_buffered(&error) { LogError::Unknown(UnknownCause::NotLogged) } else { error }
        });
        reply.respond(result.map(|()| success()).map_err(Into::into));
    }));
}

impl OffsetRequests {
    /// A client that queries its group's offset relies on it. If there is none, its next pull gives the initial offset.
    fn expect_first_pull(&self, consumer: QueueConsumer<'_>, returned_offset: Option<i64>) {
        let QueueConsumer { group, topic, queue, .. } = consumer;
        if self.offsets.get(group, topic, queue).is_none()
            && !light_queue::is_light(topic)
            && !is_system_group(group)
        {
            self.offsets.first_pulls.expect(consumer, returned_offset);
        }
    }

    /// Called on a follower that forwards a query. It must forward the next pull too, or the leader would mistake a
    /// later one for the first.
    fn forward_first_pull(&self, request: &Request) {
        if let Ok(header) = request.header::<QueryConsumerOffsetRequestHeader>()
            && let Ok(queue) = self.topics.resolve_queue(&request.command, &header.topic, header.queue_id)
            && let Ok(queue) = queue_id(queue)
        {
            let caller = &request.caller;
            self.expect_first_pull(
                QueueConsumer { group: &header.consumer_group, topic: &header.topic, queue, caller },
                None,
            );
        }
    }

    /// Whether `group` is a lite group bound to this lite topic's parent. Its offset is then in the table of lite groups.
    fn is_own_lite_topic(&self, group: &str, topic: &str) -> bool {
        light_queue::lite_topic_of(topic).is_some_and(|(parent, _)| {
            self.groups
                .table
                .get(group)
                .is_some_and(|group| group.lite().is_some_and(|lite| lite.parent == parent))
        })
    }

    /// A slave creates no groups, so it also accepts a group that heartbeats would have created on the master.
    fn has_group(&self, group: &str) -> bool {
        self.groups.find(group).is_some()
            || (self.log.slave().is_some()
                && self.groups.check_auto_creation(group).is_ok()
                && self.clients.read().consumer_group(group).is_some())
    }

    fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.topics.get_or_light(name, &self.store, &self.config)
    }

    /// Where a group resumes in a light queue: at the first message if it has no offset, or one from an expired queue
    /// of that name. A slave cannot check, because it may be missing the oldest and newest messages.
    fn light_queue_offset(&self, topic: &str, queue: u32, stored: Option<i64>) -> i64 {
        if !self.log.is_leader() {
            return stored.unwrap_or(0);
        }
        let is_valid = |offset: &i64| unsigned(*offset) <= self.store.max_offset(topic, queue);
        stored.filter(is_valid).unwrap_or_else(|| signed(self.store.min_offset(topic, queue)))
    }

    /// The header of an update, with the id of the physical queue.
    fn update_header(&self, request: &Request) -> Result<UpdateConsumerOffsetRequestHeader, BrokerError> {
        let mut header: UpdateConsumerOffsetRequestHeader = request.header()?;
        header.queue_id = self.topics.resolve_queue(&request.command, &header.topic, header.queue_id)?;
        Ok(header)
    }

    fn moves_offset_back(&self, request: &Request) -> bool {
        self.update_header(request).is_ok_and(|header| {
            let queue = u32::try_from(header.queue_id).unwrap_or_default();
            self.offsets.newest_offset(&header.consumer_group, &header.topic, queue)
                > Some(header.commit_offset)
        })
    }

    fn validate_and_buffer(
        &self,
        request: &Request,
        buffer: impl FnOnce(QueueConsumer<'_>, i64),
    ) -> Result<(), BrokerError> {
        let header = self.update_header(request)?;
        if !self.has_group(&header.consumer_group) {
            return Err(BrokerError::GroupUnknown { group: header.consumer_group.as_str().to_owned() });
        }
        let topic = self.topic(&header.topic);
        let topic =
            topic.ok_or_else(|| BrokerError::TopicUnknown { topic: header.topic.as_str().to_owned() })?;
        let queue = check_queue(&topic, header.queue_id)?;
        if header.commit_offset < 0 {
            let value = header.commit_offset.to_string();
            return Err(BrokerError::Parameter { name: "commitOffset", value, allowed: "0 or more" });
        }
        let (group, caller) = (header.consumer_group.as_str(), &request.caller);
        self.clients.record_member_activity(group, caller);
        self.offsets.check_capacity(group, topic.name(), queue)?;
        let consumer = QueueConsumer { group, topic: topic.name(), queue, caller };
        let message_model = || self.clients.message_model(group, caller);
        let accepted = self.offsets.correct_commit_from_slave(
            &self.store,
            &request.command,
            consumer,
            header.commit_offset,
        );
        let Some(offset) = accepted else { return Ok(()) };
        if self.offsets.accepts_commit(&self.store, consumer, message_model, offset)? {
            if self.log.is_leader() {
                self.initial_offsets.start_on_commit(group, &topic);
            }
            buffer(consumer, offset);
        }
        Ok(())
    }
}

pub(crate) fn check_queue(topic: &Topic, requested: i32) -> Result<u32, BrokerError> {
    let (queue, queues) = (queue_id(requested)?, topic.queues());
    if queue >= queues {
        return Err(BrokerError::QueueIllegal { topic: topic.name().to_owned(), queue: requested, queues });
    }
    Ok(queue)
}
