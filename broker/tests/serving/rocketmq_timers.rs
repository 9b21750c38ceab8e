//! Timers in a store that RocketMQ wrote.

use std::path::Path;
use std::time::Duration;

use disk::replace_file;
use protocol::message::MessageFields;
use protocol::topic::TIMER;

use crate::pop_support::{create_topic, sleep_for};
use crate::revive::put;
use crate::simulated::SimWorld;
use crate::support::stop;
use crate::timers::{delivered, send_timer};

/// Writes a store with these timers (body, `TIMER_OUT_MS`, extra properties) and this timer checkpoint.
async fn write_store(world: &SimWorld, timers: &[(&str, i64, &str)], (read_ms, offset): (i64, i64)) {
    let broker = world.start(&[]).await;
    create_topic(&world.client(), "TopicA", 1).await;
    for (body, out_ms, extra) in timers {
        let properties =
            format!("TIMER_OUT_MS\u{1}{out_ms}\u{2}REAL_TOPIC\u{1}TopicA\u{2}REAL_QID\u{1}0\u{2}{extra}");
        let host = "10.0.0.1:10911".parse().expect("an address");
        let fields = MessageFields::new(TIMER, 0, body.as_bytes(), host, host);
        put(&broker.parts().store, &MessageFields { properties: &properties, ..fields }).await;
    }
    stop(broker).await;
    let words = [read_ms, 0, offset, offset, 0, 0, 0].map(i64::to_be_bytes);
    replace_file(&*world.disk, Path::new("/store/config/timercheck"), words.as_flattened()).expect("written");
}

/// Starts the broker, and returns what it has delivered after a minute.
async fn take_over(world: &SimWorld) -> Vec<String> {
    let broker = world.start(&[]).await;
    sleep_for(Duration::from_secs(60)).await;
    let bodies = delivered(&world.client(), 0).await;
    stop(broker).await;
    bodies
}

#[tokio::test(start_paused = true)]
async fn the_slot_of_the_checkpoint_is_delivered_at_every_precision() {
    for (precision_ms, slot_ms) in [(1_000, 20_000), (500, 20_000), (500, 20_500), (100, 20_300)] {
        let world = SimWorld::new();
        let read_ms = world.now_plus_ms(0) / 1_000 * 1_000 + slot_ms;
        let timers = [("done", read_ms - precision_ms, ""), ("unread", read_ms, "")];
        write_store(&world, &timers, (read_ms, 2)).await;
        sleep_for(Duration::from_secs(30)).await;
        let bodies = take_over(&world).await;
        assert!(bodies.contains(&"unread".to_owned()), "{precision_ms} {slot_ms}");
        // A whole second may be the slot of any precision, so its messages count as due a second later.
        assert!(bodies.len() == 1 || (precision_ms, slot_ms) == (500, 20_500), "{precision_ms} {slot_ms}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_beyond_the_queue_covers_no_new_timer_also_after_a_kill() {
    let mut world = SimWorld::new();
    write_store(&world, &[], (world.now_plus_ms(3_600_000), 50)).await;
    let broker = world.start(&[]).await;
    send_timer(&world.client(), "new", world.now_plus_ms(8_000)).await;
    sleep_for(Duration::from_secs(2)).await;
    world.kill(broker).await;
    sleep_for(Duration::from_secs(10)).await;
    assert_eq!(take_over(&world).await, ["new"]);
}

#[tokio::test(start_paused = true)]
async fn a_rolled_timer_replaces_only_its_own_earlier_copy() {
    let world = SimWorld::new();
    let out_ms = world.now_plus_ms(20_000) / 1_000 * 1_000;
    let rolled = "TIMER_ROLL_TIMES\u{1}1\u{2}TIMER_ENQUEUE_MS\u{1}1\u{2}";
    let (keyed, keyed_rolled) = ("UNIQ_KEY\u{1}K\u{2}", format!("{rolled}UNIQ_KEY\u{1}K\u{2}"));
    let timers = [
        ("a", ""),
        ("b", ""),
        ("c", keyed),
        ("d", keyed),
        ("a", rolled),
        ("b", rolled),
        ("c", &keyed_rolled),
        ("c", &keyed_rolled.replace("TIMES\u{1}1", "TIMES\u{1}2")),
    ];
    write_store(&world, &timers.map(|(body, extra)| (body, out_ms, extra)), (0, 0)).await;
    assert_eq!(take_over(&world).await, ["d", "a", "b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn a_rolled_timer_replaces_only_one_of_equal_timers_also_across_batches() {
    for (pending, rolled) in [(2, 2), (2, 1), (3_000, 1_500)] {
        let world = SimWorld::new();
        let out_ms = world.now_plus_ms(600_000) / 1_000 * 1_000;
        let mut timers = vec![("same", out_ms, ""); pending];
        timers.extend(vec![("same", out_ms, "TIMER_ROLL_TIMES\u{1}1\u{2}"); rolled]);
        write_store(&world, &timers, (0, 0)).await;
        let broker = world.start(&[]).await;
        sleep_for(Duration::from_secs(660)).await;
        assert_eq!(broker.parts().store.max_offset("TopicA", 0), pending as u64);
        stop(broker).await;
    }
}
