//! Looks up messages by offset message id, unique key or key.
//!
//! Invariant: requests go only to brokers that a name server lists. An id is untrusted, and the address in it must not
//! receive a request signed by the operator.

use std::net::SocketAddr;

use protocol::body::ClusterInfo;
use protocol::header::{QueryMessageRequestHeader, ViewMessageRequestHeader};
use protocol::message::{MessageExt, MessageView};
use protocol::message_id::OffsetMessageId;
use protocol::{Bytes, MessageError, RemotingCommand, RequestCode, ResponseCode};

use crate::error::AdminError;
use crate::key_search::{KeySearch, new_cursors};
use crate::session::{MASTER_ID, Session};
use crate::{lite, message_json};

/// Marks a query for a unique key. Source: RocketMQ 5.3.3 `MixAll.UNIQUE_MSG_QUERY_FLAG`.
const UNIQUE_KEY_QUERY: &str = "_UNIQUE_KEY_QUERY";
/// The result limit of a unique key query. Source: RocketMQ 5.3.3 `MessageStoreConfig.defaultQueryMaxNum`.
pub(crate) const UNIQUE_KEY_RESULTS_MAX: i32 = 32;
/// A property with the compression type of a body that cannot be decompressed. Brokers store no property with this
/// prefix.
pub(crate) const RAW_COMPRESSION: &str = "__RMQ.TRANSIENT.RAW_COMPRESSION";

/// A message and the broker that has it.
#[derive(Debug, Clone)]
pub struct LocatedMessage {
    /// The broker's name.
    pub broker: String,
    /// The address that responded.
    pub address: String,
    /// The message.
    pub message: MessageExt,
}

/// Finds a message by treating `id` as an offset message id (store host and log position), then as a unique key.
/// The key search covers the brokers of the topic, or of `cluster` if given.
pub async fn by_id(
    session: &Session,
    topic: &str,
    cluster: Option<&str>,
    id: &str,
) -> Result<LocatedMessage, AdminError> {
    let by_offset = match OffsetMessageId::parse(id) {
        Ok(offset_id) => by_offset_id(session, Some(lite::indexed_topic(topic, cluster)), offset_id).await,
        Err(_) => Err(AdminError::MessageUnknown { id: id.to_owned() }),
    };
    let offset_error = match by_offset {
        Ok(found) => return Ok(found),
        Err(error) => error,
    };
    let by_key = by_unique_key(session, topic, cluster, id).await?;
    by_key.into_iter().next().ok_or(offset_error)
}

/// Finds a message by its offset message id. Tries the broker that stored it, then every other listed one: a broker may
/// have changed its address or be listed by host name, and all replicas of a Raft group have the same log.
pub async fn by_offset_id(
    session: &Session,
    topic: Option<&str>,
    offset_id: OffsetMessageId,
) -> Result<LocatedMessage, AdminError> {
    let not_found = || AdminError::MessageUnknown { id: offset_id.text() };
    let offset = i64::try_from(offset_id.physical_offset).map_err(|_| not_found())?;
    let header = ViewMessageRequestHeader { topic: topic.map(Into::into), offset };
    let (mut unavailable, mut refusal) = (None, None);
    for CandidateBroker { broker, address } in
        candidates(&session.cluster_info().await?, offset_id.store_host)
    {
        let request = RemotingCommand::request_with(RequestCode::ViewMessageById, &header);
        let response = match session.call(&address, request).await {
            Ok(response) => response,
            Err(error) => {
                // Brokers without the message reject the request. An unreachable one may have it, so prefer its error.
                let is_refusal = matches!(error, AdminError::Refused { .. });
                if is_refusal { &mut refusal } else { &mut unavailable }.get_or_insert(error);
                continue;
            }
        };
        // At that offset, another broker may have a different message, or no record boundary.
        let Ok(message) = decode(&response.body) else { continue };
        if message.offset_message_id().eq_ignore_ascii_case(&offset_id.text()) {
            return Ok(LocatedMessage { broker, address, message });
        }
    }
    Err(unavailable.or(refusal).unwrap_or_else(not_found))
}

