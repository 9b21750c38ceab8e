//! Where `tail` begins in each queue.

use std::collections::BinaryHeap;

use anyhow::{Context, bail};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use jiff::tz::TimeZone;
use protocol::body::MessageQueue;

use super::REQUESTS_MAX;
use super::cursor::{Cursor, PAGE};
use crate::error::AdminError;
use crate::offsets;
use crate::options::Given;
use crate::text::{END, START, parse_time};
use crate::topic_brokers::TopicBrokers;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Beginning,
    End,
    /// The first message stored at or after this time, in milliseconds since 1970.
    Time(i64),
    /// The newest messages of all queues together.
    Last(u32),
}

impl Start {
    pub fn parse(given: &Given, now: i64, zone: &TimeZone) -> anyhow::Result<Self> {
        Ok(match (given.value("from"), given.number("l")?) {
            (Some(_), Some(_)) => bail!("--from and --last exclude each other"),
            (None, Some(count)) => Self::Last(count),
            (None, None) if given.has("e") => Self::Beginning,
            (None, None) => Self::End,
            (Some(text), _) if START.contains(&text) => Self::Beginning,
            (Some(text), _) if END.contains(&text) => Self::End,
            (Some(text), _) => Self::Time(parse_time(text, now, zone).context("--from")?),
        })
    }

    /// The start in a queue that appears after the command began. It may be an old one whose broker was down.
    pub fn or_since(self, began: i64) -> Self {
        if matches!(self, Self::End | Self::Last(_)) { Self::Time(began) } else { self }
    }

    /// A cursor for each queue.
    pub async fn cursors<'a>(
        self,
        brokers: &'a TopicBrokers<'a>,
        queues: Vec<MessageQueue>,
        expression: Option<&'a str>,
    ) -> anyhow::Result<Vec<Cursor<'a>>> {
        let open = async |queue| {
            let mut cursor = Cursor::new(brokers, queue, expression);
            self.seek(&mut cursor).await.with_context(|| format!("cannot read {}", cursor.name()))?;
            anyhow::Ok(cursor)
        };
        let mut cursors: Vec<_> = stream::iter(queues).map(open).buffered(REQUESTS_MAX).try_collect().await?;
        if let Self::Last(count) = self {
            keep_last(&mut cursors, count).await?;
        }
        Ok(cursors)
    }

    /// Sets the cursor's range of stored messages.
    pub async fn seek(self, cursor: &mut Cursor<'_>) -> Result<(), AdminError> {
        let (session, queue) = (cursor.brokers.session, &cursor.queue);
        let range = async |address: &str| {
            let end = offsets::max(session, address, queue).await?;
            let first = match self {
                Self::End => end,
                Self::Time(time) => offsets::at_time(session, address, queue, time).await?,
                Self::Beginning | Self::Last(_) => offsets::min(session, address, queue).await?,
            };
            Ok((first.max(0), end))
        };
        (cursor.next, cursor.end) = cursor.brokers.ask(&queue.broker_name, range).await?;
        Ok(())
    }
}

/// One queue, read from its end backwards. Offsets alone cannot count messages: queues have gaps, and tags may be filtered.
struct Backwards {
    /// The queue's first offset.
    min: i64,
    /// The first offset that has been read.
    read_from: i64,
    /// The number of offsets to read next.
    step: i64,
    /// Store time and offset of the messages that have been read and not chosen, oldest first.
    unchosen: Vec<(i64, i64)>,
}

impl Backwards {
    /// The newest message that has not been chosen.
    async fn pop(&mut self, cursor: &mut Cursor<'_>) -> anyhow::Result<Option<(i64, i64)>> {
        while self.unchosen.is_empty() && self.read_from > self.min {
            let end = self.read_from;
            self.read_from = (end - self.step).max(self.min);
            self.step = (self.step * 2).min(16 * PAGE);
            cursor.next = self.read_from;
            while cursor.next < end {
                cursor.pull_before(end).await?;
                self.unchosen
                    .extend(cursor.records.drain(..).map(|record| (record.store_time, record.offset)));
            }
        }
        Ok(self.unchosen.pop())
    }
}

/// Narrows cursors over whole queues to the newest `count` messages of all.
async fn keep_last(cursors: &mut [Cursor<'_>], count: u32) -> anyhow::Result<()> {
    let backwards = |cursor: &Cursor<'_>| Backwards {
        min: cursor.next,
        read_from: cursor.end,
        step: 1,
        unchosen: Vec::new(),
    };
    let mut queues: Vec<Backwards> = cursors.iter().map(backwards).collect();
    let mut firsts: Vec<i64> = cursors.iter().map(|cursor| cursor.end).collect();
    let newest =
        stream::iter(queues.iter_mut().zip(cursors.iter_mut())).map(|(queue, cursor)| queue.pop(cursor));
    let newest: Vec<_> = newest.buffered(REQUESTS_MAX).try_collect().await?;
    let entry = |message: Option<(i64, i64)>, at: usize| message.map(|(time, offset)| (time, at, offset));
    let mut heads: BinaryHeap<_> =
        newest.into_iter().zip(0..).filter_map(|(message, at)| entry(message, at)).collect();
    for _ in 0..count {
        let Some((_, at, offset)) = heads.pop() else { break };
        firsts[at] = offset;
        heads.extend(entry(queues[at].pop(&mut cursors[at]).await?, at));
    }
    cursors.iter_mut().zip(firsts).for_each(|(cursor, first)| cursor.next = first);
    Ok(())
}
