//! The table of lite consumer groups: their replicated sessions (one per lite topic), and the leader's derived state.

mod inspection;
mod reset;
pub(super) mod retention_pin;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};
use runtime::Runtime;
use store::ShardedMap;
use tokio::sync::Notify;

use super::change::{BoundGroup, LiteOperation, TABLE, is_reset, is_subscription};
use super::dispatch::{ClockReading, GroupDispatch};
use super::encoding::{FrozenGroup, decode_groups, encode_groups, encode_page};
use super::group_state::{LiteGroupState, SessionTotals};
use super::session::LiteSession;
use crate::config::Config;
use crate::metadata::consumer_group::GroupTable;
use crate::request::{HandlerResult, Request, success};
use crate::state::{
    Change, DeletedObject, Digest, Effect, FrozenTable, Persistence, StateError, Table, TableFile, TableId,
    decode,
};

/// How often a broker without Raft persists deliveries and offsets.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The most bytes of changes buffered for the file's journal. Beyond that the whole table is rewritten.
const UNSAVED_BYTES_MAX: usize = 32 << 20;
/// The approximate size of one page that a slave fetches.
const PAGE_BYTES: usize = 2 << 20;

#[derive(Debug, Default)]
pub(super) struct LiteGroupEntry {
    pub(super) state: LiteGroupState,
    pub(super) dispatch: GroupDispatch,
}

impl LiteGroupEntry {
    /// Ends a receive's exclusive claim on a session.
    pub(super) fn release(&mut self, name: &Arc<str>) {
        self.dispatch.claimed.remove(name);
        self.dispatch.reschedule(name, self.state.session(name));
    }

    /// Records that an ack or an invisible time change was applied or has failed.
    pub(super) fn finish_ack(&mut self, name: &Arc<str>) {
        let others = self.dispatch.pending_acks.remove(name).map_or(0, |count| count - 1);
        if others > 0 {
            self.dispatch.pending_acks.insert(Arc::clone(name), others);
        }
        self.dispatch.reschedule(name, self.state.session(name));
    }
}

/// Everything behind the table's lock, which may be held while the store's lite topics are read.
#[derive(Debug)]
pub(super) struct LiteGroups {
    /// By parent and group.
    pub(super) parents: BTreeMap<Box<str>, BTreeMap<Box<str>, LiteGroupEntry>>,
    pub(super) totals: SessionTotals,
    /// When this broker last became the leader, or stopped leading.
    pub(super) leader_since: ClockReading,
    /// When the timer task next wakes.
    pub(super) wakes_at_ms: i64,
    /// The number of changes, so that an unchanged file is not rewritten.
    revision: u64,
    /// The changes since the last full write of the file, and their size. `None` if the next write must be a full one.
    unsaved: Option<(Vec<Change>, usize)>,
}

impl LiteGroups {
    pub(super) fn get(&self, bound: BoundGroup<'_>) -> Option<&LiteGroupEntry> {
        self.parents.get(bound.parent)?.get(bound.group)
    }

    pub(super) fn get_mut(&mut self, bound: BoundGroup<'_>) -> Option<&mut LiteGroupEntry> {
        self.parents.get_mut(bound.parent)?.get_mut(bound.group)
    }

