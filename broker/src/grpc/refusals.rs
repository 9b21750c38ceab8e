//! Records, for `mqadmin doctor`, the calls that the gRPC endpoint itself refuses. Brokers record their own refusals.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use diagnostics::{RefusalKey, RefusalKind};
use grpc::GrpcError;
use grpc::messages::{Code, Resource, Status};

use super::client::GrpcClient;
use super::endpoint_state::EndpointState;
use super::status::CallResult;
use crate::request::endpoint_link;
use crate::stats::RequestNames;

/// How often `mqproxy` reports its refusals, while it has any.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct CallInfo {
    method: &'static str,
    names: RequestNames,
}

impl CallInfo {
    pub(super) fn new(method: &'static str, topic: Option<&Resource>, group: Option<&Resource>) -> Self {
        let [topic, group] =
            [topic, group].map(|resource| resource.map_or("", |resource| &resource.name).as_bytes());
        Self { method, names: RequestNames::new(topic, group, b"") }
    }

    pub(super) fn record_if_refused<T>(&self, client: &GrpcClient, result: CallResult<T>) -> CallResult<T> {
        result.inspect_err(|status| self.record_status(client, status))
    }

    pub(super) fn record_status(&self, client: &GrpcClient, status: &Status) {
        if let Ok(code) = Code::try_from(status.code)
            && let Some(kind) = refusal_kind(code)
        {
            self.record_refusal(client, kind, code, &status.message);
        }
    }

    pub(super) fn record_refusal(
        &self,
        client: &GrpcClient,
        kind: RefusalKind,
        code: Code,
        reason: &dyn Display,
    ) {
        let key = self.names.refused(kind, self.method, code.as_str_name());
        client.shared.refusals().record(key, client.addrs.peer, reason);
    }
}

/// Records a call whose request could not be read, unless it only ran out of time.
pub(super) fn record_unreadable(shared: &EndpointState, client: SocketAddr, error: &GrpcError) {
    let (kind, code) = match error {
        GrpcError::TooLong { .. } | GrpcError::DecodesTooLarge { .. } => {
            (RefusalKind::Invalid, Code::PayloadTooLarge)
        }
        GrpcError::EncodingUnknown | GrpcError::Malformed(_) => (RefusalKind::Invalid, Code::BadRequest),
        GrpcError::OverBudget => (RefusalKind::Transient, Code::TooManyRequests),
        _ => return,
    };
    let key = RefusalKey { kind, request: "UNKNOWN", code: code.as_str_name(), ..RefusalKey::default() };
    shared.refusals().record(key, client, error);
}

/// Sends the refusals of `mqproxy` to one broker, because `mqadmin doctor` does not query proxies. `endpoint_link` is Trireme's
/// private protocol between a gRPC endpoint and a broker.
pub(super) async fn report_refusals(shared: Arc<EndpointState>) {
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        let Some(report) = shared.own_refusals.report() else { continue };
        for broker in shared.cluster.reachable_brokers().await {
            if broker.query(endpoint_link::refusal_report(report.clone())).await.is_ok() {
                break;
            }
        }
    }
}

/// Classifies a code from the endpoint's own validation; `None` for any other code. An `Invalid` request can never succeed. A
/// `Disallowed` one may, with other settings or permissions.
fn refusal_kind(code: Code) -> Option<RefusalKind> {
    match code {
        Code::TopicNotFound => Some(RefusalKind::UnknownTopic),
        Code::BadRequest | Code::InvalidTransactionId => Some(RefusalKind::Disallowed),
        Code::IllegalTopic
        | Code::IllegalConsumerGroup
        | Code::IllegalMessageTag
        | Code::IllegalMessageKey
        | Code::IllegalMessageGroup
        | Code::IllegalMessagePropertyKey
        | Code::IllegalMessageId
        | Code::IllegalFilterExpression
        | Code::IllegalInvisibleTime
        | Code::IllegalDeliveryTime
        | Code::IllegalLiteTopic
        | Code::IllegalOffset
        | Code::MessagePropertyConflictWithType
        | Code::MessageCorrupted
        | Code::MessageBodyEmpty
        | Code::MessageBodyTooLarge
        | Code::MessagePropertiesTooLarge
        | Code::ClientIdRequired => Some(RefusalKind::Invalid),
        _ => None,
    }
}
