//! Every kind of producer and consumer continues after a change of leaders, without a periodic refresh or a pull's timeout.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Context;
use trireme_client::{
    ConsumeOutcome, ConsumerConfig, Decision, Message, PopConfig, PopConsumer, Producer, PullConsumer,
    PushConsumer, TransactionProducer,
};

use super::features::{from_first_offset, start_responder};
use super::{ClusterHandle, NEVER, WAIT_MAX, producer_config, text};
use crate::test_env::TestEnv;

/// Applies `fault` to the leader. Each party has a client of its own, so that none learns of the new leader from another.
pub(super) async fn run_failover(
    cluster: &ClusterHandle,
    env: &mut TestEnv<'_>,
    fault: &str,
) -> anyhow::Result<String> {
    let (topic, request_topic) = (&format!("After-{fault}"), &format!("Asked-{fault}"));
    let config = |kind: &str| ConsumerConfig {
        pull_timeout: NEVER,
        rebalance: NEVER,
        ..from_first_offset(&format!("{fault}-{kind}")).subscribe(topic, "*")
    };
    let producer = Producer::start(&cluster.with_topic(topic).await?, producer_config("going-on"))?;
    let _responder = start_responder(&cluster.with_topic(request_topic).await?, request_topic).await?;
    let requester = Producer::start(&cluster.client()?, producer_config("asking"))?;
    let transactions = async |group: &str| {
        let config = producer_config(&format!("{fault}-{group}"));
        anyhow::Ok(
            TransactionProducer::start(&cluster.client()?, config, &[topic], |_| async { Decision::Commit })
                .await?,
        )
    };
    let (committing, idle) = (transactions("committing").await?, transactions("idle").await?);
    let (pushed, mut deliveries) = tokio::sync::mpsc::channel(1_024);
    let listen = move |delivery: trireme_client::Delivery| {
        let _ = pushed.try_send(text(&delivery[0]));
        async { ConsumeOutcome::Success }
    };
    let _pushing = PushConsumer::start_orderly(&cluster.client()?, config("push"), listen).await?;
    let pulling = PullConsumer::start(&cluster.client()?, config("pull")).await?;
    let mut popping =
        PopConsumer::start(&cluster.client()?, PopConfig::new(format!("{fault}-pop"), topic)).await?;
    let mut all_receive = async |bodies: &[&str]| {
        let push =
            receive_all(bodies, async || Ok(vec![deliveries.recv().await.context("the listener is gone")?]));
        let pull =
            receive_all(bodies, async || Ok(pulling.try_poll(WAIT_MAX).await?.iter().map(text).collect()));
        let pop = receive_all(bodies, async || {
            let received = popping.receive(32, WAIT_MAX).await?;
            for message in &received {
                message.ack().await?;
            }
            Ok(received.iter().map(|message| text(message)).collect())
        });
        tokio::try_join!(push, pull, pop).map(drop)
    };
    producer.send(Message::new(topic, "before")).await?;
    all_receive(&["before"]).await?;
    requester.request(Message::new(request_topic, "before"), WAIT_MAX).await?;
    let open = committing.begin(Message::new(topic, "committed")).await?;
    drop(idle.begin(Message::new(topic, "checked")).await?);

    let leader = env.execute("leader")?;
    let started = Instant::now();
    env.execute(&format!("{fault} {leader}"))?;
    let after_fault = async {
        producer.send_fifo(Message::new(topic, "after"), "group").await?;
        let sent = started.elapsed();
        all_receive(&["after"]).await?;
        let consumed = started.elapsed();
        open.commit().await?;
        requester.request(Message::new(request_topic, "after"), WAIT_MAX).await?;
        anyhow::Ok(format!(
            "sent after {} ms, consumed by all after {} ms",
            sent.as_millis(),
            consumed.as_millis()
        ))
    };
    let details = after_fault.await;
    match fault {
        "kill" => drop(env.execute(&format!("start {leader}"))?),
        "pause" => drop(env.execute(&format!("resume {leader}"))?),
        _ => {}
    }
    let details = details?;
    let config = PopConfig::new(format!("{fault}-late"), topic).with_invisible_time(Duration::from_secs(600));
    let mut late = PopConsumer::start(&cluster.client()?, config).await?;
    let next = async || Ok(late.receive(32, WAIT_MAX).await?.iter().map(|message| text(message)).collect());
    receive_all(&["committed", "checked"], next).await?;
    Ok(details)
}

/// Calls `next` until it has returned all these bodies.
async fn receive_all(
    bodies: &[&str],
    mut next: impl AsyncFnMut() -> anyhow::Result<Vec<String>>,
) -> anyhow::Result<()> {
    let mut seen = BTreeSet::new();
    while !bodies.iter().all(|body| seen.contains(*body)) {
        seen.extend(next().await?);
    }
    Ok(())
}
