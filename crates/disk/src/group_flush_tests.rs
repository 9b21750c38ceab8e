//! Tests of `group_flush`.

use std::assert_matches;
use std::sync::mpsc;

use super::*;

const RECV_TIMEOUT: Duration = Duration::from_secs(10);

fn sync_error() -> DiskError {
    DiskError::io("sync", "/log".as_ref(), std::io::ErrorKind::Other.into())
}

#[test]
fn requests_during_a_sync_share_the_next_one() {
    let (started, starts) = mpsc::channel();
    let (go, gate) = mpsc::channel::<()>();
    let (sender, received) = mpsc::channel();
    let sync = move |from, to| {
        started.send((from, to)).unwrap();
        gate.recv().unwrap();
        Ok(())
    };
    let flush = GroupFlush::start(&Runtime::system(), "flush", 5, None, sync, move |end| {
        sender.send(end.unwrap()).unwrap()
    })
    .unwrap();
    flush.request(10);
    assert_eq!(starts.recv_timeout(RECV_TIMEOUT).unwrap(), (5, 10));
    for position in 11..=500 {
        flush.request(position);
    }
    go.send(()).unwrap();
    assert_eq!(starts.recv_timeout(RECV_TIMEOUT).unwrap(), (10, 500));
    go.send(()).unwrap();
    assert_eq!(
        [received.recv_timeout(RECV_TIMEOUT).unwrap(), received.recv_timeout(RECV_TIMEOUT).unwrap()],
        [10, 500]
    );
    drop(flush);
    assert!(starts.recv().is_err(), "nothing was left to sync");
}

#[test]
fn the_first_error_is_the_last_callback() {
    let (sender, received) = mpsc::channel();
    let sync = move |_, to| if to == 2 { Err(sync_error()) } else { Ok(()) };
    let flush =
        GroupFlush::start(&Runtime::system(), "flush", 0, None, sync, move |end| sender.send(end).unwrap())
            .unwrap();
    flush.request(1);
    assert_eq!(received.recv_timeout(RECV_TIMEOUT).unwrap().unwrap(), 1);
    flush.request(2);
    assert!(received.recv_timeout(RECV_TIMEOUT).unwrap().is_err());
    flush.request(3);
    assert_matches!(flush.flush(), Err(DiskError::FlushFailed));
    assert_eq!(flush.synced(), 1);
    drop(flush);
    assert!(received.recv().is_err());
}

#[test]
fn unrequested_writes_are_synced_after_the_interval_on_flush_and_on_drop() {
    let (sender, received) = mpsc::channel();
    let other_sender = sender.clone();
    let interval = Some(Duration::from_millis(1));
    let flush = GroupFlush::start(
        &Runtime::system(),
        "flush",
        0,
        interval,
        |_, _| Ok(()),
        move |end| other_sender.send(end.unwrap()).unwrap(),
    )
    .unwrap();
    flush.record_written(7);
    assert_eq!(received.recv_timeout(RECV_TIMEOUT).unwrap(), 7);
    drop(flush);
    let flush = GroupFlush::start(
        &Runtime::system(),
        "flush",
        0,
        None,
        |_, _| Ok(()),
        move |end| sender.send(end.unwrap()).unwrap(),
    )
    .unwrap();
    flush.record_written(8);
    assert_eq!(flush.flush().unwrap(), 8);
    flush.record_written(9);
    drop(flush);
    assert_eq!(
        [received.recv_timeout(RECV_TIMEOUT).unwrap(), received.recv_timeout(RECV_TIMEOUT).unwrap()],
        [8, 9]
    );
}

#[tokio::test(start_paused = true)]
async fn in_a_simulation_syncs_need_no_thread() {
    let runtime = Runtime::simulated(1, 0);
    let (sender, received) = mpsc::channel();
    let interval = Some(Duration::from_millis(500));
    let flush = GroupFlush::start(
        &runtime,
        "flush",
        0,
        interval,
        |_, _| Ok(()),
        move |end| sender.send(end).unwrap(),
    )
    .unwrap();
    let callbacks = || received.try_iter().map(Result::unwrap).collect::<Vec<_>>();
    flush.record_written(3);
    assert_eq!((flush.flush().unwrap(), callbacks()), (3, vec![3]));
    flush.record_written(4);
    tokio::time::sleep(Duration::from_millis(498)).await;
    assert_eq!(callbacks(), [0; 0]);
    tokio::time::sleep(Duration::from_millis(4)).await;
    assert_eq!(callbacks(), [4]);
    flush.request(5);
    tokio::task::yield_now().await;
    assert_eq!(callbacks(), [5]);
    flush.record_written(6);
    drop(flush);
    assert_eq!(callbacks(), [6]);
}

#[test]
fn after_a_rewind_the_same_positions_are_synced_again() {
    let (sender, received) = mpsc::channel();
    let sync = move |from, to| {
        sender.send((from, to)).unwrap();
        Ok(())
    };
    let flush = GroupFlush::start(&Runtime::system(), "flush", 0, None, sync, |_| {}).unwrap();
    flush.record_written(10);
    flush.flush().unwrap();
    flush.rewind(4);
    flush.record_written(6);
    flush.flush().unwrap();
    flush.restart_at(100);
    flush.record_written(101);
    flush.flush().unwrap();
    assert_eq!(received.try_iter().collect::<Vec<_>>(), [(0, 10), (4, 6), (100, 101)]);
}

#[tokio::test(start_paused = true)]
async fn a_writer_syncs_inline_only_few_bytes_on_a_fast_disk() {
    let runtime = Runtime::simulated(1, 0);
    let flush = GroupFlush::start(&runtime, "flush", 0, None, |_, _| Ok(()), |_| {}).unwrap();
    let is_synced_at_once = async |position| {
        flush.record_written(position);
        flush.flush_or_request();
        let at_once = flush.synced() == position;
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(flush.synced(), position, "the worker syncs the rest");
        at_once
    };
    assert!(!is_synced_at_once(10).await, "nothing is known about the disk");
    assert!(is_synced_at_once(20).await);
    assert!(!is_synced_at_once(21 + INLINE_SYNC_BYTES_MAX).await);
    runtime.delay_steps(Duration::from_secs(1));
    assert!(!is_synced_at_once(30 + INLINE_SYNC_BYTES_MAX).await);
    runtime.delay_steps(Duration::ZERO);
    assert!(!is_synced_at_once(40 + INLINE_SYNC_BYTES_MAX).await, "the last sync was slow");
    assert!(is_synced_at_once(50 + INLINE_SYNC_BYTES_MAX).await);
}
