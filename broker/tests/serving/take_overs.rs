//! A take-over reads only the end of the log. The new group checks the rest while it serves, and superseded replicas repair it.

use std::path::PathBuf;
use std::time::Duration;

use broker::{Broker, RecoveryOptions, force_recovery};
use disk::Disk;
use protocol::{RemotingCommand, RequestCode};
use tokio::time::{sleep, timeout};

use crate::members::voters;
use crate::standbys::{status, with_standbys};
use crate::support::{Client, pull_header, until_asked};
use crate::trio::{Trio, host, stored};

const SEGMENT_BYTES: u64 = 5_246_976;
/// A position in the third large message of a segment.
const DAMAGED_AT: u64 = 2_500_000;
/// Longer than the check of a sound log takes, and than a request waits for a repair.
const LONG: Duration = Duration::from_secs(40);

/// Standbys n3 and n4, whose logs have 13 messages in three segments.
async fn second_site() -> Trio {
    let trio = with_standbys(2).await;
    send_large(&trio, 0, "x", 12).await;
    sleep(LONG).await;
    trio
}

async fn send_large(trio: &Trio, to: usize, letter: &str, count: usize) {
    for _ in 0..count {
        trio.client(to).send("TopicA", 0, &letter.repeat(1_000_000), "").await;
    }
}

fn segment(trio: &Trio, number: usize, nth: u64) -> PathBuf {
    trio.root(number).join("commitlog").join(format!("{:020}", nth * SEGMENT_BYTES))
}

async fn stop(trio: &mut Trio, numbers: &[usize]) {
    for number in numbers {
        trio.stop_one(*number).await;
    }
}

/// The stopped n3 takes over, and serves.
async fn take_over(trio: &mut Trio, options: RecoveryOptions) {
    trio.set("dLegerPeers", format!("n3-{}:40911;n4-{}:40911", host(3), host(4)).leak());
    force_recovery(&trio.start_of(3, &trio.properties(3)).await, options).await.expect("it takes over");
    trio.start_again(3).await;
    until_asked("it leads", async || trio.leads(3).await).await;
}

async fn says(trio: &Trio, number: usize, words: &str) {
    until_asked(words, async || status(trio, number).await.needs.contains(words)).await;
}

/// Checks that a consumer at this offset gets no message, and is not moved on.
async fn assert_blocked(consumer: &Client, offset: i64) {
    let response = consumer.ask(RequestCode::PullMessage, &pull_header("G", "TopicA", 0, offset)).await;
    assert_eq!((response.code, response.body.len()), (1, 0), "{:?}", response.remark);
}

