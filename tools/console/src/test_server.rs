//! A mock server for tests, which responds to requests with a function.

use std::sync::Arc;

use net::Network;
use protocol::RemotingCommand;
use remoting::{Connection, Handler, Server, ServerConfig};

struct FnHandler<F>(F);

impl<F> Handler for FnHandler<F>
where
    F: Fn(&RemotingCommand) -> Option<RemotingCommand> + Send + Sync + 'static,
{
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..) {
            if let Some(response) = (self.0)(&request) {
                connection.send(response.answers(&request));
            }
        }
    }
}

/// Listens on a free port. A request for which `respond` returns `None` gets no response.
pub(crate) fn server<F>(respond: F) -> Server
where
    F: Fn(&RemotingCommand) -> Option<RemotingCommand> + Send + Sync + 'static,
{
    let config = ServerConfig::new(([127, 0, 0, 1], 0).into());
    Server::bind(config, &Network::Tcp, Arc::new(FnHandler(respond))).expect("a free port")
}
