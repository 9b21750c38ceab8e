//! Checks that a slave's log is a prefix of its master's, which the HA protocol does not do.
//!
//! A master that lost its tail (ASYNC_FLUSH and a power cut) and kept writing looks normal once its log is the longer
//! one. With messages of equal size, even the record boundaries match. So the slave fetches the master's message at the
//! position of its own last message (`VIEW_MESSAGE_BY_ID`), and compares the two. Every message carries its position and
//! store time, so diverged logs differ there. If the master does not respond, the slave follows it unchecked.
//!
//! The protocol does not identify the sender either, and a wrong `brokerIP2` leads to another broker. So the slave also
//! verifies the first bytes of each connection with its master.

use bytes::Bytes;
use protocol::body::{Body, KVTable};
use protocol::header::ViewMessageRequestHeader;
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};
use remoting::RemotingClient;
use runtime::Runtime;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use store::MessageStore;
use tokio::sync::watch;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to wait for the master's client address from the name servers. A slave with `haMasterAddress` connects
/// before it has that address.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
#[error("the master's log diverged from this slave's before {position}: this slave needs an empty store")]
pub(crate) struct LogsDiverged {
    position: u64,
}

/// A broker's response to a request for the message at a position.
pub(super) enum MessageLookup {
    Found(Bytes),
    /// No readable message begins there.
    NotFound,
    /// The broker does not support the request, or denies access.
    Refused,
}

pub(crate) struct LogMatchCheck {
    store: Arc<MessageStore>,
    client: RemotingClient,
    /// The master's address for clients.
    address: watch::Receiver<Option<String>>,
    /// Whether name servers are configured that can report `address`.
    has_name_servers: bool,
    runtime: Runtime,
}

impl LogMatchCheck {
    pub(crate) fn new(
        store: &Arc<MessageStore>,
        address: watch::Receiver<Option<String>>,
        has_name_servers: bool,
        client: RemotingClient,
        runtime: Runtime,
    ) -> Self {
        Self { store: Arc::clone(store), client, address, has_name_servers, runtime }
    }

    /// Fails if the master has a different message at the position of our last one. Returns true if it confirmed the
    /// same message.
    pub(crate) async fn check(&self) -> Result<bool, LogsDiverged> {
        let Some(master) = master_address(&self.address, self.has_name_servers).await else {
            return Ok(false);
        };
        let Some((position, local)) = self.last_message().await else { return Ok(false) };
        // If the master has no message there, its transfers will reveal the mismatch.
        let Some(MessageLookup::Found(remote)) = message_at(&self.client, &master, position).await else {
            tracing::info!(master, position, "the master did not return this slave's last message");
            return Ok(false);
        };
        match compare(&local, &remote) {
            RecordComparison::Same => Ok(true),
            RecordComparison::Corrupt => {
                tracing::warn!(
                    position,
                    "the last message is corrupt, here or at the master; skipping the comparison of the logs"
                );
                Ok(false)
            }
            RecordComparison::Different => Err(LogsDiverged { position }),
        }
    }

    async fn last_message(&self) -> Option<(u64, Bytes)> {
        let store = Arc::clone(&self.store);
        // The message may have to be read from the disk.
        let read = self.runtime.run_blocking(move || store.last_message()).await;
        read.inspect_err(|error| tracing::warn!(%error, "the last message cannot be read")).ok()?
    }

    /// Whether bytes that arrived for a position come from another broker than the master; `None` while the master does not respond.
    pub(super) async fn is_foreign(&self, position: u64, bytes: &[u8]) -> Option<bool> {
        let master = self.address.borrow().clone()?;
        match message_at(&self.client, &master, position).await? {
            MessageLookup::Found(remote) => {
                return Some(remote.iter().zip(bytes).any(|(remote, local)| remote != local));
            }
            MessageLookup::Refused => return Some(false),
            MessageLookup::NotFound => {}
        }
        if log_range(&self.client, &master).await.is_some_and(|log| !log.contains(&position)) {
            return Some(true);
        }
        // The real master also finds no message at end-of-segment padding, or at a corrupt or undispatched message. But
        // it has this slave's last message.
        let is_intact = MessageView::parse(bytes).is_ok_and(|message| message.verify_crc().is_ok());
        let Some((last, _)) = self.last_message().await.filter(|_| is_intact) else { return Some(false) };
        Some(matches!(message_at(&self.client, &master, last).await?, MessageLookup::NotFound))
    }
}