/// The messages with a unique key at the brokers of the topic, or of `cluster` if given. A failing broker is an error
/// only if no other has the message.
pub async fn by_unique_key(
    session: &Session,
    topic: &str,
    cluster: Option<&str>,
    key: &str,
) -> Result<Vec<LocatedMessage>, AdminError> {
    let header = QueryMessageRequestHeader {
        topic: lite::indexed_topic(topic, cluster).into(),
        key: key.into(),
        max_num: UNIQUE_KEY_RESULTS_MAX,
        begin_timestamp: 0,
        end_timestamp: i64::MAX,
    };
    let (mut found, mut unavailable) = (Vec::new(), None);
    for (broker, address) in session.brokers_of_topic(cluster.unwrap_or(topic)).await? {
        match query_broker(session, &broker, &address, &header, true).await {
            Ok(matches) => found.extend(matches),
            Err(error) => unavailable = Some(error),
        }
    }
    found.sort_by_key(|found| found.message.store_timestamp);
    match unavailable {
        Some(error) if found.is_empty() => Err(error),
        _ => Ok(found),
    }
}

/// Like [`by_unique_key`], but faster: it may omit messages that were stored long before the latest one with the key.
pub(crate) async fn latest_by_unique_key(
    session: &Session,
    topic: &str,
    cluster: Option<&str>,
    key: &str,
) -> Result<Vec<LocatedMessage>, AdminError> {
    let brokers = session.brokers_of_topic(cluster.unwrap_or(topic)).await?;
    let topic = lite::indexed_topic(topic, cluster);
    let mut search = KeySearch::new(session);
    let latest =
        search.search_backwards(new_cursors(&brokers, &[topic], key), |found| !found.is_empty()).await;
    let found = search.find_missed_copies(latest, &brokers, topic, key).await;
    match search.failure {
        Some(error) if found.is_empty() => Err(error),
        _ => Ok(found),
    }
}

/// Queries one broker for the messages with the header's key. `is_unique` says that it is a unique key.
pub async fn query_broker(
    session: &Session,
    broker: &str,
    address: &str,
    header: &QueryMessageRequestHeader,
    is_unique: bool,
) -> Result<Vec<LocatedMessage>, AdminError> {
    let mut found = Vec::new();
    let push_found = |message| {
        found.push(LocatedMessage { broker: broker.to_owned(), address: address.to_owned(), message })
    };
    query_each(session, address, header, is_unique, push_found).await?;
    Ok(found)
}

/// Like [`query_broker`], but calls `on_message` with each message as it is decoded, so that bodies do not accumulate in memory.
pub async fn query_each(
    session: &Session,
    address: &str,
    header: &QueryMessageRequestHeader,
    is_unique: bool,
    on_message: impl FnMut(MessageExt),
) -> Result<(), AdminError> {
    if let Some(reason) = query_each_returning_remark(session, address, header, is_unique, on_message).await?
    {
        crate::warn(&format!("{address}: {reason}"));
    }
    Ok(())
}

/// Like [`query_each`], but returns the broker's reason for a partial result instead of printing it.
pub async fn query_each_returning_remark(
    session: &Session,
    address: &str,
    header: &QueryMessageRequestHeader,
    is_unique: bool,
    on_message: impl FnMut(MessageExt),
) -> Result<Option<String>, AdminError> {
    Ok(run_key_query(session, address, query_request(header, is_unique), on_message).await?.partial)
}

#[derive(Debug, Default)]
pub(crate) struct QueryOutcome {
    /// The broker's reason for a partial result.
    pub(crate) partial: Option<String>,
    /// The log position before which a paginated search continues.
    pub(crate) next_before: Option<u64>,
}

