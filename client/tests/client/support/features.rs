//! Transactions, POP and replies in the mock broker. It records the client's requests, and never redelivers: the `rust`
//! tests of `testing/interop` use real brokers.

use std::sync::Arc;

use bytes::BytesMut;
use protocol::header::{
    ChangeInvisibleTimeRequestHeader, ChangeInvisibleTimeResponseHeader, CheckTransactionStateRequestHeader,
    EndTransactionRequestHeader, NotificationRequestHeader, NotificationResponseHeader,
    PopMessageRequestHeader, PopMessageResponseHeader, ReplyMessageRequestHeader, SendMessageRequestHeader,
    SendMessageResponseHeader,
};
use protocol::message::{MessageFields, MessageView};
use protocol::{RemotingCommand, RequestCode, ResponseCode, properties, sys_flag, topic};
use remoting::Connection;

use super::broker::{MockBroker, ok};

/// The `popTime` of every pop, and of every change of an invisible time.
pub const POPPED_AT: i64 = 1_000;
pub const CHANGED_AT: i64 = 2_000;

impl MockBroker {
    /// Sends a producer of `group` a transaction check for a half message.
    pub fn check_back(&self, group: &str, half: usize) {
        let record = self.store.lock().record(topic::TRANSACTION_HALF, 0, half);
        let view = MessageView::parse(&record).unwrap();
        let header = CheckTransactionStateRequestHeader {
            tran_state_table_offset: i64::try_from(half).unwrap(),
            commit_log_offset: i64::try_from(view.physical_offset).unwrap(),
            ..CheckTransactionStateRequestHeader::default()
        };
        let check = RemotingCommand::request_with(RequestCode::CheckTransactionState, &header);
        self.producer(|known, _| known == group).unwrap().oneway(check.with_body(record.clone())).unwrap();
    }

    /// The connection of a producer, by its group and client id.
    pub fn producer(&self, predicate: impl Fn(&str, &str) -> bool) -> Option<Arc<Connection>> {
        self.producers
            .lock()
            .iter()
            .find(|((group, id), _)| predicate(group, id))
            .map(|(_, found)| found.clone())
    }

    /// The decisions that this broker got: the number of the half message, and whether it was committed.
    pub fn decisions(&self) -> Vec<(i64, bool)> {
        let ends = self.requests::<EndTransactionRequestHeader>(RequestCode::EndTransaction).into_iter();
        ends.filter(|end| end.commit_or_rollback != sys_flag::TRANSACTION_NOT)
            .map(|end| (end.tran_state_table_offset, end.commit_or_rollback == sys_flag::TRANSACTION_COMMIT))
            .collect()
    }

    pub(super) fn end_transaction(&self, request: &RemotingCommand) -> RemotingCommand {
        let header: EndTransactionRequestHeader = request.header().unwrap();
        let half = usize::try_from(header.tran_state_table_offset).unwrap();
        let record = self.store.lock().record(topic::TRANSACTION_HALF, 0, half);
        let view = MessageView::parse(&record).unwrap();
        assert_eq!(i64::try_from(view.physical_offset), Ok(header.commit_log_offset));
        assert_eq!(view.property(properties::PRODUCER_GROUP), Some(header.producer_group.as_str()));
        if header.commit_or_rollback == sys_flag::TRANSACTION_COMMIT {
            let topic = view.property(properties::REAL_TOPIC).unwrap();
            self.append(&MessageFields::new(topic, 0, view.body, view.born_host, view.store_host));
        }
        ok()
    }

    pub(super) fn pop(&self, request: &RemotingCommand) -> RemotingCommand {
        let header: PopMessageRequestHeader = request.header().unwrap();
        let store = &mut *self.store.lock();
        for ((topic, queue_id), records) in
            store.queues.iter().filter(|((name, _), _)| *name == *header.topic)
        {
            let next = store
                .offsets
                .entry((header.consumer_group.to_string(), (topic.clone(), *queue_id)))
                .or_default();
            let (first, mut body) = (*next, BytesMut::new());
            let left = &records[usize::try_from(first).unwrap()..];
            for record in left.iter().take(usize::try_from(header.max_msg_nums).unwrap()) {
                body.extend_from_slice(record);
                *next += 1;
            }
            if !body.is_empty() {
                let popped = PopMessageResponseHeader {
                    pop_time: POPPED_AT,
                    invisible_time: header.invisible_time,
                    start_offset_info: Some(format!("0 {queue_id} {first}").into()),
                    ..PopMessageResponseHeader::default()
                };
                return ok().with_header(&popped).with_body(body.freeze());
            }
        }
        RemotingCommand::response(ResponseCode::PollingTimeout)
    }

    /// Holds a notification until the group has messages, however long that takes.
    pub(super) fn notification(
        &self,
        connection: &Arc<Connection>,
        request: &RemotingCommand,
    ) -> Option<RemotingCommand> {
        let header: NotificationRequestHeader = request.header().unwrap();
        let store = self.store.lock();
        let has_msg =
            store.queues.iter().filter(|((name, _), _)| *name == *header.topic).any(|(queue, records)| {
                let next = store.offsets.get(&(header.consumer_group.to_string(), queue.clone()));
                i64::try_from(records.len()).unwrap() > next.copied().unwrap_or_default()
            });
        if !has_msg && header.poll_time > 0 {
            self.held_notifications.lock().push((connection.clone(), request.clone()));
            return None;
        }
        Some(ok().with_header(&NotificationResponseHeader { has_msg, polling_full: false }))
    }

    pub(super) fn wake_notifications(&self) {
        let held_notifications = std::mem::take(&mut *self.held_notifications.lock());
        for (connection, request) in held_notifications {
            if let Some(response) = self.notification(&connection, &request) {
                connection.send(response.answers(&request));
            }
        }
    }

    pub(super) fn change_invisible_time(request: &RemotingCommand) -> RemotingCommand {
        let ChangeInvisibleTimeRequestHeader { invisible_time, .. } = request.header().unwrap();
        ok().with_header(&ChangeInvisibleTimeResponseHeader {
            pop_time: CHANGED_AT,
            invisible_time,
            revive_qid: 3,
        })
    }

    pub(super) fn forward_reply(&self, request: &RemotingCommand) -> RemotingCommand {
        let header: SendMessageRequestHeader = request.header().unwrap();
        let requester = properties::get(header.properties.as_deref().unwrap(), properties::REPLY_TO_CLIENT);
        let Some(connection) = self.producer(|_, id| Some(id) == requester) else {
            return RemotingCommand::response(ResponseCode::SystemError);
        };
        let push = ReplyMessageRequestHeader {
            topic: header.topic,
            sys_flag: header.sys_flag,
            properties: header.properties.clone(),
            ..ReplyMessageRequestHeader::default()
        };
        let push = RemotingCommand::request_with(RequestCode::PushReplyMessageToClient, &push);
        connection.oneway(push.with_body(request.body.clone())).unwrap();
        ok().with_header(&SendMessageResponseHeader::default())
    }
}
