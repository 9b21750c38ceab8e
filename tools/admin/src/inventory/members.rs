//! The connected consumers of a group, each with its own subscriptions, and the topics in which these differ.
//!
//! A broker keeps only the subscriptions of a group's last heartbeat, so each member is queried for its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use diagnostics::filter_text;
use protocol::body::{Connection, ConsumerConnection, ConsumerRunningInfo, MessageQueue};
use protocol::{topic, version};
use serde::Serialize;

use crate::concurrency::call_all;
use crate::groups;
use crate::session::Session;

/// A member that takes longer to send its running info is shown without its queues and subscriptions.
const RUNNING_INFO_TIMEOUT: Duration = Duration::from_secs(2);
/// A property of the running info. Source: RocketMQ 5.3.3 `ConsumerRunningInfo`.
const CLIENT_VERSION: &str = "PROP_CLIENT_VERSION";

/// The filter of each topic.
type Subscriptions = BTreeMap<String, String>;

/// The members of one group, from all its brokers.
#[derive(Debug, Default, Serialize)]
pub struct GroupMembers {
    /// `CLUSTERING` or `BROADCASTING`; empty while no member is connected.
    pub(crate) model: String,
    /// Topics and expressions, as the brokers have them.
    pub(crate) subscriptions: BTreeMap<String, String>,
    /// Sorted by client id.
    pub(crate) members: Vec<Member>,
    differences: Vec<SubscriptionDifference>,
    /// The client id of the member that each queue is assigned to.
    #[serde(skip)]
    pub(super) assigned: BTreeMap<MessageQueue, String>,
}

/// One connected consumer.
#[derive(Debug, Default, Serialize)]
pub struct Member {
    pub(crate) id: String,
    pub(crate) address: String,
    pub(crate) language: String,
    version: i32,
    /// The client library's version, if known.
    pub(crate) library: Option<String>,
    pub(crate) is_grpc: bool,
    /// Whether it takes messages from any queue, as with POP and gRPC.
    pub(crate) pops: bool,
    /// The number of assigned queues; `None` if the member did not respond.
    pub(crate) queues: Option<usize>,
    /// `None` if the member did not report its subscriptions.
    pub(crate) subscriptions: Option<Subscriptions>,
    /// Whether the request for its running info timed out.
    #[serde(rename = "is_silent")]
    timed_out: bool,
    /// Whether its subscriptions are not those that most members have.
    differs: bool,
}

/// A topic on which the members disagree.
#[derive(Debug, PartialEq, Serialize)]
struct SubscriptionDifference {
    topic: String,
    /// The most common one first.
    variants: Vec<FilterVariant>,
}

#[derive(Debug, PartialEq, Serialize)]
struct FilterVariant {
    /// `None` for members that do not subscribe to the topic.
    filter: Option<String>,
    clients: Vec<String>,
}

impl GroupMembers {
    /// Adds the members in one broker's response, and fetches the running info of each through that broker. `address` is
    /// `None` if the broker can no longer be reached.
    pub async fn add_broker(
        &mut self,
        session: &Session,
        address: Option<&str>,
        group: &str,
        consumers: &ConsumerConnection,
    ) {
        consumers.message_model.iter().for_each(|model| model.name().clone_into(&mut self.model));
        let subscriptions = consumers.subscription_table.iter();
        self.subscriptions
            .extend(subscriptions.map(|(topic, data)| (topic.clone(), data.sub_string.clone())));
        // Deduplicate ids only across brokers, so that two processes with one id are both listed.
        let known_ids = BTreeSet::from_iter(self.members.iter().map(|member| &member.id));
        let new = consumers.connection_set.iter().filter(|member| !known_ids.contains(&member.client_id));
        let new: Vec<Connection> = new.cloned().collect();
        let infos = call_all(new, |connection| async move {
            let info = running_info(session, address, group, &connection.client_id);
            (tokio::time::timeout(RUNNING_INFO_TIMEOUT, info).await, connection)
        });
        for (response, connection) in infos.await {
            let (timed_out, info) = (response.is_err(), response.ok().flatten());
            let queues = info.iter().flat_map(|info| info.mq_table.keys());
            self.assigned.extend(queues.map(|queue| (queue.clone(), connection.client_id.clone())));
            self.members.push(Member { timed_out, ..member(connection, info) });
        }
        self.members.sort_by(|one, other| (&one.id, &one.address).cmp(&(&other.id, &other.address)));
        mark_outliers(&mut self.members);
        self.differences = differences(&self.members);
    }

    /// The topics on whose subscription the members disagree.
    pub(crate) fn topics_with_differing_filters(&self) -> impl Iterator<Item = &str> {
        self.differences.iter().map(|difference| difference.topic.as_str())
    }
}

async fn running_info(
    session: &Session,
    address: Option<&str>,
    group: &str,
    id: &str,
) -> Option<ConsumerRunningInfo> {
    groups::running_info(session, address?, group, id, false).await.ok()
}

fn member(connection: Connection, info: Option<ConsumerRunningInfo>) -> Member {
    let is_grpc = is_grpc(&connection.client_id);
    let reported = info.as_ref().and_then(|info| info.properties.get(CLIENT_VERSION)).cloned();
    // For a gRPC client without a telemetry stream, the broker returns the whole group's subscriptions and no version.
    let own = info.as_ref().filter(|_| !is_grpc || reported.is_some());
    let subscriptions = own.map(|info| {
        // Only remoting clients subscribe to the retry topic themselves.
        let chosen = info.subscription_set.iter().filter(|data| !topic::is_retry(&data.topic));
        chosen.map(|data| (data.topic.clone(), filter_text(data.is_tag(), &data.sub_string))).collect()
    });
    Member {
        library: if is_grpc { reported } else { Some(library_version(connection.version)) },
        is_grpc,
        pops: is_grpc || info.as_ref().is_some_and(|info| !info.mq_pop_table.is_empty()),
        queues: info.as_ref().map(|info| info.mq_table.len()),
        subscriptions,
        timed_out: false,
        differs: false,
        id: connection.client_id,
        address: connection.client_addr,
        language: format!("{:?}", connection.language),
        version: connection.version,
    }
}

