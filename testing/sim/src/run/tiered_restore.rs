//! The end of a run with tiered storage: operator mistakes, none of which may lose an uploaded message.

use std::sync::Arc;
use std::time::Duration;

use doubles::{HookPhase, Operation};
use parking_lot::Mutex;
use protocol::{RemotingCommand, RequestCode};
use runtime::SimulatedProcess;
use tokio::time::{Instant, sleep};
use workloads::history::Completion;
use workloads::view::{ClusterView, Member, topic_request};
use workloads::workload::BrokerClient;

use super::tiered::{GRACE_TIME_KEY, RETENTION_KEY, wait_for_uploads};
use crate::fault::refill;
use crate::world::{BrokerGroup, Machine, SimCluster};

/// A leader runs its expiry scan and GC three times in this time.
const EXPIRY_SCANS_WAIT: Duration = Duration::from_secs(35);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the episode. The error is a finding.
pub(super) async fn run(cluster: &Mutex<SimCluster>, view: &Arc<ClusterView>) -> Result<(), String> {
    let live = BrokerSet {
        client: BrokerClient::new(Arc::clone(view)),
        view: Arc::clone(view),
        cluster: Some(cluster),
    };
    let outcome = async {
        apply_zero_retention(cluster, &live).await?;
        let (mut spare, spare_view) = cluster.lock().spare_machine(&view.runtime);
        let view = Arc::new(spare_view);
        let outcome = restore(
            cluster,
            &live,
            &mut spare,
            &BrokerSet { client: BrokerClient::new(Arc::clone(&view)), view, cluster: None },
        )
        .await;
        spare.take_down();
        outcome?;
        live.take_over(2).await?;
        refill(cluster, &live.view).await;
        wait_for_uploads(cluster).await?;
        sleep(EXPIRY_SCANS_WAIT).await;
        live.check_all_readable("after it has taken its prefix back").await
    };
    outcome.await.map_err(|reason| format!("archive: {reason}"))
}

/// Every broker starts with settings under which all messages would expire at once.
async fn apply_zero_retention(cluster: &Mutex<SimCluster>, live: &BrokerSet<'_>) -> Result<(), String> {
    let topic =
        topic_request(&live.view.topic, live.view.queues.into()).with_ext("attributes", "-reserve.time");
    let brokers: Vec<u8> = cluster.lock().brokers().collect();
    live.retry_until_success("the removal of reserve.time", &topic).await?;
    for number in brokers {
        let mut cluster = cluster.lock();
        let machine = cluster.machine_mut(number);
        machine.kill();
        [RETENTION_KEY, GRACE_TIME_KEY].into_iter().for_each(|key| machine.configure(key, "0"));
    }
    sleep(EXPIRY_SCANS_WAIT).await;
    live.check_all_readable("under shorter settings").await
}

/// Rehearses a restore alongside the running brokers, then takes over their bucket prefix while they still run.
async fn restore(
    cluster: &Mutex<SimCluster>,
    live: &BrokerSet<'_>,
    spare: &mut Machine,
    restored: &BrokerSet<'_>,
) -> Result<(), String> {
    let (bucket, writers) =
        (cluster.lock().bucket(BrokerGroup::FIRST).clone(), Arc::new(Mutex::new(Vec::new())));
    let hook_writers = Arc::clone(&writers);
    bucket.set_hook(move |moment, operation, _| {
        if moment == HookPhase::Before && !matches!(operation, Operation::Get | Operation::List) {
            hook_writers.lock().extend(SimulatedProcess::current().map(|process| process.name()));
        }
    });
    spare.restore().await?;
    spare.start();
    restored.check_all_readable("after its restore").await?;
    let deletion =
        RemotingCommand::request(RequestCode::DeleteTopicInBroker).with_ext("topic", &restored.view.topic);
    restored.retry_until_success("the deletion of the topic", &deletion).await?;
    sleep(EXPIRY_SCANS_WAIT).await;
    if writers.lock().contains(&spare.name()) {
        return Err("a restored broker has changed the bucket before it was told to take over".to_owned());
    }
    restored.take_over(1).await?;
    sleep(EXPIRY_SCANS_WAIT).await;
    writers.lock().clear();
    refill(cluster, &live.view).await;
    sleep(EXPIRY_SCANS_WAIT).await;
    let earlier_owner = writers.lock().iter().find(|writer| **writer != spare.name()).cloned();
    match earlier_owner {
        Some(writer) => Err(format!("{writer} has changed the bucket after another broker took it over")),
        None => live.check_all_readable("after a second writer has deleted the topic").await,
    }
}

/// The running brokers, or the spare one.
struct BrokerSet<'a> {
    client: BrokerClient,
    view: Arc<ClusterView>,
    cluster: Option<&'a Mutex<SimCluster>>,
}

impl BrokerSet<'_> {
    /// Repeats a request until the leader responds with success.
    async fn retry_until_success(&self, what: &str, request: &RemotingCommand) -> Result<(), String> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let leader = self.cluster.and_then(|cluster| cluster.lock().leader()).unwrap_or(1);
            match self.client.execute(Member::from(leader - 1), request.clone()).await {
                Completion::Ok(_) => return Ok(()),
                failed if Instant::now() > deadline => return Err(format!("{what} fails: {failed:?}")),
                _ => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// A pull at offset 0 succeeds only while a queue has its first message.
    async fn check_all_readable(&self, when: &str) -> Result<(), String> {
        for queue in 0..self.view.queues {
            let pull = BrokerClient::pull_request(&self.view.topic, "TOOLS_CONSUMER", queue, 0);
            self.retry_until_success(&format!("{when}, a pull of the first message of queue {queue}"), &pull)
                .await?;
        }
        Ok(())
    }

    /// Takes over the bucket prefix. The command continues after its first response.
    async fn take_over(&self, id: u64) -> Result<(), String> {
        let request = RemotingCommand::request(RequestCode::ChangeTieredStorage)
            .with_ext("action", "takeOver")
            .with_ext("apply", "true")
            .with_ext("id", &id.to_string());
        self.retry_until_success("a take-over", &request).await
    }
}