/// Fetches the message at a position from a broker; `None` if the broker is unreachable or busy.
pub(super) async fn message_at(
    client: &RemotingClient,
    broker: &str,
    position: u64,
) -> Option<MessageLookup> {
    let header = ViewMessageRequestHeader { offset: i64::try_from(position).ok()?, ..Default::default() };
    let request = RemotingCommand::request_with(RequestCode::ViewMessageById, &header)
        .with_ext(trireme_fields::PROVES_PASSWORD, "true");
    let response = client.call(broker, request, REQUEST_TIMEOUT).await.ok()?;
    match response.response_code() {
        Some(ResponseCode::Success) => Some(MessageLookup::Found(response.body)),
        Some(ResponseCode::SystemError) if !config::is_denied_response(&response) => {
            Some(MessageLookup::NotFound)
        }
        Some(ResponseCode::SystemBusy | ResponseCode::ServiceNotAvailable) => None,
        _ => Some(MessageLookup::Refused),
    }
}

/// The start and end of a master's commit log, if it reports them.
pub(super) async fn log_range(client: &RemotingClient, master: &str) -> Option<Range<u64>> {
    let request = RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo)
        .with_ext(trireme_fields::PROVES_PASSWORD, "true");
    let response = client.call(master, request, REQUEST_TIMEOUT).await.ok()?;
    let statistics = KVTable::decode(&response.body).ok()?.table;
    let offset = |name: &str| statistics.get(name)?.parse::<u64>().ok();
    Some(offset("commitLogMinOffset").unwrap_or(0)..offset("commitLogMaxOffset")?)
}

pub(super) fn have_diverged(local: &[u8], remote: &[u8]) -> bool {
    compare(local, remote) == RecordComparison::Different
}

#[derive(Debug, PartialEq, Eq)]
enum RecordComparison {
    /// The same message, even if one copy is corrupt.
    Same,
    /// One message is corrupt, so they cannot be compared.
    Corrupt,
    Different,
}

fn compare(local: &[u8], remote: &[u8]) -> RecordComparison {
    if local == remote {
        return RecordComparison::Same;
    }
    let (Ok(local), Ok(remote)) = (MessageView::parse(local), MessageView::parse(remote)) else {
        return RecordComparison::Corrupt;
    };
    let identity = |message: &MessageView<'_>| {
        (message.physical_offset, message.bytes.len(), message.store_timestamp, message.body_crc)
    };
    if identity(&local) == identity(&remote) {
        RecordComparison::Same
    } else if local.verify_crc().is_ok() && remote.verify_crc().is_ok() {
        RecordComparison::Different
    } else {
        RecordComparison::Corrupt
    }
}

/// Waits for the master's client address. Returns at once if there are no name servers.
async fn master_address(address: &watch::Receiver<Option<String>>, has_name_servers: bool) -> Option<String> {
    let mut address = address.clone();
    let timeout = if has_name_servers { ADDRESS_TIMEOUT } else { Duration::ZERO };
    let known = tokio::time::timeout(timeout, address.wait_for(Option::is_some)).await;
    known.ok()?.ok()?.clone()
}

#[cfg(test)]
mod tests {
    use protocol::message::{MessageFields, encode_record, set_offsets_and_store_time};

    use super::*;

    /// Found by jepsen (async-master, power-leader): a slave that had just started followed a master whose log had diverged.
    #[tokio::test]
    async fn a_slave_waits_until_a_name_server_reports_the_masters_address() {
        let (sender, address) = watch::channel(None);
        assert_eq!(master_address(&address, false).await, None);
        let (resolved, ()) = tokio::join!(master_address(&address, true), async {
            tokio::task::yield_now().await;
            sender.send_replace(Some("master:10911".to_owned()));
        });
        assert_eq!(resolved.as_deref(), Some("master:10911"));
        assert_eq!(master_address(&address, false).await.as_deref(), Some("master:10911"));
    }

    #[test]
    fn a_flipped_bit_is_not_a_divergence() {
        let stored = |body: &str, stored_ms| {
            let host = "10.0.0.1:10911".parse().unwrap();
            let mut record = protocol::BytesMut::new();
            let fields = MessageFields::new("T", 0, body.as_bytes(), host, host);
            encode_record(&fields, &mut record).unwrap();
            set_offsets_and_store_time(&mut record, 3, 700, stored_ms);
            record
        };
        let local = stored("body", 5);
        for other in [stored("bode", 5), stored("body", 6)] {
            assert_eq!(compare(&local, &other), RecordComparison::Different);
        }
        for at in (0..local.len()).filter(|at| !(28..36).contains(at) && !(56..64).contains(at)) {
            let mut corrupt = local.clone();
            corrupt[at] ^= 1;
            assert_ne!(compare(&local, &corrupt), RecordComparison::Different, "byte {at}");
            assert_ne!(compare(&corrupt, &local), RecordComparison::Different, "byte {at}");
        }
    }
}