    pub(super) fn get_or_add(&mut self, bound: BoundGroup<'_>) -> &mut LiteGroupEntry {
        if self.get(bound).is_none() {
            self.parents
                .entry(bound.parent.into())
                .or_default()
                .insert(bound.group.into(), LiteGroupEntry::default());
        }
        self.get_mut(bound).expect("the group was just found or inserted")
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (BoundGroup<'_>, &LiteGroupEntry)> {
        self.parents.iter().flat_map(|(parent, groups)| {
            groups.iter().map(|(group, entry)| (BoundGroup { parent, group }, entry))
        })
    }

    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut LiteGroupEntry> {
        self.parents.values_mut().flat_map(BTreeMap::values_mut)
    }

    /// Removes groups. Returns them, so that a large one is freed outside the lock.
    pub(super) fn remove(
        &mut self,
        should_remove: impl Fn(BoundGroup<'_>, &LiteGroupEntry) -> bool,
    ) -> Vec<LiteGroupEntry> {
        let mut removed = Vec::new();
        self.parents.retain(|parent, groups| {
            let extracted =
                groups.extract_if(.., |group, entry| should_remove(BoundGroup { parent, group }, entry));
            removed.extend(extracted.map(|(_, entry)| entry));
            !groups.is_empty()
        });
        removed.iter().for_each(|entry| self.totals.replace(entry.state.totals, SessionTotals::default()));
        removed
    }

    fn freeze(&self) -> Vec<FrozenGroup> {
        let used = self.all().filter(|(_, entry)| !entry.state.sessions.is_empty());
        used.map(|(bound, entry)| FrozenGroup::new(bound.parent, bound.group, &entry.state)).collect()
    }
}

#[derive(Debug)]
pub(crate) struct LiteTable {
    groups: Mutex<LiteGroups>,
    /// The consumer groups' settings, which name their parent topics.
    pub(super) configs: Arc<GroupTable>,
    pub(super) timer_wakeup: Notify,
    runtime: Runtime,
}

impl LiteTable {
    pub(super) fn new(configs: &Arc<GroupTable>, runtime: &Runtime) -> Self {
        let groups = LiteGroups {
            parents: BTreeMap::new(),
            totals: SessionTotals::default(),
            leader_since: ClockReading { at: runtime.now(), ms: runtime.unix_ms() },
            wakes_at_ms: i64::MAX,
            revision: 0,
            unsaved: None,
        };
        let (configs, runtime) = (Arc::clone(configs), runtime.clone());
        Self { groups: Mutex::new(groups), configs, timer_wakeup: Notify::new(), runtime }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, LiteGroups> {
        self.groups.lock()
    }

    pub(super) fn now(&self) -> ClockReading {
        ClockReading { at: self.runtime.now(), ms: self.runtime.unix_ms() }
    }

    /// Wakes the timer task if this group has an earlier timer.
    pub(super) fn schedule_wakeup(&self, groups: &mut LiteGroups, bound: BoundGroup<'_>) {
        let next = groups.get(bound).and_then(|entry| entry.dispatch.next_timer_ms());
        if let Some(next) = next.filter(|next| *next < groups.wakes_at_ms) {
            groups.wakes_at_ms = next;
            self.timer_wakeup.notify_one();
        }
    }

    /// Marks a session as ready because its lite topic has a new message.
    pub(super) fn arrived(&self, parent: &str, name: &str) {
        let mut groups = self.lock();
        let entries = groups.parents.get_mut(parent).into_iter().flat_map(BTreeMap::values_mut);
        for LiteGroupEntry { state, dispatch } in
            entries.filter(|entry| !entry.dispatch.ready_queues.is_empty())
        {
            match state.sessions.get_key_value(name) {
                // The timer will requeue the session. A delivery from an expired lite topic may have no timer any more.
                Some((name, _)) if dispatch.has_timer(name) => {}
                Some((name, session)) => dispatch.push(name, session),
                None => dispatch.push(&name.into(), &LiteSession::default()),
            }
        }
    }

    /// GET_ALL_LITE_GROUPS: a page of the table, for a slave. Sessions are independent, so the pages need no common
    /// snapshot.
    pub(super) fn page(self: &Arc<Self>, request: &Request) -> HandlerResult {
        if !self.is_used() {
            return Ok(RemotingCommand::response(ResponseCode::QueryNotFound));
        }
        let (groups, all) = (self.lock(), ShardedMap::<()>::SHARD_RANGE.end);
        let requested_page = request.command.ext_fields.get(trireme_fields::NEXT_PAGE);
        let from: usize = requested_page.and_then(|page| page.parse().ok()).unwrap_or(0).min(all);
        let to = all.min(from + all.div_ceil(groups.totals.bytes / PAGE_BYTES + 1));
        let frozen = groups.freeze();
        drop(groups);
        let page = success().with_body(encode_page(frozen, from..to));
        Ok(if to < all { page.with_ext(trireme_fields::NEXT_PAGE, &to.to_string()) } else { page })
    }

    /// Drops the leader-only state, and wakes the waiting receives.
    pub(super) fn reset_leader_state(&self) {
        let mut groups = self.lock();
        groups.all_mut().for_each(|entry| entry.dispatch = GroupDispatch::default());
        groups.leader_since = self.now();
    }
}

impl Table for LiteTable {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        let (operation, parent, group): (LiteOperation, String, String) = decode(TABLE, change)?;
        let bound = BoundGroup { parent: &parent, group: &group };
        let mut groups = self.lock();
        let LiteGroupEntry { state, dispatch } = groups.get_or_add(bound);
        let before = state.totals;
        state.apply(operation, &mut |name, session| dispatch.reschedule(name, session));
        let after = state.totals;
        groups.totals.replace(before, after);
        self.schedule_wakeup(&mut groups, bound);
        groups.revision += 1;
        groups.unsaved.take_if(|(_, bytes)| *bytes > UNSAVED_BYTES_MAX);
        if let Some((unsaved, bytes)) = &mut groups.unsaved {
            unsaved.push(Change { table: TABLE, bytes: change.to_vec() });
            *bytes += change.len();
        }
        Ok(Vec::new())
    }

    fn remove_deleted(&self, deleted: DeletedObject<'_>) {
        let mut groups = self.lock();
        let should_remove = |bound: BoundGroup<'_>, _: &LiteGroupEntry| {
            deleted == DeletedObject::Topic(bound.parent) || deleted == DeletedObject::Group(bound.group)
        };
        let removed = groups.remove(should_remove);
        if removed.iter().any(|entry| !entry.state.sessions.is_empty()) {
            groups.revision += 1;
            groups.unsaved = None;
        }
        drop(groups);
    }

    fn snapshot(&self) -> Vec<u8> {
        let frozen = self.lock().freeze();
        encode_groups(frozen)
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        let restored = decode_groups(snapshot)?;
        let mut groups = self.lock();
        let removed = groups.remove(|_, _| true);
        for ((parent, group), state) in restored {
            groups.totals.replace(SessionTotals::default(), state.totals);
            groups.get_or_add(BoundGroup { parent: &parent, group: &group }).state = state;
        }
        groups.revision += 1;
        groups.unsaved = None;
        drop((groups, removed));
        Ok(())
    }

    fn digest(&self) -> Digest {
        let groups = self.lock();
        let used = groups.all().filter(|(_, entry)| !entry.state.sessions.is_empty());
        used.map(|(BoundGroup { parent, group }, entry)| {
            let Digest { hash, size } = entry.state.totals.digest;
            Digest { size, ..Digest::from_offset(&[parent, group], 0, hash) }
        })
        .sum()
    }

    fn freeze(&self) -> Option<FrozenTable> {
        let frozen = self.lock().freeze();
        Some(Box::new(move || encode_groups(frozen)))
    }

    fn file(&self) -> Option<&dyn TableFile> {
        Some(self)
    }
}

impl TableFile for LiteTable {
    fn name(&self) -> &'static str {
        "liteGroups.jsonl"
    }

