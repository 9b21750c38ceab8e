//! Messages by an id, which says where a message lies or is its unique key, and by their keys.
//!
//! Always true: requests go only to brokers that a name server lists. An id may come from anywhere, such as a page or a chat, and the
//! server that it names would get a request with the operator's signature.

use std::net::SocketAddr;

use protocol::body::ClusterInfo;
use protocol::header::{QueryMessageRequestHeader, ViewMessageRequestHeader};
use protocol::message::{MessageExt, MessageView};
use protocol::message_id::OffsetMessageId;
use protocol::{Bytes, MessageError, RemotingCommand, RequestCode, ResponseCode};

use crate::error::AdminError;
use crate::key_search::{Search, cursors};
use crate::session::{MASTER_ID, Session};
use crate::{lite, message_json};

/// Marks a query for a unique key. Source: RocketMQ 5.3.3 `MixAll.UNIQUE_MSG_QUERY_FLAG`.
const UNIQUE_KEY_QUERY: &str = "_UNIQUE_KEY_QUERY";
/// Messages that a query for a unique key brings. Source: RocketMQ 5.3.3 `MessageStoreConfig.defaultQueryMaxNum`.
pub(crate) const SAME_KEY_MAX: i32 = 32;
/// Marks a message whose body cannot be expanded, and has its compression type. Brokers store no property with this prefix.
pub(crate) const RAW_COMPRESSION: &str = "__RMQ.TRANSIENT.RAW_COMPRESSION";

/// A message and the broker that has it.
#[derive(Debug, Clone)]
pub struct Found {
    /// The broker's name.
    pub broker: String,
    /// The address that answered.
    pub address: String,
    /// The message.
    pub message: MessageExt,
}

/// The message of a topic with this id: the one that lies at the place which the id names, else the one with this unique key, of the
/// brokers that have the topic or, if one is named, of a cluster.
pub async fn by_id(
    session: &Session,
    topic: &str,
    cluster: Option<&str>,
    id: &str,
) -> Result<Found, AdminError> {
    let at_its_place = match OffsetMessageId::parse(id) {
        Ok(place) => by_place(session, Some(lite::stored_topic(topic, cluster)), place).await,
        Err(_) => Err(AdminError::MessageUnknown { id: id.to_owned() }),
    };
    let unknown = match at_its_place {
        Ok(found) => return Ok(found),
        Err(error) => error,
    };
    let by_key = by_unique_key(session, topic, cluster, id).await?;
    by_key.into_iter().next().ok_or(unknown)
}

/// The message that lies at a place. The request goes first to the broker that stored it, then to every other that the name server lists: a
/// broker may have moved to another address, its old one may belong to another broker, a broker may be listed by a host name, and in a
/// group every replica has the same bytes.
pub async fn by_place(
    session: &Session,
    topic: Option<&str>,
    place: OffsetMessageId,
) -> Result<Found, AdminError> {
    let unknown = || AdminError::MessageUnknown { id: place.text() };
    let offset = i64::try_from(place.physical_offset).map_err(|_| unknown())?;
    let header = ViewMessageRequestHeader { topic: topic.map(Into::into), offset };
    let (mut silence, mut refusal) = (None, None);
    for Candidate { broker, address } in candidates(&session.cluster_info().await?, place.store_host) {
        let request = RemotingCommand::request_with(RequestCode::ViewMessageById, &header);
        let answer = match session.ask(&address, request).await {
            Ok(answer) => answer,
            Err(error) => {
                // Brokers without the message refuse. One that does not answer may have it, so its error explains more.
                let is_refusal = matches!(error, AdminError::Refused { .. });
                if is_refusal { &mut refusal } else { &mut silence }.get_or_insert(error);
                continue;
            }
        };
        // Another broker may have another message there, or something that is none.
        let Ok(message) = decode(&answer.body) else { continue };
        if message.offset_message_id().eq_ignore_ascii_case(&place.text()) {
            return Ok(Found { broker, address, message });
        }
    }
    Err(silence.or(refusal).unwrap_or_else(unknown))
}

