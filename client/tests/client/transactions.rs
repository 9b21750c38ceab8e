//! Tests of transactions, against the cluster of `support`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use client::{Client, Decision, Error, Message, ProducerConfig, TransactionProducer};
use protocol::RequestCode;
use protocol::header::EndTransactionRequestHeader;
use protocol::own_fields;

use crate::support::{Cluster, Seen, patient, until};

/// A producer whose check-backs do what the body says.
async fn producer(client: &Client, asked: &Seen) -> TransactionProducer {
    let asked = asked.clone();
    let check = move |half: client::MessageExt| {
        asked.note(std::slice::from_ref(&half));
        async move {
            match &half.body[..] {
                b"yes" => Decision::Commit,
                b"no" => Decision::Rollback,
                b"panic" => panic!("as the test wants"),
                _ => Decision::Unknown,
            }
        }
    };
    TransactionProducer::start(client, patient("PG"), &["T"], check).await.unwrap()
}

#[tokio::test]
async fn only_a_commit_delivers_the_message() {
    let cluster = Cluster::start(1, &[("T", 1)]);
    let producer = producer(&cluster.client(), &Seen::default()).await;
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
    let cluster = Cluster::start(1, &[("T", 1)]);
    let (broker, asked) = (&cluster.brokers[0], Seen::default());
    let producer = producer(&cluster.client(), &asked).await;
    for (half, body) in ["unsure", "panic", "no", "yes"].into_iter().enumerate() {
        drop(producer.begin(Message::new("T", body)).await.unwrap());
        broker.check_back("PG", half);
        until("the application is asked", || asked.count() > half).await;
    }
    until("the last check is answered", || broker.decisions().contains(&(3, true))).await;
    assert_eq!(broker.decisions(), [(2, false), (3, true)]);
    let answers = || broker.requests::<EndTransactionRequestHeader>(RequestCode::EndTransaction).len();
    until("the undecided checks are answered too", || answers() == 4).await;
}

#[tokio::test]
async fn the_application_is_not_asked_about_a_transaction_that_it_still_has() {
    let cluster = Cluster::start(1, &[("T", 1)]);
    let (broker, asked) = (&cluster.brokers[0], Seen::default());
    let producer = producer(&cluster.client(), &asked).await;
    let open = producer.begin(Message::new("T", "no")).await.unwrap();
    drop(producer.begin(Message::new("T", "yes")).await.unwrap());
    (0..2).for_each(|half| broker.check_back("PG", half));
    until("the later check is answered", || !broker.decisions().is_empty()).await;
    open.commit().await.unwrap();
    assert_eq!((asked.all(), broker.decisions()), (vec!["yes".to_owned()], vec![(1, true), (0, true)]));
}

#[tokio::test]
async fn a_commit_reaches_the_new_leader() {
    let mut cluster = Cluster::start(1, &[("T", 1)]);
    let producer = producer(&cluster.client(), &Seen::default()).await;
    let open = producer.begin(Message::new("T", "open")).await.unwrap();
    let successor = cluster.fail_over().await;
    open.commit().await.unwrap();
    assert_eq!(successor.decisions(), [(0, true)]);
}

#[tokio::test]
async fn a_producer_that_sends_nothing_answers_the_checks_of_a_new_leader() {
    let mut cluster = Cluster::start(1, &[("T", 1)]);
    let producer = producer(&cluster.client(), &Seen::default()).await;
    drop(producer.begin(Message::new("T", "yes")).await.unwrap());
    let successor = cluster.fail_over().await;
    until("the new leader knows the producer", || successor.producer(|_, _| true).is_some()).await;
    successor.check_back("PG", 0);
    until("the check is answered", || successor.decisions() == [(0, true)]).await;
}

#[tokio::test]
async fn a_commit_after_the_opposite_decision_is_an_error() {
    let cluster = Cluster::start(1, &[("T", 1)]);
    let producer = producer(&cluster.client(), &Seen::default()).await;
    let open = producer.begin(Message::new("T", "late")).await.unwrap();
    *cluster.brokers[0].mark.lock() = Some(own_fields::WITHOUT_EFFECT);
    assert!(matches!(open.commit().await, Err(Error::AlreadyDecided { .. })));
}

#[tokio::test]
async fn a_delayed_message_is_refused_before_it_is_sent() {
    let cluster = Cluster::start(1, &[("T", 1)]);
    let producer = producer(&cluster.client(), &Seen::default()).await;
    let begun = producer.begin(Message::new("T", "later").with_delay(Duration::from_secs(1))).await;
    assert!(matches!(begun, Err(Error::DelayedTransaction)));
    assert_eq!(cluster.brokers[0].sends.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_group_has_one_producer_in_a_client_until_that_is_dropped() {
    let cluster = Cluster::start(1, &[("T", 1)]);
    let client = cluster.client();
    let first = producer(&client, &Seen::default()).await;
    let another = || {
        TransactionProducer::start(&client, ProducerConfig::new("PG"), &[], |_| async { Decision::Unknown })
    };
    assert!(matches!(another().await, Err(Error::GroupInUse { .. })));
    drop(first);
    until("the broker asks it no more", || cluster.brokers[0].producer(|_, _| true).is_none()).await;
    another().await.unwrap();
}
