//! The connected consumers of a group, each with its own subscriptions, and the topics in which these differ.
//!
//! A broker keeps one set of subscriptions per group, that of the last heartbeat. So the console asks each member for its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin::groups;
use admin::overlap::ask_all;
use diagnostics::filter_text;
use protocol::body::{Connection, ConsumerRunningInfo, MessageQueue};
use protocol::{topic, version};
use serde::Serialize;

use crate::answers::Late;
use crate::console::Console;

/// A member that takes longer to send its running info is shown without its queues and subscriptions.
const MEMBER_MAX: Duration = Duration::from_secs(2);
/// A property of the running info. Source: RocketMQ 5.3.3 `ConsumerRunningInfo`.
const CLIENT_VERSION: &str = "PROP_CLIENT_VERSION";

/// The filter of each topic.
type Subscriptions = BTreeMap<String, String>;

/// The members of one group, from all its brokers.
#[derive(Debug, Default, Serialize)]
pub(super) struct Members {
    /// `CLUSTERING` or `BROADCASTING`; empty while no member is connected.
    model: String,
    /// Topics and expressions, as the brokers have them.
    subscriptions: BTreeMap<String, String>,
    members: Vec<Member>,
    differences: Vec<Difference>,
    /// The member that each queue is assigned to.
    #[serde(skip)]
    pub assigned: BTreeMap<MessageQueue, String>,
}

#[derive(Debug, Default, Serialize)]
struct Member {
    id: String,
    address: String,
    language: String,
    version: i32,
    /// The version of its library, if it is known.
    library: Option<String>,
    is_grpc: bool,
    /// Whether it takes messages from any queue, as with POP and gRPC.
    pops: bool,
    /// The number of its queues; `None` when it did not answer.
    queues: Option<usize>,
    /// `None` when it did not report them.
    subscriptions: Option<Subscriptions>,
    /// Whether it was asked for them and did not respond in time.
    is_silent: bool,
    /// Whether its subscriptions are not those that most members have.
    differs: bool,
}

/// A topic on which the members disagree.
#[derive(Debug, PartialEq, Serialize)]
struct Difference {
    topic: String,
    /// The most common one first.
    variants: Vec<Variant>,
}

#[derive(Debug, PartialEq, Serialize)]
struct Variant {
    /// `None` for members that do not subscribe to the topic.
    filter: Option<String>,
    clients: Vec<String>,
}

/// Asks the brokers for the members of a group, and the members for their running info. `brokers` has each one's master, if it has one.
pub(super) async fn of(
    console: &Console,
    group: &str,
    brokers: &BTreeMap<String, Option<String>>,
    late: &mut Late,
) -> Members {
    let (mut all, mut known) = (Members::default(), BTreeSet::new());
    let asked = Vec::from_iter(brokers.iter().map(|(broker, address)| {
        let asked = address.as_ref().map(|address| groups::connection_at(&console.session, address, group));
        (broker.clone(), asked)
    }));
    // A broker refuses this request for a group without members.
    for (broker, here) in console.answers.members.ask_each(group, asked, late).await {
        let address = brokers[&broker].as_deref();
        here.message_model.iter().for_each(|model| model.name().clone_into(&mut all.model));
        let subscriptions = here.subscription_table.iter();
        all.subscriptions.extend(subscriptions.map(|(topic, data)| (topic.clone(), data.sub_string.clone())));
        // Two processes with one id are both listed, so ids are compared only with those of other brokers.
        let new = here.connection_set.iter().filter(|member| !known.contains(&member.client_id));
        let new: Vec<Connection> = new.cloned().collect();
        let infos = ask_all(new, |connection| async move {
            let info = running_info(console, address, group, &connection.client_id);
            (tokio::time::timeout(MEMBER_MAX, info).await, connection)
        });
        for (response, connection) in infos.await {
            let (is_silent, info) = (response.is_err(), response.ok().flatten());
            let queues = info.iter().flat_map(|info| info.mq_table.keys());
            all.assigned.extend(queues.map(|queue| (queue.clone(), connection.client_id.clone())));
            known.insert(connection.client_id.clone());
            all.members.push(Member { is_silent, ..member(connection, info) });
        }
    }
    all.members.sort_by(|one, other| (&one.id, &one.address).cmp(&(&other.id, &other.address)));
    mark_outliers(&mut all.members);
    all.differences = differences(&all.members);
    all
}

async fn running_info(
    console: &Console,
    address: Option<&str>,
    group: &str,
    id: &str,
) -> Option<ConsumerRunningInfo> {
    groups::running_info(&console.session, address?, group, id, false).await.ok()
}

