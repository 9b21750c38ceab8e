//! Tests of transactions, against the cluster of `support`.

use std::assert_matches;
use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::RequestCode;
use protocol::header::EndTransactionRequestHeader;
use protocol::trireme_fields;
use trireme_client::{Client, Decision, Error, Message, ProducerConfig, TransactionProducer};

use crate::support::{BodyRecorder, MockCluster, producer_config, wait_until};

/// A producer whose transaction checks decide by the message body.
async fn producer(client: &Client, checked: &BodyRecorder) -> TransactionProducer {
    let checked = checked.clone();
    let check = move |half: trireme_client::MessageExt| {
        checked.record(std::slice::from_ref(&half));
        async move {
            match &half.body[..] {
                b"yes" => Decision::Commit,
                b"no" => Decision::Rollback,
                b"panic" => panic!("as the test wants"),
                _ => Decision::Unknown,
            }
        }
    };
    TransactionProducer::start(client, producer_config("PG"), &["T"], check).await.unwrap()
}

#[tokio::test]
async fn only_a_commit_delivers_the_message() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let producer = producer(&cluster.client(), &BodyRecorder::default()).await;
    let first = producer.begin(Message::new("T", "first")).await.unwrap();
    let second = producer.begin(Message::new("T", "second")).await.unwrap();
    assert!(cluster.brokers[0].records("T").is_empty());
    second.commit().await.unwrap();
    first.rollback().await.unwrap();
    assert_eq!(cluster.brokers[0].decisions(), [(1, true), (0, false)]);
    assert_eq!(cluster.brokers[0].records("T")[0].body, "second");
}

#[tokio::test]
async fn a_dropped_transaction_ends_only_by_a_check_back_that_decides() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (broker, checked) = (&cluster.brokers[0], BodyRecorder::default());
    let producer = producer(&cluster.client(), &checked).await;
    for (half, body) in ["unsure", "panic", "no", "yes"].into_iter().enumerate() {
        drop(producer.begin(Message::new("T", body)).await.unwrap());
        broker.check_back("PG", half);
        wait_until("the application is asked", || checked.count() > half).await;
    }
    wait_until("the last check is answered", || broker.decisions().contains(&(3, true))).await;
    assert_eq!(broker.decisions(), [(2, false), (3, true)]);
    let response_count = || broker.requests::<EndTransactionRequestHeader>(RequestCode::EndTransaction).len();
    wait_until("the undecided checks are answered too", || response_count() == 4).await;
}

#[tokio::test]
async fn a_transaction_that_the_application_still_holds_is_not_checked() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (broker, checked) = (&cluster.brokers[0], BodyRecorder::default());
    let producer = producer(&cluster.client(), &checked).await;
    let open = producer.begin(Message::new("T", "no")).await.unwrap();
    drop(producer.begin(Message::new("T", "yes")).await.unwrap());
    (0..2).for_each(|half| broker.check_back("PG", half));
    wait_until("the later check is answered", || !broker.decisions().is_empty()).await;
    open.commit().await.unwrap();
    assert_eq!((checked.all(), broker.decisions()), (vec!["yes".to_owned()], vec![(1, true), (0, true)]));
}

#[tokio::test]
async fn a_commit_reaches_the_new_leader() {
    let mut cluster = MockCluster::start(1, &[("T", 1)]);
    let producer = producer(&cluster.client(), &BodyRecorder::default()).await;
    let open = producer.begin(Message::new("T", "open")).await.unwrap();
    let successor = cluster.fail_over().await;
    open.commit().await.unwrap();
    assert_eq!(successor.decisions(), [(0, true)]);
}

#[tokio::test]
async fn a_producer_that_sends_nothing_responds_to_the_checks_of_a_new_leader() {
    let mut cluster = MockCluster::start(1, &[("T", 1)]);
    let producer = producer(&cluster.client(), &BodyRecorder::default()).await;
    drop(producer.begin(Message::new("T", "yes")).await.unwrap());
    let successor = cluster.fail_over().await;
    wait_until("the new leader knows the producer", || successor.producer(|_, _| true).is_some()).await;
    successor.check_back("PG", 0);
    wait_until("the check is answered", || successor.decisions() == [(0, true)]).await;
}

#[tokio::test]
async fn a_commit_after_the_opposite_decision_is_an_error() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let producer = producer(&cluster.client(), &BodyRecorder::default()).await;
    let open = producer.begin(Message::new("T", "late")).await.unwrap();
    *cluster.brokers[0].response_flag.lock() = Some(trireme_fields::WITHOUT_EFFECT);
    assert_matches!(open.commit().await, Err(Error::AlreadyDecided { .. }));
}

#[tokio::test]
async fn a_delayed_message_is_refused_before_it_is_sent() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let producer = producer(&cluster.client(), &BodyRecorder::default()).await;
    let result = producer.begin(Message::new("T", "later").with_delay(Duration::from_secs(1))).await;
    assert_matches!(result, Err(Error::DelayedTransaction));
    assert_eq!(cluster.brokers[0].sends.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_group_has_one_producer_in_a_client_until_that_is_dropped() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let client = cluster.client();
    let first = producer(&client, &BodyRecorder::default()).await;
    let another = || {
        TransactionProducer::start(&client, ProducerConfig::new("PG"), &[], |_| async { Decision::Unknown })
    };
    assert_matches!(another().await, Err(Error::GroupInUse { .. }));
    drop(first);
    wait_until("the broker asks it no more", || cluster.brokers[0].producer(|_, _| true).is_none()).await;
    another().await.unwrap();
}
