//! Finds uploaded messages by key. Each object that has the topic costs a request, so a search has a timeout.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use store::{KeyQuery, StoreError};

use super::TieredReader;
use crate::catalog::SegmentObject;
use crate::layout::{Section, summary_key};
use crate::object_list::PageOrTail;

/// How many objects are searched concurrently.
const SEARCH_CONCURRENCY: usize = 32;
/// The admin tools time out after 5 s.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(4);
/// How many matches (message addresses) of one key in one object are listed at a time, newest first.
const ADDRESS_BATCH_MAX: usize = 2_048;

impl TieredReader {
    /// The matching messages in the objects before a log position, newest first, and the error that ended the search early,
    /// if any. May block on the local disk.
    pub async fn query(&self, query: &KeyQuery<'_>, before: u64) -> (Vec<Bytes>, Option<StoreError>) {
        let mut pages_and_tail = self.catalog().objects.pages_and_tail(0..before);
        let may_have = |first_ms: i64, last_ms: i64| first_ms <= query.end && query.begin <= last_ms;
        pages_and_tail.retain(|part| match part {
            PageOrTail::Page(page) => may_have(page.first_ms, page.last_ms),
            PageOrTail::Tail(_) => true,
        });
        let (mut found, mut searched) = (Vec::new(), 0);
        let search = async {
            while let Some(part) =
                pages_and_tail.pop().filter(|_| self.serves_reads() && found.len() < query.count_max)
            {
                let mut objects = retry_until_loaded(|| self.listed_objects(&part)).await?;
                objects.retain(|object| object.segment < before && may_have(object.first_ms, object.last_ms));
                objects.reverse();
                let searches = stream::iter(objects)
                    .map(|object| async move { self.search_object(&object, query).await });
                let mut searches = searches.buffered(SEARCH_CONCURRENCY);
                while found.len() < query.count_max
                    && let Some(messages) = searches.next().await
                {
                    found.extend(messages?);
                    searched += 1;
                }
            }
            Ok(())
        };
        let outcome = tokio::time::timeout(SEARCH_TIMEOUT, search).await.unwrap_or_else(|_| {
            let reason = format!(
                "timed out after searching the newest {searched} objects; query a shorter time range"
            );
            Err(StoreError::Remote { reason })
        });
        found.truncate(query.count_max);
        (found, outcome.err())
    }

    fn listed_objects(&self, part: &PageOrTail) -> Result<Vec<SegmentObject>, StoreError> {
        match part {
            PageOrTail::Tail(tail) => Ok(tail.to_vec()),
            PageOrTail::Page(page) => {
                let block = self.index()?.0.block(&page.object(), page.block)?;
                Ok(page.objects(&block, 0).collect())
            }
        }
    }

    async fn search_object(
        &self,
        object: &SegmentObject,
        query: &KeyQuery<'_>,
    ) -> Result<Vec<Bytes>, StoreError> {
        let (index, mut unsearched, mut found) = (self.index()?, usize::MAX, Vec::new());
        while unsearched > 0 {
            let (mut addresses, earlier) =
                retry_until_loaded(|| self.addresses_for_key(object, query, unsearched)).await?;
            for addresses in addresses.make_contiguous().rchunks(query.count_max.max(1)) {
                retry_until_loaded(|| index.prefetch_messages(object, addresses)).await?;
                for address in addresses.iter().rev() {
                    let message = retry_until_loaded(|| self.live_message(object, address)).await?;
                    // Copy, so that the message does not keep its block in memory.
                    let message = message.filter(|message| query.matches(message));
                    found.extend(message.map(|message| Bytes::copy_from_slice(&message)));
                    if found.len() == query.count_max {
                        return Ok(found);
                    }
                }
                // Yield, so that the timeout also fires when all blocks are cached.
                tokio::task::yield_now().await;
            }
            unsearched = earlier;
        }
        Ok(found)
    }

    /// The last batch among an object's first `count` addresses for a key, and how many precede that batch.
    fn addresses_for_key(
        &self,
        object: &SegmentObject,
        query: &KeyQuery<'_>,
        count: usize,
    ) -> Result<(VecDeque<Bytes>, usize), StoreError> {
        let (index, topic, hash) = (self.index()?, summary_key(query.topic, 0), query.hash().to_be_bytes());
        let (mut has_topic, mut addresses, mut earlier) = (false, VecDeque::new(), 0);
        index.scan(object, Section::Queues, &topic, query.topic.len() + 1, &mut |_, _| {
            has_topic = true;
            false
        })?;
        if has_topic {
            index.scan(object, Section::Keys, &hash, hash.len(), &mut |block, nth| {
                if addresses.len() == ADDRESS_BATCH_MAX {
                    addresses.pop_front();
                    earlier += 1;
                }
                addresses.push_back(block.shared_value(nth));
                earlier + addresses.len() < count
            })?;
        }
        Ok((addresses, earlier))
    }
}

async fn retry_until_loaded<T>(read: impl Fn() -> Result<T, StoreError>) -> Result<T, StoreError> {
    loop {
        let download = match read() {
            Err(StoreError::Downloading(download)) => download,
            outcome => return outcome,
        };
        download.wait().await;
    }
}
