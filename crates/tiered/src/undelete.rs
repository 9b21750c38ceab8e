//! Finds expired and deleted messages: in the catalog's objects, and in those still in their [grace
//! period](crate::grace). A queue's live *span* starts at the log position `since`, with the offset `min`.
//!
//! Invariant: the offsets in the objects' queue summaries decide which messages belong to one topic. A recreated topic
//! restarts at offset 0, so a search always notices when it crosses into an earlier topic of the same name.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};

use crate::catalog::{Catalog, QueueSpan, QueueSpans, SegmentObject};
use crate::error::TieredError;
use crate::grace;
use crate::layout::{QueueSummary, Section, queue_number_of};
use crate::object_store::{ObjectStore, READ_CONCURRENCY};

/// Expired messages that can be restored.
#[derive(Debug, Default)]
pub struct ExpiredMessages {
    /// The objects to put back into the catalog, in ascending order.
    pub chosen: Vec<SegmentObject>,
    /// The new starts of the queues.
    pub queues: QueueSpans,
    /// The topics with further messages that are too old to restore: they would expire again at once.
    pub too_old_topics: BTreeSet<String>,
}

/// The messages of the deleted topics of one name.
#[derive(Debug, Default)]
pub struct DeletedMessages {
    /// The objects, oldest first, each with the numbers of the topic's queues in it.
    pub objects: Vec<(SegmentObject, Vec<u32>)>,
    /// The number of messages.
    pub count: u64,
    /// The total size of the messages.
    pub bytes: u64,
    /// The number of queues that a topic needs for the messages: the highest queue id plus one.
    pub queues: u32,
    /// How many deleted topics had this name.
    pub topics: u32,
    /// Whether there are more messages, older than the search's limit.
    pub has_older: bool,
}

/// The queue summaries of the largest object that the bucket has for a segment.
struct ObjectDirectory {
    object: SegmentObject,
    is_in_catalog: bool,
    summaries: Vec<(String, u32, QueueSummary)>,
}

/// Finds the expired messages before the start of each queue. `oldest_ms` gives the store time after which to restore a
/// topic's messages, or `None` to skip the topic.
pub async fn find_expired(
    objects: &ObjectStore,
    catalog: &Catalog,
    oldest_ms: &(dyn Fn(&str) -> Option<i64> + Sync),
) -> Result<ExpiredMessages, TieredError> {
    let mut pending: HashMap<(String, u32), (QueueSpan, i64)> = HashMap::new();
    for (topic, spans) in &catalog.queues {
        let Some(oldest_ms) = oldest_ms(topic) else { continue };
        let spans = spans.iter().filter(|(_, span)| span.min > 0);
        pending.extend(spans.map(|(queue_id, span)| ((topic.clone(), *queue_id), (*span, oldest_ms))));
    }
    let before = pending.values().map(|(span, _)| span.since).max().unwrap_or(0);
    let (mut directories, mut found) =
        (directories(objects, catalog, before).await?, ExpiredMessages::default());
    while !pending.is_empty()
        && let Some(directory) = directories.next().await
    {
        let Some(ObjectDirectory { object, is_in_catalog, summaries }) = directory? else { continue };
        let mut is_needed = false;
        for (topic, queue_id, summary) in summaries {
            let name = (topic, queue_id);
            let Some(&(span, oldest_ms)) = pending.get(&name).filter(|(span, _)| object.segment < span.since)
            else {
                continue;
            };
            pending.remove(&name);
            if summary.end == span.min && object.last_ms <= oldest_ms {
                found.too_old_topics.insert(name.0);
            } else if summary.end == span.min {
                let span = QueueSpan { since: object.segment, min: summary.first, ..span };
                found.queues.entry(name.0.clone()).or_default().insert(queue_id, span);
                pending.extend((span.min > 0).then_some((name, (span, oldest_ms))));
                is_needed = true;
            }
        }
        found.chosen.extend((is_needed && !is_in_catalog).then_some(object));
    }
    found.chosen.reverse();
    Ok(found)
}

