//! A process that is cut off asks clients to reconnect (docs/adr/0091). Many balancers keep the connections of a target that fails
//! its checks.

use std::sync::Arc;
use std::time::Duration;

use protocol::LanguageCode;
use tokio::time::timeout;

use super::client::GrpcClient;
use super::connection_activity::CHECK_INTERVAL;
use super::endpoint_state::EndpointState;

/// How much longer a process must be cut off before it ends a telemetry stream that its client would not open again at once.
const STREAM_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// The clients that open a new telemetry stream within seconds. Node.js names itself HTTP.
const REOPENING_CLIENTS: [LanguageCode; 4] =
    [LanguageCode::Java, LanguageCode::Cpp, LanguageCode::Http, LanguageCode::NodeJs];
/// The clients that never read another stream. C# keeps its ended session, and Rust drops the reader of each new stream at once.
const SINGLE_STREAM_CLIENTS: [LanguageCode; 2] = [LanguageCode::Dotnet, LanguageCode::Rust];

/// Ends the calls that would keep a dismissed connection open.
///
/// The clients for Python and Go open a telemetry stream again only after five minutes, and get no transaction checks until then. If
/// the group has only lost its majority, their old streams will work again sooner. The streams of C# and Rust never end here, because
/// they are the only way on which these clients can get a check.
pub(super) async fn end_calls(shared: &EndpointState, clients: impl Fn() -> Vec<Arc<GrpcClient>>) {
    shared.refuses_receives.send_modify(|_| {});
    let end_streams = |should_end: fn(&LanguageCode) -> bool| {
        let ended = clients().into_iter().filter(|client| should_end(&client.language));
        ended.for_each(|client| client.commands.end_stream());
    };
    end_streams(|language| REOPENING_CLIENTS.contains(language));
    let mut is_cut_off = shared.is_cut_off.subscribe();
    while timeout(STREAM_GRACE_PERIOD, is_cut_off.wait_for(|cut_off| !*cut_off)).await.is_ok() {
        drop(is_cut_off.wait_for(|cut_off| *cut_off).await);
    }
    end_streams(|language| !SINGLE_STREAM_CLIENTS.contains(language));
}

/// Tells the connections whether the process is cut off. Never returns.
pub(super) async fn watch_isolation(shared: Arc<EndpointState>) {
    loop {
        shared.parts.runtime.grid().sleep(CHECK_INTERVAL).await;
        let is_cut_off = shared.parts.health.sheds_clients();
        shared.is_cut_off.send_if_modified(|was| std::mem::replace(was, is_cut_off) != is_cut_off);
    }
}
