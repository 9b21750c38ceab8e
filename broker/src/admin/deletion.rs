//! Deletes topics and consumer groups, singly or in lists.
//!
//! Invariant: if any name in a list is rejected, nothing is deleted. A slave ignores the request and follows its master.

use std::sync::Arc;

use futures_util::future::join_all;
use protocol::body::{Body, DeleteSubscriptionGroupListRequestBody, DeleteTopicListRequestBody};
use protocol::header::{DeleteSubscriptionGroupRequestHeader, DeleteTopicRequestHeader};
use protocol::{RequestCode, light_queue};

use crate::consume::lite::delete_lite_topics;
use crate::error::BrokerError;
use crate::log::{Leadership, commit_changes};
use crate::metadata::consumer_offset::OffsetChange;
use crate::parts::BrokerParts;
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, header_and_body, success};

const NAMES_MAX: usize = 10_000;
/// The most concurrent deletions. They share disk syncs and name server registrations.
const CONCURRENT_MAX: usize = 32;
/// Request field, sent only by Trireme's tools: also discard the topic's pending messages, and hide its messages from lookups.
const PURGE: &str = "purge";

pub(super) fn handlers(parts: &Arc<BrokerParts>) -> Vec<HandlerSpec> {
    use Access::Change;
    use RequestCode as Code;
    vec![
        HandlerSpec::new(Code::DeleteTopicInBroker, Change, Runner::task(parts, handle_topic)),
        HandlerSpec::new(Code::DeleteTopicInBrokerList, Change, Runner::task(parts, handle_topic_list))
            .audited(header_and_body),
        HandlerSpec::new(Code::DeleteSubscriptionGroup, Change, Runner::task(parts, handle_group)),
        HandlerSpec::new(Code::DeleteSubscriptionGroupList, Change, Runner::task(parts, handle_group_list))
            .audited(header_and_body),
    ]
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeletionTarget {
    Topic { purges: bool },
    Group { with_offsets: bool },
}

async fn handle_topic(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let header: DeleteTopicRequestHeader = request.header()?;
    delete_topics(&parts, &request, &[header.topic.into()]).await
}

async fn handle_topic_list(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let names = distinct("topicList", DeleteTopicListRequestBody::decode(request.body())?.topic_list)?;
    delete_topics(&parts, &request, &names).await
}

async fn handle_group(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let header: DeleteSubscriptionGroupRequestHeader = request.header()?;
    delete_all(
        &parts,
        DeletionTarget::Group { with_offsets: header.clean_offset },
        &[header.group_name.into()],
    )
    .await
}

async fn handle_group_list(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let body = DeleteSubscriptionGroupListRequestBody::decode(request.body())?;
    let names = distinct("groupNameList", body.group_name_list)?;
    delete_all(&parts, DeletionTarget::Group { with_offsets: body.clean_offset }, &names).await
}

fn distinct(field: &'static str, mut names: Vec<String>) -> Result<Vec<String>, BrokerError> {
    if !(1..=NAMES_MAX).contains(&names.len()) || names.iter().any(|name| name.trim().is_empty()) {
        let value = format!("{} names", names.len());
        return Err(BrokerError::Parameter {
            name: field,
            value,
            allowed: "1 to 10000 names, none of them blank",
        });
    }
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

async fn delete_topics(parts: &BrokerParts, request: &Request, names: &[String]) -> HandlerResult {
    for name in names.iter().filter(|name| !is_light_queue(parts, name)) {
        parts.metadata.topic_writer.check_deletion(name)?;
    }
    let purges = request.command.ext_fields.get(PURGE) == Some("true");
    delete_all(parts, DeletionTarget::Topic { purges }, names).await
}

async fn delete_all(parts: &BrokerParts, kind: DeletionTarget, names: &[String]) -> HandlerResult {
    // A slave must not fail: RocketMQ's tools call masters and slaves in any order, and stop at the first error.
    if *parts.log.leadership().borrow() == Leadership::Slave {
        return Ok(success()
            .with_remark("this is a slave: the deletion takes effect once its master has executed it"));
    }
    for batch in names.chunks(CONCURRENT_MAX) {
        let results = join_all(batch.iter().map(|name| delete(parts, kind, name))).await;
        results.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(success())
}

async fn delete(parts: &BrokerParts, kind: DeletionTarget, name: &str) -> Result<(), BrokerError> {
    match kind {
        DeletionTarget::Topic { purges } => delete_topic(parts, name, purges).await?,
        DeletionTarget::Group { with_offsets } => {
            parts.metadata.group_writer.delete(name, with_offsets).await?
        }
    }
    parts.stats.remove(name);
    Ok(())
}

/// Deletes configuration, queues and offsets, and optionally purges the topic.
async fn delete_topic(parts: &BrokerParts, name: &str, purges: bool) -> Result<(), BrokerError> {
    if is_light_queue(parts, name) {
        let queue = parts.store.light().get(name);
        if let Some(queue) = queue {
            parts.produce.writer.delete_light_queue(name, queue).await?;
        }
        commit_changes(&*parts.log, &[OffsetChange::RemoveTopic { topic: name.to_owned() }.into()]).await?;
    } else {
        let start_position = parts.store.applied();
        let purge = async {
            if purges {
                parts.produce.writer.purge(&parts.metadata.topics, name, start_position).await
            } else {
                Ok(())
            }
        };
        parts.metadata.topic_writer.delete(name, purge).await?;
        delete_lite_topics(&parts.produce.writer, name).await?;
    }
    parts.features.iter().for_each(|feature| feature.wake_topic(name));
    Ok(())
}

/// Whether the name is that of a light queue (RocketMQ's LMQ) that is not a lite topic, which has a parent topic.
/// Also true if the queue does not exist here, because tools call every broker name. It need not be a valid topic name.
fn is_light_queue(parts: &BrokerParts, name: &str) -> bool {
    (parts.store.light().get(name).is_some()
        || parts.metadata.topics.check_light_name(name, &parts.store).is_ok())
        && light_queue::lite_topic_of(name).is_none()
}