/// Whether an id is that of a gRPC client, `host@pid@index@time`. The brokers' lists do not name the protocol.
pub fn is_grpc(client_id: &str) -> bool {
    let is_number = |part: &str| part.parse::<u64>().is_ok();
    matches!(client_id.split('@').collect::<Vec<_>>()[..], [_, pid, index, _] if is_number(pid) && is_number(index))
}

/// The version number of a remoting client, as `5.3.3`.
pub fn library_version(number: i32) -> String {
    version::name(number).trim_start_matches('V').replace('_', ".")
}

/// Marks the members whose subscriptions differ from the most common ones. In a tie, all are marked.
fn mark_outliers(members: &mut [Member]) {
    let mut counts: BTreeMap<&Subscriptions, usize> = BTreeMap::new();
    members
        .iter()
        .flat_map(|member| &member.subscriptions)
        .for_each(|own| *counts.entry(own).or_default() += 1);
    let most = counts.values().copied().max();
    let common: Vec<_> = counts.into_iter().filter(|(_, count)| Some(*count) == most).collect();
    let majority = if let [(majority, _)] = common[..] { Some(majority.clone()) } else { None };
    for member in members {
        member.differs = member.subscriptions.is_some() && member.subscriptions != majority;
    }
}

fn differences(members: &[Member]) -> Vec<SubscriptionDifference> {
    let reported = || members.iter().filter_map(|member| Some((&member.id, member.subscriptions.as_ref()?)));
    let topics: BTreeSet<&String> = reported().flat_map(|(_, own)| own.keys()).collect();
    let difference = |topic: &String| {
        let mut clients: BTreeMap<Option<&String>, Vec<String>> = BTreeMap::new();
        reported().for_each(|(id, own)| clients.entry(own.get(topic)).or_default().push(id.clone()));
        let variants =
            clients.into_iter().map(|(filter, clients)| FilterVariant { filter: filter.cloned(), clients });
        let mut variants: Vec<FilterVariant> = variants.collect();
        variants.sort_by_key(|variant| std::cmp::Reverse(variant.clients.len()));
        (variants.len() > 1).then(|| SubscriptionDifference { topic: topic.clone(), variants })
    };
    topics.into_iter().filter_map(difference).collect()
}

#[cfg(test)]
mod tests {
    use protocol::body::SubscriptionData;

    use super::*;

    fn info(subscriptions: &[(&str, &str)]) -> ConsumerRunningInfo {
        let data = |(topic, tags): &(&str, &str)| SubscriptionData::of_tags(*topic, tags, 0).unwrap();
        ConsumerRunningInfo {
            subscription_set: subscriptions.iter().map(data).collect(),
            properties: [(CLIENT_VERSION.to_owned(), "5.1.2".to_owned())].into(),
            ..ConsumerRunningInfo::default()
        }
    }

    fn compared(infos: Vec<(&str, Option<ConsumerRunningInfo>)>) -> (Vec<bool>, Vec<SubscriptionDifference>) {
        let connection = |id: &str| Connection { client_id: id.to_owned(), ..Connection::default() };
        let mut members: Vec<Member> =
            infos.into_iter().map(|(id, info)| member(connection(id), info)).collect();
        mark_outliers(&mut members);
        (members.iter().map(|member| member.differs).collect(), differences(&members))
    }

    #[test]
    fn tag_order_the_retry_topic_and_unresponsive_members_are_no_difference() {
        let group_fallback = ConsumerRunningInfo { properties: BTreeMap::new(), ..info(&[("T", "x")]) };
        let found = compared(vec![
            ("10.0.0.1@7", Some(info(&[("T", "a||b"), ("%RETRY%g", "*")]))),
            ("host@7@0@k3x", Some(info(&[("T", "b || a")]))),
            ("host@8@0@k3x", Some(group_fallback)),
            ("10.0.0.2@7", None),
        ]);
        assert_eq!(found, (vec![false; 4], Vec::new()));
    }

    #[test]
    fn the_member_that_differs_is_marked_and_both_are_in_a_tie() {
        let majority = || Some(info(&[("T", "a")]));
        let outlier = || Some(info(&[("T", "b"), ("U", "*")]));
        let (flags, found) = compared(vec![("1", majority()), ("2", outlier()), ("3", majority())]);
        assert_eq!(flags, [false, true, false]);
        let variants = found.iter().flat_map(|found| found.variants.iter().map(move |one| (found, one)));
        let variants: Vec<_> = variants
            .map(|(found, one)| (found.topic.as_str(), one.filter.as_deref(), one.clients.join("")))
            .collect();
        let expected =
            [("T", Some("a"), "13"), ("T", Some("b"), "2"), ("U", None, "13"), ("U", Some("*"), "2")];
        assert_eq!(variants, expected.map(|(topic, filter, clients)| (topic, filter, clients.to_owned())));
        assert_eq!(compared(vec![("1", majority()), ("2", outlier())]).0, [true, true]);
    }
}
