//! What an operator asks of brokers and of the name server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use diagnostics::{Diagnostics, LOST_BROKERS, LostBroker};
use protocol::body::{Body, SubscriptionGroupConfig};
use protocol::header::route_request;
use protocol::{RemotingCommand, RequestCode};
use remoting::{ClientConfig, NoRequests, RemotingClient};
use sim::world::{Group, address};
use workloads::view::{User, topic_request};

use super::site::NAME_SERVER;
use super::{FIRST, Site, pass};

/// The administrator of a site with users.
pub(super) fn administrator() -> User {
    User { name: "admin".to_owned(), password: "admin-secret".to_owned() }
}

impl Site {
    /// The settings of brokers with users.
    pub const USERS: [(&str, &str); 4] = [
        ("authenticationEnabled", "true"),
        ("authorizationEnabled", "true"),
        ("initAuthenticationUser", r#"{"username":"admin","password":"admin-secret"}"#),
        ("innerClientAuthenticationCredentials", r#"{"accessKey":"broker","secretKey":"broker-secret"}"#),
    ];

    async fn call(&self, server: &str, request: RemotingCommand) -> Option<RemotingCommand> {
        let credentials = self.operator.user.as_ref().map(User::credentials);
        let config = ClientConfig { credentials, ..ClientConfig::default() };
        let client = RemotingClient::new(config, self.operator.network(), Arc::new(NoRequests));
        client.call(server, request, Duration::from_secs(10)).await.ok()
    }

    /// The response of a broker name's leader or master, if there is one.
    pub async fn try_ask(&self, name: Group, request: RemotingCommand) -> Option<RemotingCommand> {
        self.call(&name.address(self.leader(name)?.number()).to_string(), request).await
    }

    /// Sends a request that must succeed to the leader or master of every running broker name. Returns the last response.
    pub async fn ask(&self, request: RemotingCommand) -> RemotingCommand {
        let mut last = None;
        for name in self.running_names() {
            last = Some(succeeded(self.try_ask(name, request.clone()).await));
        }
        last.expect("a broker runs")
    }

    /// Sends the name server a request about a broker name, which must succeed.
    pub async fn ask_name_server(&self, code: RequestCode, name: Group) {
        let request = RemotingCommand::request(code).with_ext("brokerName", &name.name());
        succeeded(self.call(&format!("{}:9876", address(NAME_SERVER)), request).await);
    }

    /// The broker names of a topic that the name server reports as down.
    pub async fn absent_names(&self, topic: &str) -> Vec<String> {
        let request = route_request(topic).with_ext(LOST_BROKERS, "true");
        let response = succeeded(self.call(&format!("{}:9876", address(NAME_SERVER)), request).await);
        let json = response.ext_fields.get(LOST_BROKERS).expect("the field was requested");
        let absent: BTreeMap<String, LostBroker> = serde_json::from_str(json).expect("it is JSON");
        absent.into_keys().collect()
    }

    /// Sends a message to a topic without consumers. Returns the code of the response.
    pub async fn send_elsewhere(&self, name: Group, bytes: usize) -> Option<i32> {
        let fields = [("a", "others"), ("b", "Elsewhere"), ("c", "TBW102"), ("d", "1")];
        let zeros = ["e", "f", "g", "h"].map(|field| (field, "0"));
        let mut request = RemotingCommand::request(RequestCode::SendMessageV2).with_body(vec![b'x'; bytes]);
        fields.into_iter().chain(zeros).for_each(|(field, value)| request.ext_fields.insert(field, value));
        Some(self.try_ask(name, request).await?.code)
    }

    /// Whether a broker name acknowledges a message now.
    pub async fn takes_messages(&self, name: Group) -> bool {
        self.send_elsewhere(name, 1).await == Some(0)
    }

    /// Creates or changes a topic for all kinds of messages, on every running broker name.
    pub async fn create_topic(&self, topic: &str, queues: u64) {
        self.create_topic_with(topic, queues, "+message.type=MIXED").await;
    }

    /// Creates or changes a topic with these attributes.
    pub async fn create_topic_with(&self, topic: &str, queues: u64, attributes: &str) {
        self.ask(topic_request(topic, queues).with_ext("attributes", attributes)).await;
        pass(1).await;
    }

    /// Deletes a topic as `mqadmin` does.
    pub async fn delete_topic(&self, topic: &str) {
        let request = RemotingCommand::request(RequestCode::DeleteTopicInBroker).with_ext("topic", topic);
        self.ask(request.with_ext("purge", "true")).await;
    }

    /// Creates or changes a consumer group.
    pub async fn create_group(&self, config: SubscriptionGroupConfig) {
        let request = RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup);
        self.ask(request.with_body(config.encode())).await;
    }

    /// Deletes a consumer group as `mqadmin` does.
    pub async fn delete_group(&self, group: &str) {
        let request = RemotingCommand::request(RequestCode::DeleteSubscriptionGroup);
        self.ask(request.with_ext("groupName", group).with_ext("cleanOffset", "true")).await;
        self.delete_topic(&protocol::topic::retry_topic(group)).await;
        self.delete_topic(&protocol::topic::dlq_topic(group)).await;
    }

    /// Deletes a consumer group's offsets in one topic as `mqadmin` does.
    pub async fn delete_offsets(&self, group: &str, topic: &str) {
        let request = RemotingCommand::request(RequestCode::CloneGroupOffset)
            .with_ext("srcGroup", group)
            .with_ext("destGroup", group)
            .with_ext("topic", topic);
        self.ask(request.with_ext("forget", "true")).await;
    }

    /// Moves a consumer group to the first message that was stored at or after this time.
    pub async fn reset(&self, group: &str, topic: &str, unix_ms: i64) {
        let request = RemotingCommand::request(RequestCode::InvokeBrokerToResetOffset)
            .with_ext("group", group)
            .with_ext("topic", topic)
            .with_ext("timestamp", &unix_ms.to_string())
            .with_ext("isForce", "true");
        self.ask(request).await;
    }

    /// Changes a setting of all running brokers, as `updateBrokerConfig -a true` does.
    pub async fn set(&self, key: &str, value: &str) {
        let request = RemotingCommand::request(RequestCode::UpdateBrokerConfig);
        let request = request.with_body(format!("{key}={value}"));
        for machine in self.machines(FIRST) {
            succeeded(self.call(&FIRST.address(machine.number()).to_string(), request.clone()).await);
        }
    }

    /// The positions of the messages that a lookup by key finds.
    pub async fn look_up(&self, topic: &str, key: &str) -> Vec<u64> {
        let request = RemotingCommand::request(RequestCode::QueryMessage)
            .with_ext("topic", topic)
            .with_ext("key", key)
            .with_ext("maxNum", "32")
            .with_ext("beginTimestamp", "0")
            .with_ext("endTimestamp", &i64::MAX.to_string());
        let response = self.try_ask(FIRST, request).await.expect("a response");
        let messages = protocol::message::MessageView::iter(&response.body);
        messages.map(|message| message.expect("a record").physical_offset).collect()
    }

    /// Whether a lookup by id finds a topic's message at this position of the log.
    pub async fn finds_by_id(&self, topic: &str, position: u64) -> bool {
        let request = RemotingCommand::request(RequestCode::ViewMessageById).with_ext("topic", topic);
        let response = self.try_ask(FIRST, request.with_ext("offset", &position.to_string())).await;
        response.expect("a response").code == 0
    }

    /// What the leader or master tells the doctor.
    pub async fn diagnostics(&self) -> Diagnostics {
        let response = self.ask(RemotingCommand::request(RequestCode::GetDiagnostics)).await;
        serde_json::from_slice(&response.body).expect("diagnostics")
    }
}

#[track_caller]
fn succeeded(response: Option<RemotingCommand>) -> RemotingCommand {
    let response = response.expect("a response");
    assert_eq!(response.code, 0, "{:?}", response.remark);
    response
}
