//! `tail`: prints the messages of a topic, and follows it. Trireme only.
//!
//! Invariants: each queue's messages are printed in order and once, and no offset is committed. Messages already stored
//! at the start are merged by store time. No message is skipped without a warning or error.

mod cursor;
mod printer;
mod start_position;

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::{bail, ensure};
use futures_util::stream::{self, FuturesUnordered, StreamExt, TryStreamExt};
use protocol::body::MessageQueue;
use protocol::perm;
use tokio::io::Interest;
use tokio::net::unix::pipe;

use self::cursor::TailCursor;
use self::printer::MessagePrinter;
use self::start_position::StartPosition;
use crate::command_context::{Command, CommandContext};
use crate::options::{Opt, ParsedArgs};
use crate::session::{MASTER_ID, preferred_address};
use crate::text::now_millis;
use crate::topic_brokers::{TIMEOUT, TopicBrokers};
use crate::{offsets, warn};

pub(crate) const COMMAND: Command = Command {
    name: "tail",
    about: "Print a topic's messages as they arrive, or export them with --json. Commits no offset.",
    options: &[
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::value(
            "",
            "from",
            "start, end, an age (15m) or a time (2026-11-22T19:38) [default: end; start with -e]",
        ),
        Opt::value("l", "last", "start with the last N messages of the topic"),
        Opt::flag("e", "exit", "stop at the current end instead of waiting for new messages"),
        Opt::value("c", "count", "stop after N messages"),
        Opt::value("s", "subExpression", "only these tags: TagA || TagB"),
        Opt::broker_name("b", "broker", "only the queues of this broker"),
        Opt::value("i", "qid", "only the queues with this id"),
        Opt::flag("v", "verbose", "print time, queue, offset, id and properties above each body"),
        TIMEOUT,
    ],
    run: |ctx| Box::pin(run(ctx)),
};

const REQUEST_CONCURRENCY: usize = 32;
const ROUTE_REFRESH_INTERVAL: Duration = Duration::from_secs(3);

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let args = ctx.args;
    if args.value("n").is_some_and(|value| value.parse::<u64>().is_ok()) {
        bail!("-n takes the addresses of name servers: use --last for a number of messages");
    }
    let started_at = now_millis();
    let start = StartPosition::parse(args, started_at, &ctx.session.zone)?;
    let mut printer = MessagePrinter::new(ctx.out, args, &ctx.session.zone)?;
    let brokers = TopicBrokers::for_existing_topic(ctx.session, args.required("t"), args).await?;
    let work = async {
        let mut cursors = start.cursors(&brokers, queues(&brokers, args)?, args.value("s")).await?;
        warn_of_unreadable_queues(&brokers);
        if args.has("e") {
            warn_of_slaves(&brokers, args.value("b")).await;
        }
        // Warn of unreachable broker names now. With `-e`, they fail the command at its end instead.
        if !args.has("e") && !args.has("b") {
            ctx.session.absent_brokers.warn_if_any();
        }
        print_stored(&mut cursors, &mut printer).await?;
        printer.flush()?;
        if args.has("e") {
            Ok(())
        } else {
            follow(&brokers, args, start.for_new_queue(started_at), cursors, &mut printer).await
        }
    };
    tokio::select! {
        biased;
        outcome = work => outcome,
        () = stdout_closed() => Ok(()),
    }
}

fn queues(brokers: &TopicBrokers<'_>, args: &ParsedArgs) -> anyhow::Result<Vec<MessageQueue>> {
    let (topic, broker, id) = (brokers.topic, args.value("b"), args.number::<i32>("i")?);
    let mut queues = offsets::readable_queues(topic, &brokers.route());
    ensure!(!queues.is_empty(), "topic {topic} has no readable queue: see mqadmin topicRoute");
    queues.retain(|queue| {
        broker.is_none_or(|name| name == queue.broker_name) && id.is_none_or(|id| id == queue.queue_id)
    });
    ensure!(!queues.is_empty(), "-b and -i select no readable queue of {topic}: see mqadmin topicStatus");
    Ok(queues)
}