/// The messages with a unique key, of the brokers that have the topic or, if one is named, of a cluster. A broker that does not
/// answer is an error only when no other has the message.
pub async fn by_unique_key(
    session: &Session,
    topic: &str,
    cluster: Option<&str>,
    key: &str,
) -> Result<Vec<Found>, AdminError> {
    let header = QueryMessageRequestHeader {
        topic: lite::stored_topic(topic, cluster).into(),
        key: key.into(),
        max_num: SAME_KEY_MAX,
        begin_timestamp: 0,
        end_timestamp: i64::MAX,
    };
    let (mut found, mut silence) = (Vec::new(), None);
    for (broker, address) in session.brokers_of(cluster.unwrap_or(topic)).await? {
        match query_at(session, &broker, &address, &header, true).await {
            Ok(here) => found.extend(here),
            Err(error) => silence = Some(error),
        }
    }
    found.sort_by_key(|found| found.message.store_timestamp);
    match silence {
        Some(error) if found.is_empty() => Err(error),
        _ => Ok(found),
    }
}

/// As [`by_unique_key`], but it may omit messages that were stored long before the latest one with the key.
pub(crate) async fn latest_by_unique_key(
    session: &Session,
    topic: &str,
    cluster: Option<&str>,
    key: &str,
) -> Result<Vec<Found>, AdminError> {
    let brokers = session.brokers_of(cluster.unwrap_or(topic)).await?;
    let topic = lite::stored_topic(topic, cluster);
    let mut search = Search::new(session);
    let latest = search.backwards(cursors(&brokers, &[topic], key), |found| !found.is_empty()).await;
    let found = search.complete(latest, &brokers, topic, key).await;
    match search.failure {
        Some(error) if found.is_empty() => Err(error),
        _ => Ok(found),
    }
}

/// The messages of one broker with a key, or with a unique key.
pub async fn query_at(
    session: &Session,
    broker: &str,
    address: &str,
    header: &QueryMessageRequestHeader,
    is_unique: bool,
) -> Result<Vec<Found>, AdminError> {
    let mut found = Vec::new();
    let found_here =
        |message| found.push(Found { broker: broker.to_owned(), address: address.to_owned(), message });
    query_each(session, address, header, is_unique, found_here).await?;
    Ok(found)
}

/// Calls `each` with every message as soon as it is decoded, so that a body that the caller does not keep takes no memory beside the
/// answer.
pub async fn query_each(
    session: &Session,
    address: &str,
    header: &QueryMessageRequestHeader,
    is_unique: bool,
    each: impl FnMut(MessageExt),
) -> Result<(), AdminError> {
    if let Some(reason) = search_each(session, address, header, is_unique, each).await? {
        crate::warn(&format!("{address}: {reason}"));
    }
    Ok(())
}

/// As [`query_each`], but returns the broker's reason for a partial result instead of printing it.
pub async fn search_each(
    session: &Session,
    address: &str,
    header: &QueryMessageRequestHeader,
    is_unique: bool,
    each: impl FnMut(MessageExt),
) -> Result<Option<String>, AdminError> {
    Ok(read_query(session, address, query_request(header, is_unique), each).await?.partial)
}

/// What the response to a query says besides its messages.
#[derive(Debug, Default)]
pub(crate) struct QueryOutcome {
    /// The broker's reason for a partial result.
    pub(crate) partial: Option<String>,
    /// The position before which a search in pages continues.
    pub(crate) next_before: Option<u64>,
}

pub(crate) fn query_request(header: &QueryMessageRequestHeader, is_unique: bool) -> RemotingCommand {
    RemotingCommand::request_with(RequestCode::QueryMessage, header)
        .with_ext(UNIQUE_KEY_QUERY, if is_unique { "true" } else { "false" })
}

/// Sends a request from [`query_request`], and calls `each` with every message that has its key.
pub(crate) async fn read_query(
    session: &Session,
    address: &str,
    request: RemotingCommand,
    mut each: impl FnMut(MessageExt),
) -> Result<QueryOutcome, AdminError> {
    let key = request.ext_fields.get("key").unwrap_or_default().to_owned();
    let is_unique = request.ext_fields.get(UNIQUE_KEY_QUERY) == Some("true");
    let answer = match session.ask(address, request).await {
        Ok(answer) => answer,
        Err(error) if error.is(ResponseCode::QueryNotFound) => return Ok(QueryOutcome::default()),
        Err(error) => return Err(error),
    };
    // The index holds hashes: other keys of the same hash come along.
    for message in decode_each(&answer.body) {
        let message = message?;
        let is_it = match is_unique {
            true => message.message_id() == key,
            false => message.keys().any(|known| known == key),
        };
        if is_it {
            each(message);
        }
    }
    let next_before = answer.ext_fields.get("nextSearchBefore").and_then(|position| position.parse().ok());
    Ok(QueryOutcome { partial: answer.remark.filter(|remark| !remark.is_empty()), next_before })
}

