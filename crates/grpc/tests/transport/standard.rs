//! Health checks and reflection, over a network in memory.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use futures_util::stream;
use grpc::messages::health::health_check_response::ServingStatus;
use grpc::messages::health::{HealthCheckRequest, HealthCheckResponse};
use grpc::messages::reflection::server_reflection_request::MessageRequest;
use grpc::messages::reflection::server_reflection_response::MessageResponse;
use grpc::messages::reflection::{ServerReflectionRequest, ServerReflectionResponse};
use grpc::{
    Client, ConnectionHandler, GrpcError, GrpcStatus, RequestLimits, ResponseStream, Server, ServerConfig,
};
use net::{MemoryNetwork, Network};
use prost::Message;
use prost_types::FileDescriptorProto;
use tokio::time::Instant;

const MESSAGING: &str = "apache.rocketmq.v2.MessagingService";
const REFLECTION: [&str; 2] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

/// The service refuses every call of this client.
async fn start() -> (Server, ConnectionHandler, Client) {
    let network = Network::Memory { network: MemoryNetwork::new(1), host: IpAddr::V4(Ipv4Addr::LOCALHOST) };
    let connections =
        ConnectionHandler::new(Arc::new(crate::support::EchoService::default()), RequestLimits::default());
    let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
    let server = Server::bind(config, &network, connections.clone()).unwrap();
    let client = Client::connect(&network, &server.local_addr().to_string(), "stranger").await.unwrap();
    (server, connections, client)
}

async fn health(client: &Client, method: &str, service: &str) -> ResponseStream<HealthCheckResponse> {
    let request = HealthCheckRequest { service: service.to_owned() };
    client.server_streaming(&format!("/grpc.health.v1.Health/{method}"), &request).await.unwrap()
}

/// The next status, or gRPC's status at the end.
async fn next(responses: &mut ResponseStream<HealthCheckResponse>) -> Result<ServingStatus, i32> {
    match responses.next().await {
        Ok(response) => response.map(|response| response.status()).ok_or(GrpcStatus::Ok as i32),
        Err(GrpcError::Refused { status, .. }) => Err(status),
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_check_needs_no_user_and_reports_a_shutdown() {
    let (_server, connections, client) = start().await;
    let check = async |service| next(&mut health(&client, "Check", service).await).await;
    assert_eq!(check("").await, Ok(ServingStatus::Serving));
    assert_eq!(check(MESSAGING).await, Ok(ServingStatus::Serving));
    assert_eq!(check("other").await, Err(GrpcStatus::NotFound as i32));
    let long = "x".repeat(5000);
    assert_eq!(check(&long).await, Err(GrpcStatus::ResourceExhausted as i32));
    connections.drain();
    assert_eq!(check("").await, Ok(ServingStatus::NotServing));
}

#[tokio::test(start_paused = true)]
async fn a_watch_sees_the_shutdown_and_open_streams_do_not_delay_it() {
    for drains_first in [true, false] {
        let (server, connections, client) = start().await;
        let (mut known, mut unknown) =
            (health(&client, "Watch", "").await, health(&client, "Watch", "x").await);
        let idle = stream::pending::<ServerReflectionRequest>();
        let _reflection =
            client.bidi_streaming::<_, ServerReflectionResponse>(REFLECTION[0], idle).await.unwrap();
        assert_eq!(next(&mut known).await, Ok(ServingStatus::Serving));
        assert_eq!(next(&mut unknown).await, Ok(ServingStatus::ServiceUnknown));
        if drains_first {
            connections.drain();
            assert_eq!(next(&mut known).await, Ok(ServingStatus::NotServing));
        }
        let started = Instant::now();
        server.stop().await;
        assert!(started.elapsed().as_secs() < 2, "{:?}", started.elapsed());
        if !drains_first {
            assert_eq!(next(&mut known).await, Ok(ServingStatus::NotServing));
        }
        assert_eq!(next(&mut known).await, Err(GrpcStatus::Unavailable as i32));
        assert_eq!(next(&mut unknown).await, Err(GrpcStatus::Unavailable as i32));
    }
}

#[tokio::test(start_paused = true)]
async fn reflection_lists_services_and_finds_files_with_their_imports() {
    let (_server, _connections, client) = start().await;
    let symbol = |name: &str| Some(MessageRequest::FileContainingSymbol(name.to_owned()));
    let messaging =
        "apache/rocketmq/v2/messaging.proto google/protobuf/duration.proto google/protobuf/timestamp.proto";
    let services = format!(
        "{MESSAGING} grpc.health.v1.Health grpc.reflection.v1.ServerReflection grpc.reflection.v1alpha.ServerReflection"
    );
    let cases = [
        (Some(MessageRequest::ListServices("*".to_owned())), services.as_str()),
        (symbol(MESSAGING), messaging),
        (symbol("apache.rocketmq.v2.Unknown"), "error 5"),
        (symbol("apache.rocketmq.v2.MessagingService.Telemetry"), messaging),
        (symbol("grpc.health.v1.HealthCheckResponse.ServingStatus"), "grpc/health/v1/health.proto"),
        (None, "error 3"),
        (Some(MessageRequest::FileByFilename("apache/rocketmq/v2/messaging.proto".to_owned())), messaging),
        (Some(MessageRequest::AllExtensionNumbersOfType("apache.rocketmq.v2.Status".to_owned())), "[]"),
    ];
    let request =
        |query: &Option<_>| ServerReflectionRequest { host: String::new(), message_request: query.clone() };
    let requests: Vec<_> = cases.iter().map(|(query, _)| request(query)).collect();
    for method in REFLECTION {
        let responses = client.bidi_streaming(method, stream::iter(requests.clone())).await.unwrap();
        let responses: Vec<String> =
            responses.collect_all().await.unwrap().into_iter().map(summary).collect();
        assert_eq!(responses, cases.each_ref().map(|(_, expected)| *expected));
    }
}

fn summary(response: ServerReflectionResponse) -> String {
    let words: Vec<String> = match response.message_response.unwrap() {
        MessageResponse::ListServicesResponse(list) => {
            list.service.into_iter().map(|service| service.name).collect()
        }
        MessageResponse::FileDescriptorResponse(files) => {
            let files = files.file_descriptor_proto.into_iter();
            files.map(|file| FileDescriptorProto::decode(file).unwrap().name.unwrap()).collect()
        }
        MessageResponse::AllExtensionNumbersResponse(all) => vec![format!("{:?}", all.extension_number)],
        MessageResponse::ErrorResponse(error) => vec![format!("error {}", error.error_code)],
    };
    words.join(" ")
}
