//! The service for lite consumers: shared validation, proposals to the log, and background tasks.

pub(super) mod acknowledge;
pub(super) mod expiry;
mod reading;
pub(super) mod receive;
mod replay;
mod subscribe;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use daemon::Tasks;
use protocol::{RequestCode, perm};
use runtime::BlockingPool;

use super::change::BoundGroup;
use super::dispatch::ConsumerActivity;
use super::feature::LiteFeature;
use super::table::{LiteGroups, LiteTable};
use crate::clients::{Clients, check_name};
use crate::config::LiveConfig;
use crate::consume::pop::InFlightState;
use crate::error::BrokerError;
use crate::feature::Features;
use crate::log::{self, LogError, OnApplied};
use crate::metadata::consumer_group::{Group, LiteGroup, require_light_queues};
use crate::metadata::consumer_offset::OffsetTable;
use crate::metadata::topic::TopicTable;
use crate::produce::{MessageWriter, SendBackService};
use crate::request::{Access, HandlerSpec, Reply, Request, Runner};
use crate::state::Change;
use crate::stats::Stats;

/// The most clients of one group that a leader keeps track of.
const CONSUMERS_MAX: usize = 100_000;
/// The size limit for all sessions (a group's state in one lite topic). They must fit into a Raft snapshot, together with the
/// end offsets of all lite topics.
const TABLE_BYTES_MAX: usize = 384 << 20;
/// The longest sleep while there are timers: the wall clock may jump.
const TIMER_SLEEP_MAX_MS: i64 = 1_000;
/// The most timers of a group that are handled while the table is locked.
const TIMER_BATCH_MAX: usize = 1_000;

#[derive(Debug)]
pub(crate) struct LiteParts {
    pub(crate) feature: Arc<LiteFeature>,
    pub(crate) in_flight: Arc<InFlightState>,
    pub(crate) writer: Arc<MessageWriter>,
    pub(crate) topics: Arc<TopicTable>,
    /// The offsets of groups that pull lite topics.
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) features: Features,
    pub(crate) clients: Arc<Clients>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) dead_letters: Arc<SendBackService>,
    /// Threads that read messages.
    pub(crate) readers: Arc<BlockingPool>,
    pub(crate) tasks: tokio::runtime::Handle,
}

#[derive(Debug)]
pub(crate) struct LiteService {
    pub(super) parts: LiteParts,
    /// The number of receives that wait.
    pub(super) held_count: AtomicUsize,
}

impl LiteService {
    /// Starts the background tasks, which end with `tasks`.
    pub(crate) fn start(parts: LiteParts, tasks: &Tasks) -> Arc<Self> {
        let service = Arc::new(Self { parts, held_count: AtomicUsize::new(0) });
        service.parts.feature.service.get_or_init(|| Arc::downgrade(&service));
        tasks.spawn_until_stopped(
            "invisible times of lite groups",
            fire_timers(Arc::clone(&service.parts.feature.table)),
        );
        tasks.spawn_until_stopped("expiry of lite topics", expiry::expire_lite_topics(Arc::clone(&service)));
        tasks.spawn_until_stopped(
            "expiry of lite subscriptions",
            expiry::expire_clients(Arc::clone(&service)),
        );
        service
    }

    /// The requests that only lite consumers send.
    pub(crate) fn handlers(self: &Arc<Self>) -> Vec<HandlerSpec> {
        let (change, long_poll_field) = (Access::Change, "pollTime");
        vec![
            HandlerSpec::new(RequestCode::PopLiteMessage, change, Runner::deferred(self, Self::pop))
                .held(long_poll_field)
                .with_undo(receive::undo),
            HandlerSpec::new(
                RequestCode::LiteSubscriptionCtl,
                change,
                Runner::task(self, subscribe::handle_subscription_ctl),
            ),
            HandlerSpec::new(RequestCode::LiteLeases, change, Runner::worker(self, acknowledge::leases)),
            HandlerSpec::new(
                RequestCode::GetAllLiteGroups,
                Access::Read,
                Runner::worker(&self.parts.feature.table, LiteTable::page),
            ),
        ]
    }

    fn pop(self: &Arc<Self>, request: Request, reply: Reply) {
        let group = request.command.ext_fields.get("consumerGroup").unwrap_or_default();
        match self.parts.clients.check_namespace(group, &request.command) {
            Ok(()) => receive::pop(self, request, reply),
            Err(error) => reply.respond(Err(error)),
        }
    }

    pub(super) fn table(&self) -> &LiteTable {
        &self.parts.feature.table
    }

    pub(super) fn group(&self, name: &str) -> Result<(Arc<Group>, LiteGroup), BrokerError> {
        let unknown = || BrokerError::GroupUnknown { group: name.chars().take(255).collect() };
        let group = self.table().configs.get(name).ok_or_else(unknown)?;
        let lite = group.lite().cloned().ok_or_else(|| BrokerError::NotLite {
            what: format!("group {name} is not a lite group: set its attribute lite.bind.topic"),
        })?;
        Ok((group, lite))
    }

