//! The names of one run. Each run has topics and a group of its own, so that every lite topic begins at offset 0.

use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use protocol::{light_queue, perm, topic};
use trireme_client::{Admin, Client, ClientConfig, SubscriptionGroupConfig, TopicConfig};

use super::Options;

/// The length of a lite topic's name.
pub(super) const NAME_BYTES: usize = 16;

/// The sessions are numbered from 0. The client with the number `session % clients` subscribes to a session.
pub(super) struct LiteSessions<'a> {
    pub(super) options: &'a Options,
    pub(super) clients: u32,
    pub(super) parent: String,
    pub(super) ordinary: String,
    pub(super) group: String,
}

impl<'a> LiteSessions<'a> {
    pub(super) fn new(options: &'a Options) -> Self {
        let run = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u32;
        let [parent, ordinary, group] =
            ["LITE", "ORDINARY", "SESSIONS"].map(|name| format!("{name}_{run:08X}"));
        Self { options, clients: options.topics.div_ceil(options.per_client), parent, ordinary, group }
    }

    /// Creates both topics and the group.
    pub(super) async fn create(&self, broker: SocketAddr) -> anyhow::Result<()> {
        let address = broker.to_string();
        let client = Client::start(ClientConfig::new(&address))?;
        let admin = Admin::new(&client);
        for (name, kind) in [(&self.parent, "LITE"), (&self.ordinary, "NORMAL")] {
            let mut config = TopicConfig::new(name.as_str(), 8, 8, perm::READ | perm::WRITE);
            config.attributes.insert(topic::MESSAGE_TYPE.to_owned(), kind.to_owned());
            admin.create_topic_at(&address, &config).await?;
        }
        let mut config = SubscriptionGroupConfig::new(&self.group);
        config.attributes.insert(format!("+{}", light_queue::BIND_TOPIC_ATTRIBUTE), self.parent.clone());
        // By default RocketMQ queues events for 400 lite topics per client, and finds the rest by a scan every 10 s.
        config.attributes.insert("+lite.sub.client.max.event.cnt".to_owned(), "4000".to_owned());
        admin.create_group_at(&address, &config).await?;
        client.stop().await;
        Ok(())
    }
}

/// The lite topic of a session. Names look random, like session IDs, and are unique because the multiplier is odd.
pub(super) fn lite_topic_name(session: u32) -> String {
    format!("{:0NAME_BYTES$x}", u64::from(session).wrapping_mul(0x9E37_79B9_7F4A_7C15))
}

/// The last bytes of a message's body: its session and its sequence number.
pub(super) fn encode_trailer(session: u32, number: u32) -> [u8; 8] {
    ((u64::from(session) << 32) | u64::from(number)).to_be_bytes()
}

/// The inverse of [`encode_trailer`].
pub(super) fn decode_trailer(body: &[u8]) -> Option<(u32, u32)> {
    let both = u64::from_be_bytes(*body.last_chunk()?);
    Some(((both >> 32) as u32, both as u32))
}