fn warn_of_unreadable_queues(brokers: &TopicBrokers<'_>) {
    for data in &brokers.route().queue_datas {
        if !perm::is_readable(data.perm) || data.write_queue_nums > data.read_queue_nums {
            let (topic, broker) = (brokers.topic, &data.broker_name);
            warn(&format!(
                "{topic} has queues on {broker} that are not readable; their messages are left out"
            ));
        }
    }
}

/// Warns of reads from a slave, whose copy may be incomplete. A Raft follower instead forwards the reads that it cannot
/// serve in full.
async fn warn_of_slaves(brokers: &TopicBrokers<'_>, only: Option<&str>) {
    let all = brokers.route().broker_datas.clone();
    for broker in all.iter().filter(|broker| only.is_none_or(|name| name == broker.broker_name)) {
        if let Some(address) =
            preferred_address(broker).filter(|_| !broker.broker_addrs.contains_key(&MASTER_ID))
            && let Ok(settings) = brokers.session.fetch_settings(&address).await
            && settings.get("enableDLegerCommitLog") == Some("false")
        {
            warn(&format!(
                "{} has no master; its slave {address} may be missing the oldest and the newest messages of {}",
                broker.broker_name, brokers.topic
            ));
        }
    }
}

/// Prints the messages that were already stored at the start, oldest first.
async fn print_stored(
    cursors: &mut [TailCursor<'_>],
    printer: &mut MessagePrinter<'_>,
) -> anyhow::Result<()> {
    let first =
        stream::iter(cursors.iter_mut()).map(TailCursor::next_store_time).buffered(REQUEST_CONCURRENCY);
    let first: Vec<Option<i64>> = first.try_collect().await?;
    let mut heads: BinaryHeap<_> =
        first.into_iter().zip(0..).filter_map(|(time, index)| Some(Reverse((time?, index)))).collect();
    while let Some(Reverse((_, index))) = heads.pop() {
        let cursor: &mut TailCursor<'_> = &mut cursors[index];
        printer.print_next(cursor)?;
        if printer.is_done() {
            break;
        }
        heads.extend(cursor.next_store_time().await?.map(|time| Reverse((time, index))));
    }
    Ok(())
}

/// Prints messages as they arrive. A queue that joins the route later is read from `start`.
async fn follow<'a>(
    brokers: &'a TopicBrokers<'a>,
    args: &'a ParsedArgs,
    start: StartPosition,
    cursors: Vec<TailCursor<'a>>,
    printer: &mut MessagePrinter<'_>,
) -> anyhow::Result<()> {
    let mut known: BTreeSet<MessageQueue> = cursors.iter().map(|cursor| cursor.queue.clone()).collect();
    let mut polls: FuturesUnordered<_> = cursors.into_iter().map(|cursor| cursor.poll(None)).collect();
    let mut refresh = tokio::time::interval(ROUTE_REFRESH_INTERVAL);
    while !printer.is_done() {
        tokio::select! {
            biased;
            _ = refresh.tick() => {
                brokers.refresh().await;
                let new = queues(brokers, args).unwrap_or_default().into_iter().filter(|queue| known.insert(queue.clone()));
                polls.extend(new.map(|queue| TailCursor::new(brokers, queue, args.value("s")).poll(Some(start))));
            }
            Some(polled) = polls.next() => {
                let mut cursor = polled?;
                while !printer.is_done() && printer.print_next(&mut cursor)? {}
                printer.flush()?;
                polls.push(cursor.poll(None));
            }
        }
    }
    Ok(())
}

/// Completes when the reader of standard output closes the pipe, so that `tail | head` also ends on an idle topic.
async fn stdout_closed() {
    // A file cannot be watched, and has no reader.
    match std::io::stdout().as_fd().try_clone_to_owned().and_then(pipe::Sender::from_owned_fd_unchecked) {
        Ok(stdout) if stdout.ready(Interest::ERROR).await.is_ok() => {}
        _ => std::future::pending().await,
    }
}