#[tokio::test(start_paused = true)]
async fn old_damage_is_repaired_before_the_other_standby_says_that_it_is_retired() {
    let mut trio = second_site().await;
    stop(&mut trio, &[0, 1, 2, 3]).await;
    trio.disk(3).damage(&segment(&trio, 3, 0), DAMAGED_AT);
    take_over(&mut trio, RecoveryOptions::default()).await;
    says(&trio, 4, "is retired").await;

    trio.stop_one(4).await;
    trio.empty_disk_of(4);
    trio.start_again(4).await;
    until_asked("the empty replica copies the log", async || voters(&trio, 3) == 2).await;
    assert_eq!(stored(&trio.client(3)).await.len(), 13);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_consumer_waits_at_old_damage_for_a_standby_that_is_down_also_after_a_restart() {
    let mut trio = second_site().await;
    stop(&mut trio, &[0, 1, 2, 3, 4]).await;
    trio.disk(3).damage(&segment(&trio, 3, 0), DAMAGED_AT);
    take_over(&mut trio, RecoveryOptions::default()).await;
    trio.client(3).send("TopicA", 0, "it serves", "").await;
    for _ in 0..2 {
        sleep(LONG).await;
        assert_blocked(&trio.client(3), 3).await;
        trio.stop_one(3).await;
        trio.start_again(3).await;
    }
    sleep(LONG).await;
    trio.start_again(4).await;
    says(&trio, 4, "is retired").await;
    trio.stop_one(4).await;
    assert_eq!(stored(&trio.client(3)).await.len(), 14);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_start_that_rebuilds_its_queues_gets_a_damaged_entry_from_a_superseded_standby() {
    let mut trio = second_site().await;
    stop(&mut trio, &[0, 1, 2, 3]).await;
    trio.disk(3).damage(&segment(&trio, 3, 0), DAMAGED_AT);
    trio.disk(3).remove_dir_all(&trio.root(3).join("consumequeue")).expect("removed");
    take_over(&mut trio, RecoveryOptions::default()).await;
    assert_eq!(stored(&trio.client(3)).await.len(), 13);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn damage_without_an_intact_copy_keeps_the_other_store_needed_until_it_is_salvaged() {
    let mut trio = second_site().await;
    stop(&mut trio, &[0, 1, 2, 3]).await;
    for standby in [3, 4] {
        trio.disk(standby).damage(&segment(&trio, standby, 0), DAMAGED_AT);
    }
    take_over(&mut trio, RecoveryOptions::default()).await;
    says(&trio, 3, "--salvage").await;
    sleep(LONG).await;
    stop(&mut trio, &[3, 4]).await;
    trio.start_again(4).await;
    sleep(LONG).await;
    let needs = status(&trio, 4).await.needs;
    assert!(needs.contains("keep this replica running") && !needs.contains("is retired"), "{needs}");

    take_over(&mut trio, RecoveryOptions { salvage: true, ..RecoveryOptions::default() }).await;
    says(&trio, 4, "is retired").await;
    assert_eq!(trio.client(3).pull_found("G", "TopicA", 0, 4).await.bodies()[0].len(), 1_000_000);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_salvage_gives_up_only_what_no_superseded_standby_has() {
    let mut trio = second_site().await;
    stop(&mut trio, &[0, 1, 2, 3, 4]).await;
    for (standby, nth) in [(3, 0), (4, 0), (3, 1)] {
        trio.disk(standby).damage(&segment(&trio, standby, nth), DAMAGED_AT);
    }
    take_over(&mut trio, RecoveryOptions::default()).await;
    trio.stop_one(3).await;
    trio.start_again(4).await;
    let (start, salvage) = (
        trio.start_of(3, &trio.properties(3)).await,
        RecoveryOptions { salvage: true, ..RecoveryOptions::default() },
    );
    let said = force_recovery(&start, salvage).await.expect_err("n4 has one of the two").to_string();
    assert!(said.contains("n4 answers: start this replica"), "{said}");
    // The start repairs what it can, and then waits.
    assert!(timeout(LONG, Broker::start(trio.start_of(3, &trio.properties(3)).await)).await.is_err());
    take_over(&mut trio, salvage).await;
    let consumer = trio.client(3);
    for offset in 4..13 {
        let pulled = consumer.pull_found("G", "TopicA", 0, offset).await;
        assert_eq!(pulled.next - pulled.messages.len() as i64, offset, "a message was skipped");
    }
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn what_a_superseded_standby_got_later_never_replaces_a_message_of_the_new_group() {
    let mut trio = second_site().await;
    trio.stop_one(3).await;
    send_large(&trio, 0, "o", 6).await;
    sleep(LONG).await;
    stop(&mut trio, &[0, 1, 2, 4]).await;
    // This damage keeps the check from ending. It is not in the middle entry of the log, which a start reads in its search for terms.
    for standby in [3, 4] {
        trio.disk(standby).damage(&segment(&trio, standby, 0), 500_000);
    }
    take_over(&mut trio, RecoveryOptions::default()).await;
    send_large(&trio, 3, "n", 6).await;
    sleep(LONG).await;
    // A consumer continues where the new group began.
    let consumer = trio.client(3);
    consumer.pull_found("G", "TopicA", 0, 13).await;
    // Both logs have a message of that size at the start of the fourth segment.
    trio.disk(3).damage(&segment(&trio, 3, 3), 500_000);
    trio.start_again(4).await;
    for _ in 0..3 {
        assert_blocked(&consumer, 16).await;
    }
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_replica_that_waits_at_damage_does_not_keep_it_from_expiring() {
    let mut trio = second_site().await;
    stop(&mut trio, &[0, 1, 2, 3, 4]).await;
    trio.disk(3).damage(&segment(&trio, 3, 0), DAMAGED_AT);
    take_over(&mut trio, RecoveryOptions::default()).await;
    trio.empty_disk_of(4);
    trio.start_again(4).await;
    sleep(LONG).await;
    assert_eq!(voters(&trio, 3), 1);
    let expire = RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body("fileReservedTime=0");
    for request in [expire, RemotingCommand::request(RequestCode::DeleteExpiredCommitLog)] {
        assert_eq!(trio.client(3).call(request).await.code, 0);
    }
    until_asked("the new replica votes", async || voters(&trio, 3) == 2).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_drill_on_a_copy_finds_old_damage_before_it_serves() {
    let mut trio = second_site().await;
    trio.stop_one(3).await;
    trio.disk(3).damage(&segment(&trio, 3, 0), DAMAGED_AT);
    trio.set("dLegerPeers", format!("n3-{}:41911", host(3)).leak());
    let drill =
        force_recovery(&trio.start_of(3, &trio.properties(3)).await, RecoveryOptions::default()).await;
    let said = drill.expect_err("nothing would repair the copy").to_string();
    assert!(said.contains("corrupt"), "{said}");
    trio.stop().await;
}