/// Finds the messages stored after `oldest_ms` in all deleted topics of this name. Searching only the last would not do:
/// it may be just a failed attempt to restore an earlier one.
pub async fn find_deleted(
    objects: &ObjectStore,
    catalog: &Catalog,
    topic: &str,
    oldest_ms: i64,
) -> Result<DeletedMessages, TieredError> {
    // Where each queue starts, as far back as the search has come. The search first skips the existing topic's messages.
    let mut starts = catalog.queues.get(topic).cloned().unwrap_or_default();
    let (mut directories, mut found) =
        (directories(objects, catalog, catalog.end).await?, DeletedMessages::default());
    while let Some(directory) = directories.next().await {
        let Some(ObjectDirectory { object, mut summaries, .. }) = directory? else { continue };
        summaries.retain(|(name, ..)| name == topic);
        let is_first = found.objects.is_empty();
        let continues = |(_, queue_id, summary): &(String, u32, QueueSummary)| {
            starts
                .get(queue_id)
                .map_or(!is_first, |span| span.since <= object.segment || summary.end <= span.min)
        };
        let is_other_topic = !summaries.iter().all(continues);
        if is_other_topic {
            starts.clear();
        }
        for (_, queue_id, summary) in &summaries {
            let span = QueueSpan { since: object.segment, min: summary.first, end: summary.end };
            let known = starts.entry(*queue_id).or_insert(span);
            *known = if span.since < known.since { span } else { *known };
        }
        if summaries.is_empty() || (is_first && !is_other_topic) {
            continue;
        } else if object.last_ms <= oldest_ms {
            found.has_older = true;
            break;
        }
        for (_, queue_id, summary) in &summaries {
            (found.count, found.bytes) = (found.count + summary.count, found.bytes + summary.bytes);
            found.queues = found.queues.max(queue_id + 1);
        }
        found.topics += u32::from(is_other_topic);
        found.objects.push((object, summaries.iter().map(|(.., summary)| summary.number).collect()));
    }
    found.objects.reverse();
    Ok(found)
}

/// Streams the records of some queues of an object, queue by queue and in order, a few megabytes at a time.
pub async fn records<'a>(
    objects: &'a ObjectStore,
    (object, summaries): &'a (SegmentObject, Vec<u32>),
) -> Result<BoxStream<'a, Result<Vec<Bytes>, TieredError>>, TieredError> {
    let ranges = objects.block_ranges(object, Section::Messages).await?.concat();
    let read = move |range: Vec<_>| async move {
        let mut records = Vec::new();
        for block in objects.load(object, &range).await? {
            let selected =
                (0..block.len()).filter(|nth| summaries.contains(&queue_number_of(block.key(*nth))));
            records.extend(selected.map(|nth| block.shared_value(nth)));
        }
        Ok(records)
    };
    Ok(stream::iter(ranges).then(read).boxed())
}

/// The directories of the segments before a position, newest first. `None` stands for a segment whose objects are all gone.
async fn directories<'a>(
    objects: &'a ObjectStore,
    catalog: &Catalog,
    before: u64,
) -> Result<BoxStream<'a, Result<Option<ObjectDirectory>, TieredError>>, TieredError> {
    let mut versions = BTreeMap::<u64, Vec<(SegmentObject, bool)>>::new();
    let chosen =
        objects.objects_in_range(&catalog.objects, 0..before).await?.into_iter().map(|object| (object, true));
    let retained = grace::objects_in_saved_catalogs(objects, before)
        .await?
        .into_values()
        .flatten()
        .map(|object| (object, false));
    for (object, is_in_catalog) in chosen.chain(retained) {
        let known = versions.entry(object.segment).or_default();
        // An earlier catalog may come from a diverged log.
        if known.iter().all(|(later, _)| *later != object && later.has_same_messages(&object)) {
            known.push((object, is_in_catalog));
        }
    }
    let read_largest = move |mut versions: Vec<(SegmentObject, bool)>| async move {
        versions.sort_by_key(|(object, _)| std::cmp::Reverse(object.bytes));
        for (object, is_in_catalog) in versions {
            match objects.queue_summaries(&object).await {
                Err(error) if error.is_missing() => {}
                summaries => {
                    return Ok(Some(ObjectDirectory { object, is_in_catalog, summaries: summaries? }));
                }
            }
        }
        Ok(None)
    };
    Ok(stream::iter(versions.into_values().rev()).map(read_largest).buffered(READ_CONCURRENCY).boxed())
}
