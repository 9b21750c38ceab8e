//! Looks up the configuration of consumer groups, which each broker name stores separately.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use grpc::messages::Code;
use parking_lot::Mutex;
use protocol::body::{Body, SubscriptionGroupConfig};
use protocol::header::GetSubscriptionGroupConfigRequestHeader;
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use super::super::status::{CallResult, refused, status_from_response};
use super::{ClusterView, TopicRoute, Upstream};
use crate::metadata::consumer_group::Group;

const CACHE_TTL: Duration = Duration::from_secs(3);
const GROUPS_MAX: usize = 10_000;

/// Groups fetched from remote brokers, by broker name and group.
#[derive(Debug, Default)]
pub(super) struct GroupCache(Mutex<HashMap<GroupKey, (Instant, Arc<Group>)>>);

type GroupKey = (Arc<str>, Box<str>);

impl ClusterView {
    /// The configuration of a group on the first of `brokers` that has it. A follower without the group queries its
    /// leader: with the defaults, a client would consume an ordered group's messages in parallel.
    ///
    /// For a broker name that is down, the last cached value is used. The lookup fails only if no broker name responds.
    pub(in crate::grpc) async fn group(
        &self,
        name: &str,
        brokers: &[Arc<Upstream>],
    ) -> CallResult<Option<Arc<Group>>> {
        self.find_group(name, brokers, false).await
    }

    /// Like [`Self::group`], on the broker names of a route. For a FIFO topic, fails if the group is not found while a
    /// broker name is down: that name probably has it, as an ordered group.
    pub(in crate::grpc) async fn group_for_route(
        &self,
        name: &str,
        route: &TopicRoute,
    ) -> CallResult<Option<Arc<Group>>> {
        self.find_group(name, &route.brokers(), route.topic.message_type() == Some("FIFO")).await
    }

    async fn find_group(
        &self,
        name: &str,
        brokers: &[Arc<Upstream>],
        needs_all: bool,
    ) -> CallResult<Option<Arc<Group>>> {
        if let Some(group) = self.cached_group(name, brokers.iter()) {
            return Ok(Some(group));
        }
        let may_have_it = |broker: &&Arc<Upstream>| match broker.serving_local_broker() {
            Some(replica) => replica.parts.log.replica().is_some() && !replica.parts.log.has_lease(),
            None => true,
        };
        let (ready, others): (Vec<_>, Vec<_>) =
            brokers.iter().filter(may_have_it).partition(|broker| broker.is_ready());
        let (mut has_response, mut failure) = (ready.len() + others.len() < brokers.len(), None);
        for broker in ready.into_iter().chain(others) {
            if has_response && !needs_all && !broker.may_be_reachable() {
                continue;
            }
            match self.query_group(name, broker).await {
                Ok(None) => has_response = true,
                Ok(found) => return Ok(found),
                Err(status) => failure = Some(status),
            }
        }
        let cache = self.groups.0.lock();
        let last = brokers.iter().find_map(|broker| cache.get(&(Arc::clone(broker.name()), name.into())));
        match failure {
            Some(status) if !has_response || needs_all && last.is_none() => Err(status),
            _ => Ok(last.map(|(_, group)| Arc::clone(group))),
        }
    }

    /// The configuration of a group on the broker names of a route, if it is local or cached.
    pub(in crate::grpc) fn cached_group_for_route(
        &self,
        name: &str,
        route: &TopicRoute,
    ) -> Option<Arc<Group>> {
        self.cached_group(name, route.entries.iter().map(|entry| &entry.broker))
    }

    fn cached_group<'a>(
        &self,
        name: &str,
        mut brokers: impl Iterator<Item = &'a Arc<Upstream>> + Clone,
    ) -> Option<Arc<Group>> {
        // Prefer a lite or ordered configuration: a broker name added later auto-creates the group with defaults.
        let local = brokers.clone().filter_map(|broker| broker.replica()?.parts.groups.get(name));
        let local = local.min_by_key(|group| (group.lite().is_none(), !group.config.consume_message_orderly));
        local.or_else(|| {
            let (cache, now) = (self.groups.0.lock(), self.runtime.now());
            brokers.find_map(|broker| {
                let (fetched_at, group) = cache.get(&(Arc::clone(broker.name()), name.into()))?;
                (now < *fetched_at + CACHE_TTL).then(|| Arc::clone(group))
            })
        })
    }

    async fn query_group(&self, name: &str, broker: &Arc<Upstream>) -> CallResult<Option<Arc<Group>>> {
        let header = GetSubscriptionGroupConfigRequestHeader { group: name.into() };
        let request = RemotingCommand::request_with(RequestCode::GetSubscriptionGroupConfig, &header);
        let response = broker.query(request).await?;
        let unavailable =
            [ResponseCode::SystemBusy, ResponseCode::ServiceNotAvailable, ResponseCode::SystemError];
        if unavailable.iter().any(|code| *code == response.code) {
            return Err(status_from_response(&response));
        }
        if ResponseCode::Success != response.code {
            self.groups.0.lock().remove(&(Arc::clone(broker.name()), name.into()));
            return Ok(None);
        }
        let group = match SubscriptionGroupConfig::decode(&response.body) {
            Ok(config) => Arc::new(Group::new(config)),
            Err(error) => return refused(Code::InternalServerError, format!("group {name}: {error}")),
        };
        let mut cache = self.groups.0.lock();
        if cache.len() >= GROUPS_MAX {
            cache.clear();
        }
        cache.insert((Arc::clone(broker.name()), name.into()), (self.runtime.now(), Arc::clone(&group)));
        Ok(Some(group))
    }
}