    /// Returns the group and its lite settings, if it may consume the parent topic now.
    pub(super) fn check_consumer(
        &self,
        bound: BoundGroup<'_>,
        client: &str,
    ) -> Result<(Arc<Group>, LiteGroup), BrokerError> {
        let BoundGroup { parent, group: name } = bound;
        let (config, writer) = (self.parts.config.get(), &self.parts.writer);
        check_name("clientId", client)?;
        if client.is_empty() {
            return Err(BrokerError::Parameter { name: "clientId", value: String::new(), allowed: "a name" });
        }
        if !perm::is_readable(config.broker.broker_permission) {
            return Err(BrokerError::BrokerNotReadable);
        }
        let unknown = || BrokerError::TopicUnknown { topic: parent.chars().take(255).collect() };
        let topic = self.parts.topics.get(parent).ok_or_else(unknown)?;
        if !topic.is_readable() {
            return Err(BrokerError::TopicNotReadable { topic: parent.to_owned() });
        }
        writer.store.light().check_covers_whole_log()?;
        // Accepted messages stay readable after light queues are disabled or the topic's type changes.
        if writer.store.light().lite_topic_count(parent) == 0 {
            if !topic.is_lite() {
                let what = format!("topic {parent} is not a parent of lite topics: set message.type=LITE");
                return Err(BrokerError::NotLite { what });
            }
            require_light_queues(&config)?;
        }
        let (group, lite) = self.group(name)?;
        if !group.config.consume_enable {
            return Err(BrokerError::ConsumeDisabled { group: name.to_owned() });
        }
        if lite.parent != parent {
            let what = format!("group {name} is bound to topic {}, not to {parent}", lite.parent);
            return Err(BrokerError::NotLite { what });
        }
        if self.table().configs.read().is_forbidden(name, parent) {
            return Err(BrokerError::GroupForbidden { group: name.to_owned(), topic: parent.to_owned() });
        }
        Ok((group, lite))
    }

    /// Fails without the leader lease, because state in memory may then be stale.
    pub(super) fn check_leader_lease(&self) -> Result<(), BrokerError> {
        if self.parts.writer.log.has_lease() {
            Ok(())
        } else {
            Err(LogError::NotLeader { leader: None }.into())
        }
    }

    /// Records that a client is alive.
    pub(super) fn touch_consumer<'a>(
        &self,
        groups: &'a mut LiteGroups,
        bound: BoundGroup<'_>,
        client: &str,
    ) -> Result<&'a mut ConsumerActivity, BrokerError> {
        let (consumers, now) = (&mut groups.get_or_add(bound).dispatch.consumers, self.table().now());
        if consumers.len() >= CONSUMERS_MAX && !consumers.contains_key(client) {
            return Err(BrokerError::LimitReached { what: "clients of one lite group", max: CONSUMERS_MAX });
        }
        let consumer = consumers.entry(client.into()).or_insert_with(|| ConsumerActivity {
            last_seen_at: now.at,
            last_access_ms: 0,
            last_consume_ms: 0,
        });
        (consumer.last_seen_at, consumer.last_access_ms) = (now.at, now.ms);
        Ok(consumer)
    }

    pub(super) fn propose(&self, change: Change, done: OnApplied) {
        self.parts.writer.log.propose(&[change], done);
    }

    /// Commits a change, and waits until it is applied here.
    pub(super) async fn change(&self, change: Change) -> Result<(), LogError> {
        log::commit_changes(&*self.parts.writer.log, &[change]).await
    }
}

/// Whether another session fits into the table.
pub(super) fn has_capacity(groups: &LiteGroups) -> bool {
    groups.totals.bytes < TABLE_BYTES_MAX
}

pub(super) const TABLE_FULL: BrokerError = BrokerError::LimitReached {
    what: "bytes of subscriptions and offsets of lite groups; delete unused groups, or let lite topics expire",
    max: TABLE_BYTES_MAX,
};

/// Requeues the sessions whose messages may be visible again.
async fn fire_timers(table: Arc<LiteTable>) {
    loop {
        let now_ms = table.now().ms;
        let next_ms = {
            let mut groups = table.lock();
            for entry in groups.all_mut() {
                for _ in 0..TIMER_BATCH_MAX {
                    let Some(name) = entry.dispatch.take_due(now_ms) else { break };
                    entry.dispatch.push(&name, entry.state.session(&name));
                }
            }
            let next_ms = groups.all().filter_map(|(_, entry)| entry.dispatch.next_timer_ms()).min();
            groups.wakes_at_ms = next_ms.unwrap_or(i64::MAX);
            next_ms
        };
        let earlier = table.timer_wakeup.notified();
        match next_ms.map(|at_ms| at_ms.saturating_sub(now_ms).clamp(1, TIMER_SLEEP_MAX_MS)) {
            Some(ms) => _ = tokio::time::timeout(Duration::from_millis(ms.unsigned_abs()), earlier).await,
            None => earlier.await,
        }
    }
}
