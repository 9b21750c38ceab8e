//! Messages are found even after their broker's address has changed. Each mock broker has one message, at log offset 0.

use std::net::SocketAddr;
use std::sync::Arc;

use admin::messages;
use admin::session::Session;
use net::Network;
use protocol::body::{Body, BrokerData, ClusterInfo, TopicRouteData};
use protocol::message::{MessageFields, encode_record};
use protocol::message_id::OffsetMessageId;
use protocol::{BytesMut, RemotingCommand, RequestCode, ResponseCode};
use remoting::{Connection, Handler, Server, ServerConfig};

/// Responds to requests with a function.
struct FnHandler<F>(F);

impl<F> Handler for FnHandler<F>
where
    F: Fn(&RemotingCommand) -> RemotingCommand + Send + Sync + 'static,
{
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..) {
            connection.send((self.0)(&request).answers(&request));
        }
    }
}

fn server(respond: impl Fn(&RemotingCommand) -> RemotingCommand + Send + Sync + 'static) -> Server {
    let config = ServerConfig::new(([127, 0, 0, 1], 0).into());
    Server::bind(config, &Network::Tcp, Arc::new(FnHandler(respond))).unwrap()
}

/// A mock broker with one message that records `store_host`.
fn broker(store_host: &str, key: &str) -> Server {
    let host: SocketAddr = store_host.parse().unwrap();
    let properties = format!("UNIQ_KEY\u{1}{key}\u{2}");
    let fields =
        MessageFields { properties: &properties, ..MessageFields::new("T", 0, b"hello", host, host) };
    let mut record = BytesMut::new();
    encode_record(&fields, &mut record).unwrap();
    let record = record.freeze();
    server(move |request| match request.request_code() {
        Some(RequestCode::ViewMessageById | RequestCode::QueryMessage) => {
            RemotingCommand::response(ResponseCode::Success).with_body(record.clone())
        }
        _ => RemotingCommand::response(ResponseCode::RequestCodeNotSupported),
    })
}

fn empty_broker() -> Server {
    server(|_| RemotingCommand::response(ResponseCode::SystemError).with_remark("can not find message"))
}

/// A mock name server that lists each address under a separate broker name.
fn name_server(addresses: Vec<String>) -> Server {
    let brokers: Vec<BrokerData> = (0..)
        .zip(addresses)
        .map(|(number, address)| BrokerData {
            broker_name: format!("b{number}"),
            broker_addrs: [(0, address)].into(),
            ..BrokerData::default()
        })
        .collect();
    server(move |request| {
        let table = brokers.iter().map(|broker| (broker.broker_name.clone(), broker.clone()));
        let body = match request.request_code() {
            Some(RequestCode::GetBrokerClusterInfo) => {
                ClusterInfo { broker_addr_table: table.collect(), ..ClusterInfo::default() }.encode()
            }
            _ => TopicRouteData { broker_datas: brokers.clone(), ..TopicRouteData::default() }.encode(),
        };
        RemotingCommand::response(ResponseCode::Success).with_body(body)
    })
}

fn session(name_server: &Server) -> Session {
    Session::start(Some(&name_server.local_addr().to_string()), None, None)
}

#[tokio::test]
async fn a_message_is_found_after_its_brokers_address_went_to_another_broker() {
    let new_occupant = empty_broker();
    let offset_id = OffsetMessageId { store_host: new_occupant.local_addr(), physical_offset: 0 };
    let moved = broker(&offset_id.store_host.to_string(), "K");
    let namesrv = name_server(vec![offset_id.store_host.to_string(), moved.local_addr().to_string()]);
    let found = messages::by_offset_id(&session(&namesrv), Some("T"), offset_id).await.unwrap();
    assert_eq!((found.broker.as_str(), found.message.body.as_ref()), ("b1", b"hello".as_slice()));
}

#[tokio::test]
async fn a_broker_that_is_listed_by_a_host_name_has_its_messages_too() {
    let own = broker("127.0.0.1:10911", "K");
    let namesrv = name_server(vec![format!("localhost:{}", own.local_addr().port())]);
    let offset_id = OffsetMessageId { store_host: "127.0.0.1:10911".parse().unwrap(), physical_offset: 0 };
    assert!(messages::by_offset_id(&session(&namesrv), None, offset_id).await.is_ok());
}

#[tokio::test]
async fn a_message_is_found_by_its_unique_key_while_another_broker_is_down() {
    let key = "7F00000100002A9F0000000000000007";
    let owner = broker("127.0.0.1:10911", key);
    let stopped = empty_broker().local_addr().to_string();
    let namesrv = name_server(vec![stopped, owner.local_addr().to_string()]);
    let found = messages::by_id(&session(&namesrv), "T", None, key).await.unwrap();
    assert_eq!(found.broker, "b1", "the key looks like a place, and nothing lies there");
    assert!(messages::by_id(&session(&namesrv), "T", None, "other").await.is_err());
}
