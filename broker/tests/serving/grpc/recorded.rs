//! Compares the broker's responses with those of RocketMQ's proxy, which are recorded in `recorded.txt`.
//!
//! Every field is compared by name and value, except error texts and values that vary between runs, such as times and
//! handles. Known differences are listed in `differences.txt` and explained in `docs/develop/grpc.md`.

use std::collections::BTreeSet;
use std::fmt::Debug;

use futures_util::stream;
use grpc::GrpcError;
use grpc::messages::receive_message_response::Content;
use grpc::messages::*;
use prost::Message as _;

use super::support::{GrpcTestClient, GrpcWorld};
use crate::support::stop;

/// Fields whose values differ from run to run: only their presence is compared.
const VOLATILE_FIELDS: [&str; 7] =
    ["message", "seconds", "host", "port", "store_host", "receipt_handle", "recall_handle"];

struct RecordedCall {
    method: String,
    title: String,
    request: Vec<u8>,
    responses: Vec<Vec<u8>>,
    /// The gRPC status, if the call ended without a response.
    status: Option<i32>,
}

fn bytes(hex: &str) -> Vec<u8> {
    let digits = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex");
    (0..hex.len()).step_by(2).map(digits).collect()
}

fn recorded_calls() -> Vec<RecordedCall> {
    let mut calls: Vec<RecordedCall> = Vec::new();
    let lines = include_str!("recorded.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (marker, rest) = line.split_once(' ').expect("two words");
        match (marker, calls.last_mut()) {
            (">", Some(call)) => call.request = bytes(rest),
            ("<", Some(call)) => call.responses.push(bytes(rest)),
            ("!", Some(call)) => call.status = rest.parse().ok(),
            _ => calls.push(RecordedCall {
                method: marker.to_owned(),
                title: rest.to_owned(),
                request: Vec::new(),
                responses: Vec::new(),
                status: None,
            }),
        }
    }
    calls
}

/// The fields of a response, one per line: `entries.status.code: Ok`.
fn fields(response: &impl Debug) -> BTreeSet<String> {
    let (mut fields, mut path) = (BTreeSet::new(), Vec::<(usize, String)>::new());
    for line in format!("{response:#?}").lines() {
        let text = line.trim_start();
        let depth = line.len() - text.len();
        path.retain(|(above, _)| *above < depth);
        let Some((name, value)) = text.split_once(": ") else { continue };
        if value.ends_with(['(', '{', '[']) {
            path.push((depth, name.to_owned()));
            continue;
        }
        let value = value.trim_end_matches(',');
        // `nanos` is absent from a time in whole seconds.
        if name == "nanos" {
            continue;
        }
        if ["None", "[]", "{}", "\"\"", "0", "b\"\"", "Unspecified"].contains(&value) {
            continue;
        }
        let value = if VOLATILE_FIELDS.contains(&name) { "…" } else { value };
        let above: String = path.iter().map(|(_, name)| format!("{name}.")).collect();
        fields.insert(format!("{above}{name}: {value}"));
    }
    fields
}

/// The response fields of RocketMQ and of Trireme.
type FieldSets = (BTreeSet<String>, BTreeSet<String>);

fn field_sets<A: prost::Message + Default + Debug>(
    call: &RecordedCall,
    trireme: Result<Vec<A>, GrpcError>,
) -> FieldSets {
    let rocketmq: Vec<A> =
        call.responses.iter().map(|response| A::decode(&response[..]).expect("an answer")).collect();
    let rocketmq = call.status.map_or_else(|| fields(&rocketmq), |status| [format!("gRPC: {status}")].into());
    let trireme = match trireme {
        Ok(trireme) => fields(&trireme),
        Err(GrpcError::Refused { status, .. }) => [format!("gRPC: {status}")].into(),
        Err(error) => panic!("{}: {error}", call.title),
    };
    (rocketmq, trireme)
}

async fn unary<Q, A>(client: &GrpcTestClient, call: &RecordedCall, change: impl FnOnce(&mut Q)) -> FieldSets
where
    Q: prost::Message + Default,
    A: prost::Message + Default + Debug,
{
    let mut request = Q::decode(&call.request[..]).expect("a request");
    change(&mut request);
    field_sets(call, client.0.call::<A>(&call.method, &request).await.map(|response| vec![response]))
}

