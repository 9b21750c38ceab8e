//! Whether every acknowledged message is at the place that its acknowledgement names, and no message is there twice.

use std::collections::HashSet;

use trireme_client::{ConsumerConfig, MessageQueue, PullConsumer, PullStatus};

use super::load::{AckedMessage, TOPIC};
use crate::cluster::LocalCluster;

/// Messages asked for at a time.
const PULL_BATCH: i32 = 32;

/// What the topic has.
#[derive(Debug, Default)]
pub(crate) struct Verification {
    /// Acknowledged messages that are not there.
    pub(crate) lost: u64,
    /// Messages beyond the first with the same lane and number. The load sends each once; only the client repeats a send.
    pub(crate) stored_twice: u64,
}

/// Reads every queue from its beginning; `acked` is in the order of queues and offsets.
pub(crate) async fn read(cluster: &LocalCluster, acked: &[AckedMessage]) -> anyhow::Result<Verification> {
    let config = ConsumerConfig::new("FAILOVER_PROOF").subscribe(TOPIC, "*");
    let consumer = PullConsumer::start(cluster.client(), config).await?;
    let (mut verification, mut seen) = (Verification::default(), HashSet::new());
    let mut expected = acked.len() as u64;
    for queue in consumer.queues(TOPIC).await? {
        let first = acked.partition_point(|one| one.queue < queue.queue_id);
        let past = acked.partition_point(|one| one.queue <= queue.queue_id);
        expected -= (past - first) as u64;
        read_queue(&consumer, &queue, &acked[first..past], &mut seen, &mut verification).await?;
    }
    verification.lost += expected;
    consumer.stop().await;
    Ok(verification)
}

/// Compares one queue with its acknowledged messages.
async fn read_queue(
    consumer: &PullConsumer,
    queue: &MessageQueue,
    acked: &[AckedMessage],
    seen: &mut HashSet<[u8; 8]>,
    verification: &mut Verification,
) -> anyhow::Result<()> {
    let (mut offset, mut expected) = (0, acked.iter().peekable());
    loop {
        let pulled = consumer.pull(queue, offset, PULL_BATCH, None).await?;
        if pulled.status != PullStatus::Found {
            break;
        }
        for message in &pulled.messages {
            let Some(name) = message.body.first_chunk::<8>() else { continue };
            let is_from_worker = !name.starts_with(&u32::MAX.to_be_bytes());
            verification.stored_twice += u64::from(is_from_worker && !seen.insert(*name));
            while expected.next_if(|one| one.offset < message.queue_offset).is_some() {
                verification.lost += 1;
            }
            let Some(one) = expected.next_if(|one| one.offset == message.queue_offset) else { continue };
            let (worker, number) = (one.worker.to_be_bytes(), one.number.to_be_bytes());
            verification.lost += u64::from(name[..] != [worker, number].concat());
        }
        offset = pulled.next_offset;
    }
    verification.lost += expected.count() as u64;
    Ok(())
}
