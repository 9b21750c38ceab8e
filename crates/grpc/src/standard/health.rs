//! `grpc.health.v1`: whether this endpoint should get new calls.
//!
//! The status is the process's own, not the cluster's: if a missing Raft leader failed it, balancers would remove every
//! endpoint at once, and liveness probes would restart healthy processes.

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use tokio::sync::watch;

use super::reflection::has_service;
use crate::error::GrpcError;
use crate::messages::health::health_check_response::ServingStatus;
use crate::messages::health::{HealthCheckRequest, HealthCheckResponse};
use crate::service::MessageStream;

type Requests = MessageStream<Result<HealthCheckRequest, GrpcError>>;

/// The health of an endpoint. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct HealthService(watch::Sender<HealthPhase>);

/// The phase only advances.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum HealthPhase {
    #[default]
    Serving,
    /// The shutdown has begun, and calls are still served.
    Draining,
    Stopped,
}

impl HealthService {
    /// Reports `NOT_SERVING` from now on.
    pub(crate) fn drain(&self) {
        self.0.send_modify(|phase| *phase = HealthPhase::Draining.max(*phase));
    }

    /// Like [`Self::drain`], and also ends the streams of the standard services.
    pub(crate) fn stop(&self) {
        self.0.send_replace(HealthPhase::Stopped);
    }

    pub(super) async fn check(self, requests: Requests) -> Result<HealthCheckResponse, GrpcError> {
        match self.status(&single_request(requests).await?) {
            ServingStatus::ServiceUnknown => Err(GrpcError::ServiceUnknown),
            status => Ok(response(status)),
        }
    }

    /// Streams the current status, and then `NOT_SERVING` once the shutdown starts.
    pub(super) fn watch(
        self,
        requests: Requests,
    ) -> impl Stream<Item = Result<HealthCheckResponse, GrpcError>> {
        let statuses = move |request| {
            let (first, draining) =
                (self.status(&request), self.clone().wait_for_phase(HealthPhase::Draining));
            let changes = usize::from(first == ServingStatus::Serving);
            let change = stream::once(draining).map(|()| ServingStatus::NotServing).take(changes);
            stream::iter([first]).chain(change).chain(stream::pending()).map(response).map(Ok)
        };
        stream::once(single_request(requests)).map_ok(statuses).try_flatten()
    }

    /// Wraps `responses` to end with an error once the endpoint has stopped and none is ready.
    pub(super) fn until_stop<A: Send + 'static>(
        &self,
        responses: impl Stream<Item = Result<A, GrpcError>> + Send + 'static,
    ) -> impl Stream<Item = Result<A, GrpcError>> + Send + 'static {
        stream::unfold((responses.boxed(), self.clone()), |(mut responses, health)| async move {
            let response = tokio::select! {
                biased;
                response = responses.next() => response?,
                () = health.clone().wait_for_phase(HealthPhase::Stopped) => Err(GrpcError::Stopping),
            };
            Some((response, (responses, health)))
        })
    }

    fn status(&self, request: &HealthCheckRequest) -> ServingStatus {
        if !request.service.is_empty() && !has_service(&request.service) {
            ServingStatus::ServiceUnknown
        } else if *self.0.borrow() == HealthPhase::Serving {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        }
    }

    async fn wait_for_phase(self, target: HealthPhase) {
        // Cannot fail: `self` holds a sender.
        let _ = self.0.subscribe().wait_for(|phase| *phase >= target).await;
    }
}

async fn single_request(mut requests: Requests) -> Result<HealthCheckRequest, GrpcError> {
    let request = requests.try_next().await?.ok_or(GrpcError::Truncated { bytes: 0 })?;
    match requests.try_next().await? {
        None => Ok(request),
        Some(_) => {
            Err(GrpcError::Malformed("this method takes one message, and the request has more".into()))
        }
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status as i32 }
}
