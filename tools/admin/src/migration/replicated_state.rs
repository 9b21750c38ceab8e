//! Fetches the replicated metadata of a RocketMQ master, or of the Trireme slave that is to replace it.

use std::collections::BTreeSet;

use protocol::body::{
    AclInfo, Body, ConsumerOffsetSerializeWrapper, GetBrokerClusterAclConfigResponseBody, HARuntimeInfo,
    SubscriptionGroupWrapper, TopicConfigSerializeWrapper, UserInfo,
};
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use crate::AdminError;
use crate::session::{Session, read_body};

#[derive(Debug, Default)]
pub(super) struct ReplicatedState {
    pub(super) topics: TopicConfigSerializeWrapper,
    pub(super) groups: SubscriptionGroupWrapper,
    pub(super) offsets: ConsumerOffsetSerializeWrapper,
    /// `None` without `aclEnable`, or if accounts cannot be listed: RocketMQ 5 dropped that request.
    pub(super) accounts: Option<GetBrokerClusterAclConfigResponseBody>,
    /// The names of its users, and the subjects of its ACLs.
    pub(super) users: BTreeSet<String>,
    /// Whether it is a slave without a connection to a master.
    pub(super) is_disconnected: bool,
}

impl ReplicatedState {
    /// `setting` looks up the settings of the process at `address`.
    pub(super) async fn fetch<'a>(
        session: &Session,
        address: &str,
        setting: impl Fn(&str) -> &'a str,
    ) -> Result<Self, AdminError> {
        let mut replicated_state = Self {
            topics: get(session, address, RequestCode::GetAllTopicConfig).await?,
            groups: get(session, address, RequestCode::GetAllSubscriptionGroupConfig).await?,
            offsets: get(session, address, RequestCode::GetAllConsumerOffset).await?,
            ..Self::default()
        };
        if setting("aclEnable") == "true" {
            replicated_state.accounts =
                match get(session, address, RequestCode::GetBrokerClusterAclConfig).await {
                    Err(error) if error.has_code(ResponseCode::RequestCodeNotSupported) => None,
                    accounts => Some(accounts?),
                };
        }
        if setting("authenticationEnabled") == "true" || !setting("authenticationMetadataProvider").is_empty()
        {
            let users: Vec<UserInfo> = get(session, address, RequestCode::AuthListUser).await?;
            replicated_state.users.extend(users.into_iter().map(|user| user.username));
        }
        if setting("authorizationEnabled") == "true" || !setting("authorizationMetadataProvider").is_empty() {
            let acls: Vec<AclInfo> = get(session, address, RequestCode::AuthListAcl).await?;
            replicated_state.users.extend(acls.into_iter().filter_map(|acl| acl.subject));
        }
        if setting("brokerRole") == "SLAVE" {
            let status: HARuntimeInfo = get(session, address, RequestCode::GetBrokerHaStatus).await?;
            replicated_state.is_disconnected = status.ha_client_runtime_info.activated != Some(true);
        }
        Ok(replicated_state)
    }
}

/// Fetches a response body, or its default: RocketMQ sends no body for an empty list.
async fn get<B: Body + Default>(
    session: &Session,
    address: &str,
    code: RequestCode,
) -> Result<B, AdminError> {
    let response = session.call(address, RemotingCommand::request(code)).await?;
    if response.body.is_empty() { Ok(B::default()) } else { read_body(address, &response) }
}
