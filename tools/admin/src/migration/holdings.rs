//! Asks a RocketMQ master, or a Trireme slave that is to replace it, for what it holds.

use std::collections::BTreeSet;

use protocol::body::{
    AclInfo, Body, ConsumerOffsetSerializeWrapper, GetBrokerClusterAclConfigResponseBody, HARuntimeInfo,
    SubscriptionGroupWrapper, TopicConfigSerializeWrapper, UserInfo,
};
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use crate::AdminError;
use crate::session::{Session, read_body};

/// The tables of one process.
#[derive(Debug, Default)]
pub(super) struct Holdings {
    pub(super) topics: TopicConfigSerializeWrapper,
    pub(super) groups: SubscriptionGroupWrapper,
    pub(super) offsets: ConsumerOffsetSerializeWrapper,
    /// `None` if it has none, or does not list them: RocketMQ 5 has dropped that request.
    pub(super) accounts: Option<GetBrokerClusterAclConfigResponseBody>,
    /// The names of its users, and the subjects of its ACLs.
    pub(super) users: BTreeSet<String>,
    /// Whether it is a slave without a connection to a master.
    pub(super) is_cut_off: bool,
}

impl Holdings {
    /// `key` gives the values of the process's keys.
    pub(super) async fn of<'a>(
        session: &Session,
        address: &str,
        key: impl Fn(&str) -> &'a str,
    ) -> Result<Self, AdminError> {
        let mut holdings = Self {
            topics: get(session, address, RequestCode::GetAllTopicConfig).await?,
            groups: get(session, address, RequestCode::GetAllSubscriptionGroupConfig).await?,
            offsets: get(session, address, RequestCode::GetAllConsumerOffset).await?,
            ..Self::default()
        };
        if key("aclEnable") == "true" {
            holdings.accounts = match get(session, address, RequestCode::GetBrokerClusterAclConfig).await {
                Err(error) if error.is(ResponseCode::RequestCodeNotSupported) => None,
                accounts => Some(accounts?),
            };
        }
        if key("authenticationEnabled") == "true" || !key("authenticationMetadataProvider").is_empty() {
            let users: Vec<UserInfo> = get(session, address, RequestCode::AuthListUser).await?;
            holdings.users.extend(users.into_iter().map(|user| user.username));
        }
        if key("authorizationEnabled") == "true" || !key("authorizationMetadataProvider").is_empty() {
            let acls: Vec<AclInfo> = get(session, address, RequestCode::AuthListAcl).await?;
            holdings.users.extend(acls.into_iter().filter_map(|acl| acl.subject));
        }
        if key("brokerRole") == "SLAVE" {
            let status: HARuntimeInfo = get(session, address, RequestCode::GetBrokerHaStatus).await?;
            holdings.is_cut_off = status.ha_client_runtime_info.activated != Some(true);
        }
        Ok(holdings)
    }
}

/// RocketMQ returns an empty list without a body.
async fn get<B: Body + Default>(
    session: &Session,
    address: &str,
    code: RequestCode,
) -> Result<B, AdminError> {
    let response = session.ask(address, RemotingCommand::request(code)).await?;
    if response.body.is_empty() { Ok(B::default()) } else { read_body(address, &response) }
}
