//! Tests of `peer_server`; the test plays the other member.

use std::collections::BTreeMap;

use futures_util::FutureExt;

use super::*;
use crate::membership::vote_eligibility::Past;
use crate::net::frame::{decode_appended, encode_append};
use crate::net::handshake::Caller;
use crate::storage::entry_header::{EntryHeader, EntryKind};
use crate::storage::flush::FlushMode;
use crate::storage::members::Member;
use crate::test_replica::{SEGMENT_BYTES, TestReplica, until};

const STORE: u128 = 7;
const TIMEOUT: Duration = Duration::from_secs(20);

/// Calls node 2 as node 1.
async fn call(address: &str, channel: Channel) -> Connection {
    let member = Member::new(address.to_owned(), 0);
    caller(1, STORE).connect(2, &member, channel, None, TIMEOUT).await.unwrap().0
}

/// Two other members, which cannot be reached.
fn others() -> BTreeMap<u64, Member> {
    [(1, STORE), (3, 9)]
        .map(|(node, store)| (node, Member::new("127.0.0.1:1".to_owned(), store)))
        .into_iter()
        .collect()
}

#[tokio::test]
async fn an_old_leader_does_not_let_a_member_vote_again() {
    let test = TestReplica::new(2);
    test.make(others(), 10);
    test.eligibility().0.write(&[1], true).unwrap();
    let log = test.open(FlushMode::Sync).unwrap();
    log.save_vote(Vote { term: 2, node: 2, is_committed: false }).unwrap();
    drop(log);
    let (log, address) = test.start(FlushMode::Sync).await.unwrap();
    until("everything is committed", || (log.status().borrow().committed == Some(10)).then_some(())).await;
    let mut connection = call(&address, Channel::Append).await;
    let request = AppendRequest {
        vote: Vote { term: 1, node: 1, is_committed: true },
        previous: None,
        committed: None,
        leader_last: 3,
        entries: Vec::new(),
    };
    let (_, answer) = connection.call(FrameType::Append, &encode_append(&request)).await.unwrap();
    let answer = decode_appended(answer).unwrap();
    assert!(matches!(answer, Appended::HigherVote(_)), "{answer:?}");
    // Everything that this leader held is committed here, but it does not count.
    assert!(!log.replica.eligibility.catch_up(Some(10)).unwrap() && log.replica.eligibility.lacks_entries());
}

#[tokio::test]
async fn an_entry_that_does_not_continue_the_log_is_refused_and_ends_no_follower() {
    let test = TestReplica::new(2);
    test.make(others(), 10);
    let (log, address) = test.start(FlushMode::Sync).await.unwrap();
    let last = log.replica.log.header(10).unwrap().unwrap();
    let end = last.position + u64::from(last.total);
    for (position, previous_crc, answer) in [
        (end + 8, last.crc, FrameType::Failed),
        (end, last.crc ^ 1, FrameType::Failed),
        (end, last.crc, FrameType::Appended),
    ] {
        let id = EntryId { index: 11, ..last.id };
        let mut header = EntryHeader { id, position, previous_crc, kind: EntryKind::Blank, count: 0, ..last };
        let entries = vec![bytes::Bytes::copy_from_slice(&header.encode(std::iter::empty()))];
        let vote = Vote { term: 1, node: 1, is_committed: true };
        let request =
            AppendRequest { vote, previous: Some(last.id), committed: None, leader_last: 11, entries };
        let bytes = [&encode_append(&request)[..], &request.entries[0]].concat();
        let mut connection = call(&address, Channel::Append).await;
        assert_eq!(connection.call(FrameType::Append, &bytes).await.unwrap().0, answer);
    }
}

fn caller(node: u64, store: u128) -> Caller {
    Caller {
        network: ::net::Network::Tcp,
        group: "g".to_owned(),
        node,
        store,
        segment_bytes: SEGMENT_BYTES,
        addresses: Arc::default(),
        proofs: Arc::default(),
    }
}

fn ask_vote(term: u64, node: u64) -> Vec<u8> {
    let last = Some(EntryId { term, node, index: 1_000_000 });
    let ask = AskVote { vote: Vote { term, node, is_committed: false }, last, is_transfer: true };
    codec::encode("request", &Control::Vote(ask)).unwrap()
}