pub(crate) fn query_request(header: &QueryMessageRequestHeader, is_unique: bool) -> RemotingCommand {
    RemotingCommand::request_with(RequestCode::QueryMessage, header)
        .with_ext(UNIQUE_KEY_QUERY, if is_unique { "true" } else { "false" })
}

/// Sends a request from [`query_request`], and calls `on_message` with each message that has its key.
pub(crate) async fn run_key_query(
    session: &Session,
    address: &str,
    request: RemotingCommand,
    mut on_message: impl FnMut(MessageExt),
) -> Result<QueryOutcome, AdminError> {
    let key = request.ext_fields.get("key").unwrap_or_default().to_owned();
    let is_unique = request.ext_fields.get(UNIQUE_KEY_QUERY) == Some("true");
    let response = match session.call(address, request).await {
        Ok(response) => response,
        Err(error) if error.has_code(ResponseCode::QueryNotFound) => return Ok(QueryOutcome::default()),
        Err(error) => return Err(error),
    };
    // The index stores hashes, so filter out collisions.
    for message in decode_each(&response.body) {
        let message = message?;
        let is_match = match is_unique {
            true => message.message_id() == key,
            false => message.keys().any(|known| known == key),
        };
        if is_match {
            on_message(message);
        }
    }
    let next_before = response.ext_fields.get("nextSearchBefore").and_then(|position| position.parse().ok());
    Ok(QueryOutcome { partial: response.remark.filter(|remark| !remark.is_empty()), next_before })
}

/// The compression type, if the body cannot be decompressed. The body is then the stored bytes, and must not be resent
/// as the original.
pub fn raw_compression(message: &MessageExt) -> Option<u8> {
    message.properties.get(RAW_COMPRESSION)?.parse().ok()
}

/// Decodes the first record. Brokers store bodies unchecked, so a decompression failure is not an error, which would
/// hide the surrounding messages.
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
    let mut position = 0;
    std::iter::from_fn(move || {
        let message = (position < records.len()).then(|| decode(&records.slice(position..)))?;
        position = message.as_ref().map_or(records.len(), |message| position + message.store_size);
        Some(message)
    })
}

#[derive(Debug, PartialEq, Eq)]
struct CandidateBroker {
    broker: String,
    address: String,
}

/// Every broker that a name server lists, the likeliest first: the one at `store_host`, the others of its broker name, those
/// on the same port, masters, and the rest.
fn candidates(info: &ClusterInfo, store_host: SocketAddr) -> Vec<CandidateBroker> {
    let (store_address, port) = (store_host.to_string(), format!(":{}", store_host.port()));
    let mut candidates = Vec::new();
    for broker in info.broker_addr_table.values() {
        let has_store_address = broker.broker_addrs.values().any(|address| *address == store_address);
        for (id, address) in &broker.broker_addrs {
            let rank =
                (*address != store_address, !has_store_address, !address.ends_with(&port), *id != MASTER_ID);
            let candidate = CandidateBroker { broker: broker.broker_name.clone(), address: address.clone() };
            candidates.push((rank, candidate));
        }
    }
    candidates.sort_by_key(|(rank, _)| *rank);
    candidates.into_iter().map(|(_, candidate)| candidate).collect()
}

#[cfg(test)]
mod tests {
    use protocol::body::BrokerData;

    use super::*;

    #[test]
    fn only_listed_brokers_are_queried_and_the_one_that_stored_the_message_first() {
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
        let query_order = |host: &str| {
            let candidates = candidates(&info, host.parse().unwrap());
            candidates.into_iter().map(|candidate| candidate.address).collect::<Vec<_>>()
        };
        assert_eq!(
            query_order("10.0.0.3:20911"),
            ["10.0.0.3:20911", "10.0.0.2:20911", "10.0.0.1:10911", "mq.example:30911", "10.0.0.4:40911"]
        );
        assert_eq!(query_order("10.0.0.9:30911")[0], "mq.example:30911");
        assert!(!query_order("6.6.6.6:10911").contains(&"6.6.6.6:10911".to_owned()));
    }
}
