//! How far any member has to apply to have everything that its group has committed.
//!
//! A follower cannot take that from its leader's requests: they may be old, or come from a leader that the majority has replaced.

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use crate::raft_log::RaftLog;

impl RaftLog {
    /// The last index among a majority of the voters, which no entry exceeds that was committed before this call. `None` if no
    /// majority answers.
    pub fn read_index(&self) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async move {
            let others = self.replica.other_voters();
            let asked = others.iter().map(|(node, member)| async move {
                let welcome = self.greet(*node, &member.address).await.ok()?.ok()?;
                // A new store lacks what the member acknowledged.
                welcome.last.filter(|_| welcome.store == member.store)
            });
            let mut answers: FuturesUnordered<_> = asked.collect();
            let (mut index, mut missing) = (self.replica.log.last()?.index, others.len().div_ceil(2));
            while missing > 0 {
                if let Some(last) = answers.next().await? {
                    (index, missing) = (index.max(last.index), missing - 1);
                }
            }
            Some(index)
        })
    }
}
