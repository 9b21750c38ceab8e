//! Gives a promoted slave the light queues of the objects.
//!
//! A slave knows a light queue only from the first message that it copied. As a master it would hide the earlier ones, or begin the
//! queue again. So it leaves a file, also before tiered storage is on, and its first start as a master reads the directories of all objects.

use std::sync::Arc;

use disk::{DiskError, OpenMode};
use protocol::light_queue;
use store::{LightQueue, MessageStore, StoredRecord};
use tiered::restore::{RestoredLightQueue, RestoredState};

use super::feature::TieredFeature;
use crate::error::BrokerError;

const MARKER_FILE: &str = "light-incomplete";

impl TieredFeature {
    /// Called at a start, before the store takes messages.
    pub(crate) async fn complete_light_queues(&self, store: &MessageStore) -> Result<(), BrokerError> {
        let (config, disk) = (self.config.get(), &self.disk);
        let (root, marker) = (config.root_dir(), config.root_dir().join(MARKER_FILE));
        let failed = |action, error| BrokerError::Disk(Arc::new(DiskError::io(action, &marker, error)));
        if config.is_slave() && config.broker.lmq && !disk.exists(&marker) {
            let created = disk.open(&marker, OpenMode::Create).and_then(|_| disk.sync_dir(&root));
            return created.map_err(|error| failed("create", error));
        }
        let Some((objects, executor)) = self.reader().bucket() else { return Ok(()) };
        if config.is_slave() || config.raft.enabled || config.tiered.is_disabled() || !disk.exists(&marker) {
            return Ok(());
        }
        let (objects, chosen) = (Arc::clone(objects), self.reader().catalog().objects.clone());
        let read = async move {
            let mut restored = RestoredState::default();
            restored.add_objects(&objects, &chosen).await.map(|()| restored.light)
        };
        let (mut uploaded, local) = (executor.run(read).await?, store.light().snapshot());
        // A queue that has later messages in the log and no end has expired. It must not go on at offsets that these have.
        let end = self.reader().catalog().end;
        store.messages_since(end, &mut |record| {
            let queue_offsets = StoredRecord::parse(record)
                .and_then(|record| light_queue::queue_offsets(record.properties, record.physical_offset));
            for (name, _) in queue_offsets.into_iter().flatten().filter(|(name, _)| local.get(name).is_none())
            {
                uploaded.remove(name);
            }
        })?;
        let known = local.iter().map(|(name, queue)| (name, extended(*queue, uploaded.get(name))));
        let unknown = uploaded.iter().filter(|(name, _)| local.get(name).is_none());
        store.set_light_ends(known.chain(unknown.map(|(name, queue)| (&**name, queue.queue()))).collect())?;
        store.checkpoint()?;
        disk.remove(&marker).map_err(|error| failed("remove", error))
    }
}

/// A queue whose first offset is not 0 has begun earlier.
fn extended(mut queue: LightQueue, uploaded: Option<&RestoredLightQueue>) -> LightQueue {
    if let Some(uploaded) = uploaded
        .filter(|uploaded| uploaded.first < queue.first && uploaded.start_position < queue.first_position)
    {
        (queue.first, queue.first_position) = (uploaded.first, uploaded.start_position);
    }
    queue
}
