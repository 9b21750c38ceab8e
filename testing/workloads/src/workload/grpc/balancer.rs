//! A load balancer that moves each call of a client to another endpoint. It has no health checks, so it also picks endpoints that are
//! down.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use grpc::{Client, GrpcError};
use tokio::io::DuplexStream;

use crate::Rng;
use crate::view::{ClusterView, Member};

/// One client's connections to the endpoints.
pub(super) struct Balancer {
    cluster: Arc<ClusterView>,
    client_id: String,
    endpoints: Vec<Member>,
    state: Mutex<Inner>,
}

struct Inner {
    rng: Rng,
    last: Option<Member>,
    connections: BTreeMap<Member, Client>,
}

impl Balancer {
    /// A balancer in front of these endpoints.
    pub(super) fn new(
        cluster: &Arc<ClusterView>,
        endpoints: impl IntoIterator<Item = Member>,
        client_id: String,
        rng: Rng,
    ) -> Self {
        let state = Mutex::new(Inner { rng, last: None, connections: BTreeMap::new() });
        Self { cluster: Arc::clone(cluster), client_id, endpoints: endpoints.into_iter().collect(), state }
    }

    /// The endpoint of the next call: not that of the last one, unless it is the only one.
    pub(super) fn next(&self) -> Member {
        let mut state = self.state();
        let others: Vec<Member> =
            self.endpoints.iter().copied().filter(|one| Some(*one) != state.last).collect();
        let next = state.rng.pick(&others).copied().or(state.last).unwrap_or_default();
        *state.last.insert(next)
    }

    /// The connection to an endpoint.
    pub(super) async fn connect(&self, endpoint: Member) -> Result<Client, GrpcError> {
        if let Some(client) = self.state().connections.get(&endpoint) {
            return Ok(client.clone());
        }
        let address = self.cluster.broker(endpoint).to_string();
        let client = Client::connect(&self.cluster.network, &address, &self.client_id).await?;
        // Like the Java client, this one uses a new message id for each send.
        let client = self.signed(client).with_header("x-mq-language", "JAVA");
        Ok(self.state().connections.entry(endpoint).or_insert(client).clone())
    }

    /// The next endpoint's address, a client connected to an in-memory pipe instead, and the pipe's other end.
    pub(super) async fn connect_to_pipe(&self) -> Result<(String, Client, DuplexStream), GrpcError> {
        let address = self.cluster.broker(self.next()).to_string();
        let (client_end, server_end) = tokio::io::duplex(1 << 16);
        let client = Client::with_connection(client_end, &address, &self.client_id).await?;
        Ok((address, self.signed(client), server_end))
    }

    /// Uses a new connection for further calls to an endpoint. The old one closes when its calls have ended.
    pub(super) fn discard(&self, endpoint: Member) {
        self.state().connections.remove(&endpoint);
    }

    fn signed(&self, client: Client) -> Client {
        match &self.cluster.user {
            Some(user) => user.sign(client),
            None => client,
        }
    }

    fn state(&self) -> MutexGuard<'_, Inner> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
