//! QUERY_ASSIGNMENT: server-side rebalancing, which tells a consumer its queues and whether to pop or pull them. Also the admin
//! requests that set and list this *request mode*.
//!
//! Source of the rules: RocketMQ `QueryAssignmentProcessor`.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::body::{
    Body, MessageModel, MessageQueue, MessageQueueAssignment, QueryAssignmentRequestBody,
    QueryAssignmentResponseBody, SetMessageRequestModeRequestBody,
};
use protocol::{RequestCode, average_share, perm, topic};

use super::modes::{POP, RequestModes, SetMode};
use crate::clients::{Clients, check_name};
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::log::{BrokerLog, commit_changes};
use crate::metadata::name_server::TopicRouteCache;
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, header_and_body, success};

/// The most group and topic pairs with a configured request mode.
const MODES_MAX: usize = 100_000;
const MODES_ALLOWED: &str = "at most 100,000 group and topic pairs with a request mode";
/// Allows a consumer to pop from any queue of a broker.
const ANY_QUEUE: i32 = -1;

#[derive(Debug)]
pub(crate) struct AssignmentRequests {
    pub(crate) modes: Arc<RequestModes>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) routes: TopicRouteCache,
    pub(crate) log: Arc<dyn BrokerLog>,
}

pub(super) fn handlers(assignments: &Arc<AssignmentRequests>) -> Vec<HandlerSpec> {
    vec![
        HandlerSpec::new(RequestCode::QueryAssignment, Access::Read, Runner::task(assignments, query))
            .without_read_barrier(),
        HandlerSpec::new(
            RequestCode::SetMessageRequestMode,
            Access::Change,
            Runner::task(assignments, set_mode),
        )
        .audited(header_and_body),
        HandlerSpec::new(
            RequestCode::GetAllMessageRequestMode,
            Access::Read,
            Runner::inline(assignments, all_modes),
        ),
    ]
}

async fn set_mode(service: Arc<AssignmentRequests>, request: Request) -> HandlerResult {
    let mode = SetMessageRequestModeRequestBody::decode(request.body())?;
    if mode.topic.starts_with(topic::RETRY_PREFIX) {
        return Err(BrokerError::RetryTopicMode);
    }
    check_name("topic", &mode.topic)?;
    check_name("consumerGroup", &mode.consumer_group)?;
    let (topic, group) = (&mode.topic, &mode.consumer_group);
    if service.modes.count() >= MODES_MAX && service.modes.get(topic, group).is_none() {
        let value = group.clone();
        return Err(BrokerError::Parameter { name: "consumerGroup", value, allowed: MODES_ALLOWED });
    }
    commit_changes(&*service.log, &[SetMode(mode).into()]).await?;
    Ok(success())
}

fn all_modes(service: &Arc<AssignmentRequests>, _request: &Request) -> HandlerResult {
    Ok(success().with_body(service.modes.body().encode()))
}

async fn query(service: Arc<AssignmentRequests>, request: Request) -> HandlerResult {
    let body = QueryAssignmentRequestBody::decode(request.body())?;
    let mode = service.modes.effective(&service.config.get(), &body.topic, &body.consumer_group);
    let queues = service.assign(&body, &mode).await?;
    let assignment = |queue| MessageQueueAssignment {
        message_queue: Some(queue),
        mode: mode.mode.clone(),
        ..MessageQueueAssignment::default()
    };
    let message_queue_assignments = queues.map(|queues| queues.into_iter().map(assignment).collect());
    Ok(success().with_body(QueryAssignmentResponseBody { message_queue_assignments }.encode()))
}

impl AssignmentRequests {
    /// The queues of one consumer. `None` when this broker cannot know them: no name server has a route of the topic, or no member
    /// of the group has sent a heartbeat here.
    async fn assign(
        &self,
        body: &QueryAssignmentRequestBody,
        mode: &SetMessageRequestModeRequestBody,
    ) -> Result<Option<Vec<MessageQueue>>, BrokerError> {
        let strategy = AllocateStrategy::from_name(body.strategy_name.as_deref().unwrap_or_default())?;
        let Some(queues) = self.queues_of(&body.topic).await else { return Ok(None) };
        if body.message_model == MessageModel::Broadcasting || !self.config.get().broker.server_load_balancer
        {
            return Ok(Some(queues));
        }
        self.clients.wait_for_consumers_of_peers().await?;
        let members = self.clients.read().member_ids(&body.consumer_group);
        if members.is_empty() {
            return Ok(None);
        }
        Ok(Some(if mode.mode == POP {
            allocate_shared(&queues, &members, &body.client_id, strategy, mode.pop_share_queue_num)
        } else {
            strategy.allocate(&queues, &members, &body.client_id)
        }))
    }

