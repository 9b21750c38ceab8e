//! gRPC workloads whose clients behave like RocketMQ's 5.x clients, behind a load balancer that moves each call to
//! another endpoint.
//!
//! Invariant: each call is sent once, and its outcome is classified. Clients retry only as RocketMQ's do.

mod balancer;
mod connection_faults;
mod consumer;
mod fifo;
mod grpc_client;
mod producer;
mod push;
mod push_consumer;
mod receive;
mod session;
mod simple_consumer;

use std::sync::Arc;

pub(super) use fifo::FifoWorkload;
use grpc_client::GrpcClient;
pub(super) use push::PushWorkload;
pub(super) use receive::ReceiveWorkload;

use super::{BoxFuture, BrokerClient, WorkloadContext};
use crate::history::Completion;
use crate::view::{Probe, topic_request};

/// Creates a consumer group and the run's topic, with this message type, on every broker name.
fn prepare(
    ctx: WorkloadContext,
    message_type: &'static str,
    group: &'static str,
    is_ordered: bool,
) -> BoxFuture<bool> {
    Box::pin(async move {
        for view in ctx.broker_names() {
            let Some(leader) = Probe::new(Arc::clone(view)).leader().await else { return false };
            let client = BrokerClient::new(Arc::clone(view));
            let request = topic_request(&view.topic, u64::from(view.queues));
            let request = request.with_ext("attributes", &format!("+message.type={message_type}"));
            if !matches!(client.create_group_with_order(leader, group, is_ordered).await, Completion::Ok(_))
                || !matches!(client.execute(leader, request).await, Completion::Ok(_))
            {
                return false;
            }
        }
        ctx.other_broker_names.is_empty() || has_complete_routes(&ctx).await
    })
}

/// Whether every endpoint knows all queues of the topic. Message groups move to other queues until then.
async fn has_complete_routes(ctx: &WorkloadContext) -> bool {
    let queues: usize = ctx.broker_names().map(|view| view.queues as usize).sum();
    for endpoint in ctx.cluster.members() {
        let client = GrpcClient::new(&ctx.cluster, [endpoint], "operator".to_owned(), ctx.rng.clone());
        if client.route(&ctx.cluster.topic).await.is_none_or(|route| route.len() != queues) {
            return false;
        }
    }
    true
}