/// The compression type of a message whose body cannot be expanded. Its body then is the stored bytes, and must not be sent as if it
/// were the producer's.
pub fn raw_compression(message: &MessageExt) -> Option<u8> {
    message.properties.get(RAW_COMPRESSION)?.parse().ok()
}

/// Decodes the first of these records. Brokers store bodies unchecked, so one that cannot be expanded is no error: it would hide all
/// messages around it.
fn decode(records: &Bytes) -> Result<MessageExt, MessageError> {
    let record = records.slice(..MessageView::parse(records)?.bytes.len());
    let (mut message, raw_compression) = message_json::decode(&record)?;
    if let Some(compression) = raw_compression {
        message.properties.set(RAW_COMPRESSION, compression.to_string());
    }
    Ok(message)
}

/// Decodes the records of a response one by one. Ends after an error.
pub(crate) fn decode_each(records: &Bytes) -> impl Iterator<Item = Result<MessageExt, MessageError>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let message = (at < records.len()).then(|| decode(&records.slice(at..)))?;
        at = message.as_ref().map_or(records.len(), |message| at + message.store_size);
        Some(message)
    })
}

/// A broker that may have the message.
#[derive(Debug, PartialEq, Eq)]
struct Candidate {
    broker: String,
    address: String,
}

/// Every broker that a name server lists, the likeliest first: the one that stored the message, the others of its name, those that
/// listen on its port, masters, and the rest.
fn candidates(info: &ClusterInfo, store_host: SocketAddr) -> Vec<Candidate> {
    let (holder, port) = (store_host.to_string(), format!(":{}", store_host.port()));
    let mut candidates = Vec::new();
    for broker in info.broker_addr_table.values() {
        let has_holder = broker.broker_addrs.values().any(|address| *address == holder);
        for (id, address) in &broker.broker_addrs {
            let order = (*address != holder, !has_holder, !address.ends_with(&port), *id != MASTER_ID);
            let candidate = Candidate { broker: broker.broker_name.clone(), address: address.clone() };
            candidates.push((order, candidate));
        }
    }
    candidates.sort_by_key(|(order, _)| *order);
    candidates.into_iter().map(|(_, candidate)| candidate).collect()
}

#[cfg(test)]
mod tests {
    use protocol::body::BrokerData;

    use super::*;

    #[test]
    fn only_listed_brokers_are_asked_and_the_one_that_stored_the_message_first() {
        let broker = |name: &str, addresses: &[&str]| {
            let addresses =
                addresses.iter().enumerate().map(|(id, address)| (id as i64, (*address).to_owned()));
            let data = BrokerData {
                broker_name: name.to_owned(),
                broker_addrs: addresses.collect(),
                ..BrokerData::default()
            };
            (name.to_owned(), data)
        };
        let info = ClusterInfo {
            broker_addr_table: [
                broker("a", &["10.0.0.1:10911", "10.0.0.4:40911"]),
                broker("b", &["10.0.0.2:20911", "10.0.0.3:20911"]),
                broker("c", &["mq.example:30911"]),
            ]
            .into(),
            ..ClusterInfo::default()
        };
        let asked = |host: &str| {
            let candidates = candidates(&info, host.parse().unwrap());
            candidates.into_iter().map(|candidate| candidate.address).collect::<Vec<_>>()
        };
        assert_eq!(
            asked("10.0.0.3:20911"),
            ["10.0.0.3:20911", "10.0.0.2:20911", "10.0.0.1:10911", "mq.example:30911", "10.0.0.4:40911"]
        );
        assert_eq!(asked("10.0.0.9:30911")[0], "mq.example:30911");
        assert!(!asked("6.6.6.6:10911").contains(&"6.6.6.6:10911".to_owned()));
    }
}
