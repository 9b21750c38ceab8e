//! *Sheds* clients: makes them reconnect while this process is partitioned from its Raft leaders (docs/adr/0091). Many load
//! balancers keep the connections of an unhealthy target.

use std::sync::Arc;
use std::time::Duration;

use protocol::LanguageCode;
use tokio::time::timeout;

use super::client::GrpcClient;
use super::connection_activity::CHECK_INTERVAL;
use super::endpoint_state::EndpointState;

/// The extra time before ending a telemetry stream that its client would not reopen at once.
const STREAM_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// Clients that reopen a telemetry stream within seconds. Node.js identifies as HTTP.
const REOPENING_CLIENTS: [LanguageCode; 4] =
    [LanguageCode::Java, LanguageCode::Cpp, LanguageCode::Http, LanguageCode::NodeJs];
/// Clients that never read a second stream. C# keeps its ended session, and Rust drops the reader of each new stream at once.
const SINGLE_STREAM_CLIENTS: [LanguageCode; 2] = [LanguageCode::Dotnet, LanguageCode::Rust];

/// Ends the calls that would keep a shed connection open.
///
/// Python and Go clients reopen a telemetry stream only after five minutes, and get no transaction checks until then.
/// If the Raft group has only lost its quorum, their old streams will work again sooner. C# and Rust streams are never
/// ended: those clients could get no more checks.
pub(super) async fn end_calls(shared: &EndpointState, clients: impl Fn() -> Vec<Arc<GrpcClient>>) {
    shared.refuses_receives.send_modify(|_| {});
    let end_streams = |should_end: fn(&LanguageCode) -> bool| {
        let ended = clients().into_iter().filter(|client| should_end(&client.language));
        ended.for_each(|client| client.commands.end_stream());
    };
    end_streams(|language| REOPENING_CLIENTS.contains(language));
    let mut is_partitioned_from_leaders = shared.is_partitioned_from_leaders.subscribe();
    while timeout(STREAM_GRACE_PERIOD, is_partitioned_from_leaders.wait_for(|cut_off| !*cut_off))
        .await
        .is_ok()
    {
        drop(is_partitioned_from_leaders.wait_for(|cut_off| *cut_off).await);
    }
    end_streams(|language| !SINGLE_STREAM_CLIENTS.contains(language));
}

/// Tells the connections whether the process is cut off. Never returns.
pub(super) async fn watch_partition_from_leaders(shared: Arc<EndpointState>) {
    loop {
        shared.parts.runtime.aligned_timer().sleep(CHECK_INTERVAL).await;
        let is_partitioned_from_leaders = shared.parts.health.should_move_clients_away();
        shared.is_partitioned_from_leaders.send_if_modified(|was| {
            std::mem::replace(was, is_partitioned_from_leaders) != is_partitioned_from_leaders
        });
    }
}