fn member(connection: Connection, info: Option<ConsumerRunningInfo>) -> Member {
    let is_grpc = is_grpc(&connection.client_id);
    let reported = info.as_ref().and_then(|info| info.properties.get(CLIENT_VERSION)).cloned();
    // For a gRPC client without a telemetry stream the broker responds with the group's subscriptions, and without a version.
    let own = info.as_ref().filter(|_| !is_grpc || reported.is_some());
    let subscriptions = own.map(|info| {
        // Only remoting clients subscribe to the retry topic themselves.
        let chosen = info.subscription_set.iter().filter(|data| !topic::is_retry(&data.topic));
        chosen.map(|data| (data.topic.clone(), filter_text(data.is_tag(), &data.sub_string))).collect()
    });
    Member {
        library: if is_grpc { reported } else { Some(library(connection.version)) },
        is_grpc,
        pops: is_grpc || info.as_ref().is_some_and(|info| !info.mq_pop_table.is_empty()),
        queues: info.as_ref().map(|info| info.mq_table.len()),
        subscriptions,
        is_silent: false,
        differs: false,
        id: connection.client_id,
        address: connection.client_addr,
        language: format!("{:?}", connection.language),
        version: connection.version,
    }
}

/// Whether an id is that of a gRPC client, `host@pid@index@time`. The brokers' lists do not name the protocol.
pub(super) fn is_grpc(client_id: &str) -> bool {
    let is_number = |part: &str| part.parse::<u64>().is_ok();
    matches!(client_id.split('@').collect::<Vec<_>>()[..], [_, pid, index, _] if is_number(pid) && is_number(index))
}

/// The version number of a remoting client, as `5.3.3`.
pub(super) fn library(number: i32) -> String {
    version::name(number).trim_start_matches('V').replace('_', ".")
}

/// Marks the members whose subscriptions are not the most common ones; all of them if none are the most common.
fn mark_outliers(members: &mut [Member]) {
    let mut counts: BTreeMap<&Subscriptions, usize> = BTreeMap::new();
    members
        .iter()
        .flat_map(|member| &member.subscriptions)
        .for_each(|own| *counts.entry(own).or_default() += 1);
    let most = counts.values().copied().max();
    let common: Vec<_> = counts.into_iter().filter(|(_, count)| Some(*count) == most).collect();
    let usual = if let [(usual, _)] = common[..] { Some(usual.clone()) } else { None };
    for member in members {
        member.differs = member.subscriptions.is_some() && member.subscriptions != usual;
    }
}

fn differences(members: &[Member]) -> Vec<Difference> {
    let reported = || members.iter().filter_map(|member| Some((&member.id, member.subscriptions.as_ref()?)));
    let topics: BTreeSet<&String> = reported().flat_map(|(_, own)| own.keys()).collect();
    let difference = |topic: &String| {
        let mut clients: BTreeMap<Option<&String>, Vec<String>> = BTreeMap::new();
        reported().for_each(|(id, own)| clients.entry(own.get(topic)).or_default().push(id.clone()));
        let variants =
            clients.into_iter().map(|(filter, clients)| Variant { filter: filter.cloned(), clients });
        let mut variants: Vec<Variant> = variants.collect();
        variants.sort_by_key(|variant| std::cmp::Reverse(variant.clients.len()));
        (variants.len() > 1).then(|| Difference { topic: topic.clone(), variants })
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

    fn compared(infos: Vec<(&str, Option<ConsumerRunningInfo>)>) -> (Vec<bool>, Vec<Difference>) {
        let connection = |id: &str| Connection { client_id: id.to_owned(), ..Connection::default() };
        let mut members: Vec<Member> =
            infos.into_iter().map(|(id, info)| member(connection(id), info)).collect();
        mark_outliers(&mut members);
        (members.iter().map(|member| member.differs).collect(), differences(&members))
    }

    #[test]
    fn the_order_of_tags_the_retry_topic_and_silent_members_are_no_difference() {
        let of_the_group = ConsumerRunningInfo { properties: BTreeMap::new(), ..info(&[("T", "x")]) };
        let found = compared(vec![
            ("10.0.0.1@7", Some(info(&[("T", "a||b"), ("%RETRY%g", "*")]))),
            ("host@7@0@k3x", Some(info(&[("T", "b || a")]))),
            ("host@8@0@k3x", Some(of_the_group)),
            ("10.0.0.2@7", None),
        ]);
        assert_eq!(found, (vec![false; 4], Vec::new()));
    }

    #[test]
    fn the_member_that_differs_is_marked_and_both_are_in_a_tie() {
        let usual = || Some(info(&[("T", "a")]));
        let odd = || Some(info(&[("T", "b"), ("U", "*")]));
        let (marks, found) = compared(vec![("1", usual()), ("2", odd()), ("3", usual())]);
        assert_eq!(marks, [false, true, false]);
        let variants = found.iter().flat_map(|found| found.variants.iter().map(move |one| (found, one)));
        let variants: Vec<_> = variants
            .map(|(found, one)| (found.topic.as_str(), one.filter.as_deref(), one.clients.join("")))
            .collect();
        let expected =
            [("T", Some("a"), "13"), ("T", Some("b"), "2"), ("U", None, "13"), ("U", Some("*"), "2")];
        assert_eq!(variants, expected.map(|(topic, filter, clients)| (topic, filter, clients.to_owned())));
        assert_eq!(compared(vec![("1", usual()), ("2", odd())]).0, [true, true]);
    }
}
