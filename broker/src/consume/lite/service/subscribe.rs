//! LITE_SUBSCRIPTION_CTL: changes the sets of lite topics that clients subscribe to.
//!
//! Only differences go through the log: a client that repeats its set costs no entry.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::body::{
    Body, LiteSubscription, LiteSubscriptionAction as Action, LiteSubscriptionCtlRequestBody, OffsetOption,
    OffsetOptionType,
};
use protocol::light_queue;
use store::TimeBoundary;

use super::{LiteService, TABLE_FULL, has_capacity};
use crate::clients::check_name;
use crate::consume::lite::change::{BoundGroup, JoinPolicy, LiteOperation};
use crate::consume::lite::session::{LiteProgress, progress_at};
use crate::error::BrokerError;
use crate::log::{LogError, fence};
use crate::metadata::consumer_group::LiteGroup;
use crate::request::{HandlerResult, Request, read_in_pool, success, unsigned};

/// The most names in one request, whatever the group's quota.
const NAMES_MAX: usize = 100_000;
/// The most names in one change. Applying a change blocks the thread that also runs elections.
const NAME_BATCH_MAX: usize = 1_000;
/// The most clients of a group that subscribe to one lite topic.
const SUBSCRIBERS_MAX: usize = 1_000;

pub(super) async fn handle_subscription_ctl(service: Arc<LiteService>, request: Request) -> HandlerResult {
    let none = || BrokerError::LiteRefused { what: "the request has no subscription".to_owned() };
    let body = Some(request.body()).filter(|body| !body.is_empty()).ok_or_else(none)?;
    let subscriptions = LiteSubscriptionCtlRequestBody::decode(body)?.subscription_set;
    let names: usize = subscriptions.iter().map(|one| one.lite_topic_set.len().max(1)).sum();
    if names > NAMES_MAX {
        return Err(BrokerError::LiteQuotaExceeded { what: "lite topics in one request", max: NAMES_MAX });
    } else if names == 0 {
        return Err(none());
    }
    // Read barrier first: a request that looks like a no-op here may not be one at a newer leader.
    fence(&*service.parts.writer.log).await?;
    for subscription in &subscriptions {
        check_name("clientId", &subscription.client_id)?;
        service.parts.clients.record_lite_consumer(&subscription.client_id, &request.caller);
        service.subscribe(subscription).await?;
    }
    Ok(success())
}

#[derive(Debug, Default)]
struct SubscriptionDiff {
    added: Vec<String>,
    removed: Vec<String>,
    /// If the group allows one subscriber per lite topic (`is_exclusive`): the other subscribers of the requested ones.
    contenders: Vec<(Arc<str>, String)>,
}

impl LiteService {
    async fn subscribe(&self, requested: &LiteSubscription) -> Result<(), BrokerError> {
        let (bound, client) =
            (BoundGroup { parent: &requested.topic, group: &requested.group }, &*requested.client_id);
        if requested.action == Action::CompleteRemove {
            return Ok(self.remove_client(bound, client).await?);
        }
        let lite = match self.check_consumer(bound, client) {
            Err(BrokerError::ConsumeDisabled { .. }) if requested.action == Action::PartialRemove => {
                self.group(bound.group)?.1
            }
            Err(error @ BrokerError::ConsumeDisabled { .. }) => {
                return Err(BrokerError::LiteRefused { what: error.to_string() });
            }
            checked => checked?.1,
        };
        if lite.is_wildcard && requested.action != Action::CompleteAdd {
            let what = format!(
                "group {} reads all lite topics (lite.sub.wildcard), and has no subscriptions",
                bound.group
            );
            return Err(BrokerError::LiteRefused { what });
        }
        let SubscriptionDiff { added, removed, contenders } =
            self.diff_subscription(bound, &lite, requested)?;
        let resets = requested.action == Action::PartialRemove && lite.resets_at_unsubscribe;
        self.unsubscribe(bound, client, &removed, resets).await?;
        let joining = match requested.action {
            _ if !lite.is_exclusive => JoinPolicy::Shares,
            Action::PartialAdd => JoinPolicy::Evicts(lite.resets_at_eviction),
            _ => JoinPolicy::Yields,
        };
        // Set the offset before subscribing, so that nothing is delivered from the old offset. An eviction that resets the group
        // would overwrite it, so then set it last.
        let option = requested.offset_option.as_ref().filter(|_| requested.action == Action::PartialAdd);
        let is_option_last = joining == JoinPolicy::Evicts(true) && !contenders.is_empty();
        self.apply_offset_option(option.filter(|_| !is_option_last), bound, &requested.lite_topic_set)
            .await?;
        for names in added.chunks(NAME_BATCH_MAX) {
            let operation =
                LiteOperation::Subscribe { client: client.to_owned(), names: names.to_vec(), joining };
            self.change(bound.change(&operation)).await?;
        }
        self.apply_offset_option(option.filter(|_| is_option_last), bound, &requested.lite_topic_set).await?;
        for (contender, name) in contenders {
            let loser = if joining == JoinPolicy::Yields { client } else { &contender };
            self.parts.clients.notify_unsubscribe_lite(bound.group, loser, &name);
        }
        Ok(())
    }