/// Replaces a placeholder `$N` with the Nth receipt handle of this run.
fn substitute_handle(handle: &mut String, handles: &[String]) {
    if let Some(number) = handle.strip_prefix('$') {
        *handle = handles[number.parse::<usize>().expect("a number")].clone();
    }
}

async fn replay(client: &GrpcTestClient, step: &RecordedCall, handles: &mut Vec<String>) -> FieldSets {
    macro_rules! unary {
        ($request:ident, $response:ident) => {
            unary::<$request, $response>(client, step, |_| {}).await
        };
    }
    match step.method.as_str() {
        "QueryRoute" => unary!(QueryRouteRequest, QueryRouteResponse),
        "QueryAssignment" => unary!(QueryAssignmentRequest, QueryAssignmentResponse),
        "Heartbeat" => unary!(HeartbeatRequest, HeartbeatResponse),
        "SendMessage" => unary!(SendMessageRequest, SendMessageResponse),
        "EndTransaction" => unary!(EndTransactionRequest, EndTransactionResponse),
        "RecallMessage" => unary!(RecallMessageRequest, RecallMessageResponse),
        "GetOffset" => unary!(GetOffsetRequest, GetOffsetResponse),
        "NotifyClientTermination" => {
            unary!(NotifyClientTerminationRequest, NotifyClientTerminationResponse)
        }
        "AckMessage" => {
            let fill = |request: &mut AckMessageRequest| {
                request
                    .entries
                    .iter_mut()
                    .for_each(|entry| substitute_handle(&mut entry.receipt_handle, handles));
            };
            unary::<AckMessageRequest, AckMessageResponse>(client, step, fill).await
        }
        "ChangeInvisibleDuration" => {
            let fill = |request: &mut ChangeInvisibleDurationRequest| {
                substitute_handle(&mut request.receipt_handle, handles);
            };
            unary::<_, ChangeInvisibleDurationResponse>(client, step, fill).await
        }
        "Telemetry" => {
            let command = TelemetryCommand::decode(&step.request[..]).expect("a command");
            let mut responses =
                client.0.bidi_streaming("Telemetry", stream::iter([command])).await.expect("a stream");
            let response: TelemetryCommand = responses.next().await.expect("an answer").expect("settings");
            field_sets(step, Ok(vec![response]))
        }
        "ReceiveMessage" => {
            let request = ReceiveMessageRequest::decode(&step.request[..]).expect("a request");
            let chunks = client.0.server_streaming("ReceiveMessage", &request).await.expect("a stream");
            let chunks: Vec<ReceiveMessageResponse> = chunks.collect_all().await.expect("all pieces");
            for chunk in &chunks {
                if let Some(Content::Message(message)) = &chunk.content {
                    let system = message.system_properties.as_ref().expect("system properties");
                    handles.extend(system.receipt_handle.clone());
                }
            }
            field_sets(step, Ok(chunks))
        }
        "PullMessage" => {
            let request = PullMessageRequest::decode(&step.request[..]).expect("a request");
            let chunks = client.0.server_streaming("PullMessage", &request).await.expect("a stream");
            field_sets::<PullMessageResponse>(step, chunks.collect_all().await)
        }
        other => panic!("{other} is not played"),
    }
}

#[tokio::test(start_paused = true)]
async fn responses_differ_from_those_of_rocketmqs_proxy_only_where_the_documents_say_so() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[("recallMessageEnable", "true")]).await;
    for (topic, kind) in
        [("Normal", "NORMAL"), ("Fifo", "FIFO"), ("Delay", "DELAY"), ("Deals", "TRANSACTION")]
    {
        world.create_topic(1, topic, kind, 1).await;
    }
    world.create_group(1, |_| {}).await;
    let client = world.client(1, "golden").await;
    let (mut handles, mut differences) = (Vec::new(), String::new());
    for call in recorded_calls() {
        let (rocketmq, trireme) = replay(&client, &call, &mut handles).await;
        if rocketmq != trireme {
            differences += &format!("{} {}\n", call.method, call.title);
            rocketmq.difference(&trireme).for_each(|field| differences += &format!("- {field}\n"));
            trireme.difference(&rocketmq).for_each(|field| differences += &format!("+ {field}\n"));
        }
    }
    let known = include_str!("differences.txt");
    assert!(differences == known, "the differences are now:\n{differences}");
    stop(broker).await;
}
