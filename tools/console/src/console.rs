//! What all pages share: the connections, the last state of the cluster, and the producer for test messages.

use std::sync::Arc;

use admin::session::Session;
use auth::Credentials;
use client::{Client, ClientTls, Message, MessageQueue, Producer, ProducerConfig, SendResult};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::answers::LastAnswers;
use crate::error::ConsoleError;
use crate::hangs::Hangs;
use crate::pages::{Directory, Readers, Resent};
use crate::probe::Results;
use crate::watch::{Watched, now_ms};

/// The console's producer group.
const PRODUCER_GROUP: &str = "CONSOLE_PRODUCER";

/// One console.
#[derive(Debug)]
pub(crate) struct Console {
    /// The connections to brokers and name servers.
    pub session: Session,
    /// The user that signs the console's requests; empty if there is none.
    pub user: String,
    /// When the console started, in milliseconds since 1970.
    pub started: i64,
    /// The state of the cluster, as the background work polled it last.
    pub watched: Watched,
    /// The results of the probe; empty while it is off.
    pub probed: Mutex<Results>,
    /// Topics and groups with their configuration.
    pub directory: Directory,
    /// The last answers of each broker.
    pub answers: LastAnswers,
    /// The limit on answers that hold messages.
    pub readers: Readers,
    /// The dead letters that this console has resent.
    pub resent: Resent,
    hangs: Arc<Hangs>,
    /// Made when the first message is sent: most consoles never send one.
    sender: OnceCell<(Client, Producer)>,
}

impl Console {
    /// A console for the cluster of these name servers. It connects with TLS if `tls` is given, and signs its requests with `credentials`.
    /// Must be called on a tokio runtime.
    pub fn start(name_servers: &str, tls: Option<ClientTls>, credentials: Option<Credentials>) -> Arc<Self> {
        let user = credentials.as_ref().map_or("", Credentials::access_key).to_owned();
        let hangs = Arc::new(Hangs::new(Session::start(None, tls.clone(), credentials.clone())));
        let mut session = Session::start(Some(name_servers), tls, credentials);
        session.hang_watch = Some(hangs.clone());
        Arc::new(Self {
            user,
            started: now_ms(),
            session,
            watched: Watched::default(),
            probed: Mutex::default(),
            directory: Directory::default(),
            answers: LastAnswers::default(),
            readers: Readers::default(),
            resent: Resent::default(),
            hangs,
            sender: OnceCell::new(),
        })
    }

    /// Sends a message, to this queue if one is named.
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
        // The producer keeps a route for 30 s. If no name server responds, that one serves.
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
        self.hangs.stop().await;
    }
}