#[tokio::test]
async fn a_stranger_moves_no_group_whatever_terms_it_asks_votes_for() {
    let test = TestReplica::new(2);
    test.make(BTreeMap::new(), 10);
    let (log, address) = test.start(FlushMode::Sync).await.unwrap();
    let leads = || log.status().borrow().ready.then(|| log.status().borrow().term);
    let term = until("it leads", leads).await;
    let member = |store| Member::new(address.clone(), store);
    for (node, store) in [(1, 0), (2, 9), (9, 7)] {
        for channel in [Channel::Control, Channel::Append] {
            let refused = caller(node, 5).connect(2, &member(store), channel, None, TIMEOUT).await;
            assert!(matches!(refused, Err(CallError::Refused(_))), "{refused:?}");
        }
        // A caller that does not wait for the greeting.
        let connect = Connection::connect(&::net::Network::Tcp, &address, 1024, TIMEOUT);
        let answer = connect.await.unwrap().call(FrameType::Control, &ask_vote(u64::MAX, node)).await;
        assert!(answer.is_err());
    }
    assert_eq!(log.replica.log.vote().map(|vote| vote.term), Some(term));
    assert!(log.status().borrow().ready);
}

#[tokio::test]
async fn a_member_cannot_raise_the_term_so_far_that_there_is_none_left() {
    let test = TestReplica::new(2);
    test.make(others(), 10);
    let (log, address) = test.start(FlushMode::Sync).await.unwrap();
    log.force_vote_eligibility().await.unwrap();
    for term in [u64::MAX, 1 << 40] {
        let (frame, _) = call(&address, Channel::Control)
            .await
            .call(FrameType::Control, &ask_vote(term, 1))
            .await
            .unwrap();
        assert_eq!(frame, FrameType::Failed);
        let vote = Vote { term, node: 1, is_committed: true };
        let heartbeat =
            AppendRequest { vote, previous: None, committed: None, leader_last: 3, entries: Vec::new() };
        let mut connection = call(&address, Channel::Append).await;
        let (frame, _) = connection.call(FrameType::Append, &encode_append(&heartbeat)).await.unwrap();
        assert_eq!(frame, FrameType::Failed);
    }
    assert!(log.replica.log.vote().is_some_and(|vote| vote.term < 100));
    // A member that was away for many elections still gets this node's vote.
    let (frame, answer) = call(&address, Channel::Control)
        .await
        .call(FrameType::Control, &ask_vote(1_000_000, 1))
        .await
        .unwrap();
    let answer = codec::decode::<Controlled>("answer", &answer).unwrap();
    assert!(
        frame == FrameType::Controlled && matches!(answer, Controlled::Vote { is_granted: true, .. }),
        "{answer:?}"
    );
}

#[tokio::test]
async fn a_stranger_takes_no_memory() {
    let test = TestReplica::new(2);
    let (_log, address) = test.start(FlushMode::Sync).await.unwrap();
    let connect = || Connection::connect(&::net::Network::Tcp, &address, 1024, TIMEOUT);
    for frame in [FrameType::Hello, FrameType::Append, FrameType::Raw] {
        let long = connect().await.unwrap().call(frame, &vec![0; HELLO_BYTES_MAX + 1]).await;
        assert!(long.is_err(), "{frame:?}: {long:?}");
    }
}

#[test]
fn requests_wait_by_their_bytes_and_one_larger_than_the_limit_waits_alone() {
    let replica = TestReplica::new(1).replica(Past::New);
    let unanswered = Unanswered::new(&replica);
    let add = |bytes| unanswered.add(bytes, true).now_or_never().is_some();
    assert!((0..16).all(|_| add(BYTES_WAITING_MAX / 16)));
    assert!(!add(1));
    unanswered.answered();
    assert!(add(1) && !add(BYTES_WAITING_MAX));
    (0..16).for_each(|_| unanswered.answered());
    assert!(add(10 * BYTES_WAITING_MAX) && !add(1));
}