    fn slave_sync_request_code(&self) -> Option<RequestCode> {
        Some(RequestCode::GetAllLiteGroups)
    }

    fn is_optional(&self) -> bool {
        true
    }

    fn persistence(&self) -> Persistence {
        Persistence::Periodic
    }

    /// Persisted before the response: a client resends subscriptions only every 30 s, and an operator does not repeat a reset.
    fn is_write_ahead(&self, change: &[u8]) -> bool {
        is_subscription(change) || is_reset(change)
    }

    fn is_used(&self) -> bool {
        self.revision() > 0
    }

    fn flush_interval(&self, _config: &Config) -> Duration {
        SAVE_INTERVAL
    }

    /// Also restarts the journal, so that no operation is applied twice.
    fn text(&self) -> Vec<u8> {
        let frozen = {
            let mut groups = self.lock();
            groups.unsaved = Some(Default::default());
            groups.freeze()
        };
        encode_groups(frozen)
    }

    fn take_unsaved(&self, bytes_max: usize) -> Option<Vec<Change>> {
        let (changes, bytes) = self.lock().unsaved.as_mut().map(std::mem::take)?;
        (bytes <= bytes_max).then_some(changes)
    }

    fn revision(&self) -> u64 {
        self.lock().revision
    }

    fn load(&self, text: &[u8]) -> Result<bool, StateError> {
        self.restore(text).map(|()| true)
    }
}