    /// Every readable queue of a topic, of all brokers, in RocketMQ's order; `None` when no name server knows the topic.
    async fn queues_of(&self, topic: &str) -> Option<Vec<MessageQueue>> {
        let route = self.routes.get(topic).await?;
        let readable = route.queue_datas.iter().filter(|data| perm::is_readable(data.perm));
        let queues = readable.flat_map(|data| {
            (0..data.read_queue_nums).map(|queue_id| MessageQueue {
                topic: topic.to_owned(),
                broker_name: data.broker_name.clone(),
                queue_id,
            })
        });
        let mut queues: Vec<MessageQueue> = queues.collect();
        queues.sort_by(|one, other| {
            (&one.broker_name, one.queue_id).cmp(&(&other.broker_name, other.queue_id))
        });
        Some(queues)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AllocateStrategy {
    /// Each member gets adjacent queues.
    Averagely,
    /// Round-robin.
    ByCircle,
}

impl AllocateStrategy {
    fn from_name(name: &str) -> Result<Self, BrokerError> {
        match name {
            "" | "AVG" => Ok(Self::Averagely),
            "AVG_BY_CIRCLE" => Ok(Self::ByCircle),
            other => Err(BrokerError::Parameter {
                name: "strategyName",
                value: other.chars().take(64).collect(),
                allowed: "AVG or AVG_BY_CIRCLE",
            }),
        }
    }

    fn allocate(self, queues: &[MessageQueue], members: &[String], client: &str) -> Vec<MessageQueue> {
        let Some(index) = members.iter().position(|member| member == client) else { return Vec::new() };
        match self {
            Self::ByCircle => queues.iter().skip(index).step_by(members.len()).cloned().collect(),
            Self::Averagely => queues[average_share(queues.len(), members.len(), index)].to_vec(),
        }
    }
}

/// The queues that a member pops: any queue of every broker or, if `shared_by` limits sharing, its own and those of the
/// next `shared_by` members.
fn allocate_shared(
    queues: &[MessageQueue],
    members: &[String],
    client: &str,
    strategy: AllocateStrategy,
    shared_by: i32,
) -> Vec<MessageQueue> {
    let shared_by = usize::try_from(shared_by).unwrap_or(0);
    if shared_by == 0 || shared_by + 1 >= members.len() {
        let brokers: BTreeSet<(&str, &str)> =
            queues.iter().map(|queue| (queue.topic.as_str(), queue.broker_name.as_str())).collect();
        let any = |(topic, broker): (&str, &str)| MessageQueue {
            topic: topic.to_owned(),
            broker_name: broker.to_owned(),
            queue_id: ANY_QUEUE,
        };
        return brokers.into_iter().map(any).collect();
    }
    let Some(index) = members.iter().position(|member| member == client) else { return Vec::new() };
    if members.len() > queues.len() {
        return queues.get(index % queues.len().max(1)).cloned().into_iter().collect();
    }
    let shared = (0..=shared_by).map(|step| &members[(index + step) % members.len()]);
    shared.flat_map(|member| strategy.allocate(queues, members, member)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::signed_id;

    fn queues(count: u32) -> Vec<MessageQueue> {
        let queue = |id| MessageQueue { topic: "T".into(), broker_name: "b".into(), queue_id: signed_id(id) };
        (0..count).map(queue).collect()
    }

    fn ids(queues: Vec<MessageQueue>) -> Vec<i32> {
        queues.into_iter().map(|queue| queue.queue_id).collect()
    }

    #[test]
    fn the_members_of_a_group_share_all_queues() {
        let members = ["a", "b", "c"].map(str::to_owned);
        let all = queues(8);
        let allocated = |strategy: AllocateStrategy| {
            members.each_ref().map(|member| ids(strategy.allocate(&all, &members, member)))
        };
        assert_eq!(allocated(AllocateStrategy::Averagely), [vec![0, 1, 2], vec![3, 4, 5], vec![6, 7]]);
        assert_eq!(allocated(AllocateStrategy::ByCircle), [vec![0, 3, 6], vec![1, 4, 7], vec![2, 5]]);
        assert_eq!(AllocateStrategy::Averagely.allocate(&all, &members, "stranger"), []);
    }

    #[test]
    fn pop_consumers_take_from_every_queue_unless_few_are_to_share_one() {
        let members = ["a", "b", "c", "d"].map(str::to_owned);
        let all = queues(4);
        let allocated =
            |shared_by| ids(allocate_shared(&all, &members, "d", AllocateStrategy::Averagely, shared_by));
        assert_eq!(
            (allocated(0), allocated(-1), allocated(8)),
            (vec![ANY_QUEUE], vec![ANY_QUEUE], vec![ANY_QUEUE])
        );
        assert_eq!(allocated(1), [3, 0]);
        assert_eq!(ids(allocate_shared(&queues(1), &members, "d", AllocateStrategy::Averagely, 1)), [0]);
    }
}