    /// Compares a request with the client's set, and checks the limits.
    fn diff_subscription(
        &self,
        bound: BoundGroup<'_>,
        lite: &LiteGroup,
        requested: &LiteSubscription,
    ) -> Result<SubscriptionDiff, BrokerError> {
        let client = &*requested.client_id;
        let mut names: BTreeSet<&str> = requested.lite_topic_set.iter().map(String::as_str).collect();
        if requested.action == Action::PartialAdd {
            names.iter().try_for_each(|name| light_queue::validate_lite_topic(name))?;
        }
        // Ignore invalid names: no message has one, and the client's other subscriptions must still work.
        names.retain(|name| light_queue::validate_lite_topic(name).is_ok() && !lite.is_wildcard);
        let mut groups = self.table().lock();
        self.touch_consumer(&mut groups, bound, client)?;
        let (Some(entry), mut diff) = (groups.get(bound), SubscriptionDiff::default()) else {
            return Ok(SubscriptionDiff::default());
        };
        let none = BTreeSet::new();
        let known = entry.state.clients.get(client).map_or(&none, |known| &known.names);
        match requested.action {
            Action::PartialRemove => {
                diff.removed
                    .extend(names.iter().filter(|name| known.contains(**name)).map(|name| name.to_string()));
                return Ok(diff);
            }
            Action::CompleteAdd => {
                diff.removed.extend(
                    known.iter().filter(|name| !names.contains(&***name)).map(|name| name.to_string()),
                );
            }
            Action::PartialAdd | Action::CompleteRemove => {}
        }
        let (evicts, mut new) = (lite.is_exclusive && requested.action == Action::PartialAdd, 0);
        for name in names {
            let is_new = !known.contains(name);
            if !is_new && !evicts {
                continue;
            }
            let subscribers = entry.state.session(name).subscribers();
            if is_new && subscribers.len() >= SUBSCRIBERS_MAX && !lite.is_exclusive {
                return Err(BrokerError::LiteQuotaExceeded {
                    what: "subscribers of one lite topic",
                    max: SUBSCRIBERS_MAX,
                });
            }
            let contenders = subscribers.iter().filter(|id| lite.is_exclusive && ***id != *client);
            let before = diff.contenders.len();
            diff.contenders.extend(contenders.map(|id| (Arc::clone(id), name.to_owned())));
            let has_contender = diff.contenders.len() > before;
            let is_added = if has_contender { evicts } else { is_new };
            if is_added {
                diff.added.push(name.to_owned());
                new += usize::from(is_new);
            }
        }
        let grows = new > diff.removed.len();
        if grows && known.len() + new - diff.removed.len() > lite.client_quota {
            let what = "lite topics for one client (lite.sub.client.quota)";
            return Err(BrokerError::LiteQuotaExceeded { what, max: lite.client_quota });
        }
        let max = self.parts.config.get().broker.lite_subscriptions_max;
        let removed_count = diff.removed.len() + if evicts { diff.contenders.len() } else { 0 };
        if new > removed_count {
            if !has_capacity(&groups) {
                return Err(TABLE_FULL);
            }
            if groups.totals.subscriptions + new - removed_count > max {
                return Err(BrokerError::LiteQuotaExceeded {
                    what: "subscriptions (maxLiteSubscriptionCount)",
                    max,
                });
            }
        }
        Ok(diff)
    }

