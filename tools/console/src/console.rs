//! The state that all pages share: connections, the polled cluster state, and the producer for test messages.

use std::sync::Arc;

use admin::session::Session;
use auth::Credentials;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use trireme_client::{Client, ClientTls, Message, MessageQueue, Producer, ProducerConfig, SendResult};

use crate::error::ConsoleError;
use crate::hang_prober::HangProber;
use crate::monitor::{ClusterMonitor, now_ms};
use crate::pages::{MetadataCache, ReadPermits, ResentDeadLetters};
use crate::probe::ProbeResults;
use crate::response_cache::ResponseCaches;

const PRODUCER_GROUP: &str = "CONSOLE_PRODUCER";

/// The shared state of a running console.
#[derive(Debug)]
pub(crate) struct Console {
    /// The connections to brokers and name servers.
    pub session: Session,
    /// The user that signs the console's requests; empty if there is none.
    pub user: String,
    /// When the console started, in Unix milliseconds.
    pub started_ms: i64,
    /// The results of the background polls.
    pub monitor: ClusterMonitor,
    /// The results of the availability probe; empty while it is disabled.
    pub probe_results: Mutex<ProbeResults>,
    /// Topics and groups with their configuration.
    pub metadata: MetadataCache,
    /// The cached responses of each broker.
    pub responses: ResponseCaches,
    /// Limits concurrent responses that contain messages.
    pub message_read_permits: ReadPermits,
    /// The dead letters that this console has resent to their consumer groups.
    pub resent: ResentDeadLetters,
    hang_prober: Arc<HangProber>,
    /// Created lazily, because most consoles never send a message.
    sender: OnceCell<(Client, Producer)>,
}

impl Console {
    /// A console for the cluster of these name servers. It uses TLS if `tls` is given, and signs with `credentials`.
    /// Must be called on a tokio runtime.
    pub fn start(name_servers: &str, tls: Option<ClientTls>, credentials: Option<Credentials>) -> Arc<Self> {
        let user = credentials.as_ref().map_or("", Credentials::access_key).to_owned();
        let hang_prober = Arc::new(HangProber::new(Session::start(None, tls.clone(), credentials.clone())));
        let mut session = Session::start(Some(name_servers), tls, credentials);
        session.hang_detector = Some(hang_prober.clone());
        Arc::new(Self {
            user,
            started_ms: now_ms(),
            session,
            monitor: ClusterMonitor::default(),
            probe_results: Mutex::default(),
            metadata: MetadataCache::default(),
            responses: ResponseCaches::default(),
            message_read_permits: ReadPermits::default(),
            resent: ResentDeadLetters::default(),
            hang_prober,
            sender: OnceCell::new(),
        })
    }

    /// Sends a message, to `queue` if one is given.
    pub async fn send(
        &self,
        message: Message,
        queue: Option<&MessageQueue>,
    ) -> Result<SendResult, ConsoleError> {
        let (client, producer) = self
            .sender
            .get_or_try_init(async || {
                let client = Client::start(self.session.client_config()?)?;
                let producer = Producer::start(&client, ProducerConfig::new(PRODUCER_GROUP))?;
                Ok::<_, ConsoleError>((client, producer))
            })
            .await?;
        // The producer caches a route for 30 s, so refresh it. If that fails, the cached route is used.
        let _ = client.routes().refresh(&message.topic).await;
        Ok(match queue {
            Some(queue) => producer.send_to(message, queue).await?,
            None => producer.send(message).await?,
        })
    }

    /// Closes the connections.
    pub async fn stop(&self) {
        if let Some((client, _)) = self.sender.get() {
            client.stop().await;
        }
        self.session.stop().await;
        self.hang_prober.stop().await;
    }
}