    async fn unsubscribe(
        &self,
        bound: BoundGroup<'_>,
        client: &str,
        names: &[String],
        resets: bool,
    ) -> Result<(), LogError> {
        for names in names.chunks(NAME_BATCH_MAX) {
            let operation =
                LiteOperation::Unsubscribe { client: client.to_owned(), names: names.to_vec(), resets };
            self.change(bound.change(&operation)).await?;
        }
        Ok(())
    }

    /// Removes a client's subscriptions. The messages that it holds stay invisible.
    pub(super) async fn remove_client(&self, bound: BoundGroup<'_>, client: &str) -> Result<(), LogError> {
        let names: Vec<String> = {
            let mut groups = self.table().lock();
            let Some(entry) = groups.get_mut(bound) else { return Ok(()) };
            entry.dispatch.consumers.remove(client);
            entry.dispatch.ready_queues.remove(client).inspect(|ready| ready.wakeup.notify_waiters());
            let names = entry.state.clients.get(client).into_iter().flat_map(|known| &known.names);
            names.map(|name| name.to_string()).collect()
        };
        self.unsubscribe(bound, client, &names, false).await
    }

    async fn apply_offset_option(
        &self,
        option: Option<&OffsetOption>,
        bound: BoundGroup<'_>,
        names: &[String],
    ) -> Result<(), BrokerError> {
        let Some(option) = option else { return Ok(()) };
        for name in names {
            if let Some(to) = self.target_progress(option, bound, name).await? {
                self.change(bound.change(&LiteOperation::Move(vec![(name.clone(), None, to)]))).await?;
            }
        }
        Ok(())
    }

    /// The progress that an option selects; `None` if the group is already there.
    async fn target_progress(
        &self,
        option: &OffsetOption,
        bound: BoundGroup<'_>,
        name: &str,
    ) -> Result<Option<LiteProgress>, BrokerError> {
        let (store, full) = (Arc::clone(&self.parts.writer.store), light_queue::queue_of(bound.parent, name));
        let queue = store.light().get(&full);
        let progress =
            self.table().lock().get(bound).and_then(|entry| Some(entry.state.sessions.get(name)?.progress));
        let current =
            queue.zip(progress).and_then(|(queue, progress)| progress.resume_offset(queue.first_position));
        let offset = match (option.kind, option.value) {
            // The policies: 0 keeps the offset, 1 is the first message, 2 is the end.
            (OffsetOptionType::Policy, 0) => return Ok(None),
            (OffsetOptionType::Policy, 1) => 0,
            (OffsetOptionType::Policy, 2) => u64::MAX,
            (OffsetOptionType::Policy, value) | (_, value @ ..0) => {
                let allowed = "0, 1 or 2 for a policy, otherwise 0 or more";
                return Err(BrokerError::Parameter {
                    name: "offsetOption",
                    value: value.to_string(),
                    allowed,
                });
            }
            (OffsetOptionType::Offset, offset) => unsigned(offset),
            (OffsetOptionType::TailN, count) => current.unwrap_or(0).saturating_sub(unsigned(count)),
            (OffsetOptionType::Timestamp, ms) => {
                let search = move || store.offset_by_time(&full, 0, ms, TimeBoundary::Lower);
                read_in_pool(&self.parts.readers, 0, search).await?
            }
        };
        let Some(queue) = queue else { return Ok(None) };
        let to = progress_at(offset.max(queue.first), &queue);
        Ok((to.offset != current.unwrap_or(queue.first)).then_some(to))
    }
}
