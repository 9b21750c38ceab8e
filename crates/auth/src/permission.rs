//! The permissions that each request needs, in one table for brokers and name servers. The match is exhaustive, so a
//! new request code needs an entry.
//!
//! The entries follow RocketMQ 5.3.3 (`DefaultAuthorizationContextBuilder`, and `@RocketMQAction` of each header).
//! RocketMQ lets any authenticated user send some requests that change state or read messages. Trireme is stricter
//! there, and a comment marks those entries.
//!
//! Invariant: every resource of a request is checked, whether it is named in the header, in the body, or through the
//! position of a stored message ([`stored_message_ref`]). `permission_tests.txt` lists the whole table. Here, "group"
//! means consumer group. A *lite topic* is a lightweight queue below a *parent topic*; a *lite group* consumes those.

use protocol::RequestCode;

use crate::action::{Action, Actions};
use crate::resource::ResourceType;

/// The permissions that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// Nothing, not even a signature.
    Nothing,
    /// A signature of any user.
    Authenticated,
    /// These actions on the cluster.
    Cluster(Actions),
    /// These actions on every resource in these fields.
    Fields(&'static [ResourceField], Actions),
    /// Permission to send to the topic in the header; for a retry topic, to consume in its group. A message that
    /// cancels a timer message also needs this for that message's topic.
    Send,
    /// No permission for the cluster's reply topic, which every client may use. Any other needs [`Permission::Send`].
    SendReply,
    /// Permission to consume all subscriptions in the body.
    Heartbeat,
    /// Permission to consume the queues in the body.
    QueueLock,
    /// Permission to consume everything that the body acknowledges.
    Acknowledgements,
    /// Permission to consume the groups and parent topics of the lite subscriptions in the body.
    LiteSubscriptions,
    /// Permission to consume, or to read, the topic and the group in the body.
    Assignment,
    /// Permission to create the topics in the body.
    TopicList,
    /// Permission to create the group in the body. For a lite group, also to consume or read its parent topic.
    Group,
    /// Permission to create the groups in the body.
    GroupList,
    /// Permission to delete the topics in the body.
    TopicDeletions,
    /// Permission to delete the groups in the body.
    GroupDeletions,
}

/// A header field that names a resource. An absent field needs no permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResourceField {
    /// The type of the resource.
    pub kind: ResourceType,
    /// The name of the field.
    pub name: &'static str,
    /// The separator between several names.
    pub separator: Option<char>,
    /// Whether the request only reads this resource, whatever it does with the other fields.
    pub is_read_only: bool,
}

/// A stored message that a request names by its position in the log, and not by its topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredMessageRef {
    /// The header field with the position: a physical offset, or a message id that encodes one.
    pub field: &'static str,
    /// The actions that must be allowed on the message's own topic.
    pub actions: Actions,
}

const fn topic(name: &'static str) -> ResourceField {
    ResourceField { kind: ResourceType::Topic, name, separator: None, is_read_only: false }
}

const fn group(name: &'static str) -> ResourceField {
    ResourceField { kind: ResourceType::Group, name, separator: None, is_read_only: false }
}

const fn separated_by(field: ResourceField, separator: char) -> ResourceField {
    ResourceField { separator: Some(separator), ..field }
}

const fn read_only(field: ResourceField) -> ResourceField {
    ResourceField { is_read_only: true, ..field }
}

/// The permissions that this request needs.
#[rustfmt::skip]
pub fn permission(code: RequestCode) -> Permission {
    use Action::{Create, Delete, Get, Pub, Sub, Update};
    use Permission::{
        Acknowledgements, Assignment, Cluster, Fields, Group, GroupList, Heartbeat, Nothing, QueueLock, Send, SendReply, Authenticated, TopicList,
    };
    use RequestCode as Code;
    const READ: Actions = Actions::from_slice(&[Get]);
    const CHANGE: Actions = Actions::from_slice(&[Update]);
    const CONSUME: Actions = Actions::from_slice(&[Sub]);
    const TOPIC: ResourceField = topic("topic");
    const GROUP: ResourceField = group("group");
    const CONSUMER_GROUP: ResourceField = group("consumerGroup");
    const GROUP_NAME: ResourceField = group("groupName");
    const SOURCE_GROUP: ResourceField = read_only(group("srcGroup"));
    const DEST_GROUP: ResourceField = group("destGroup");
    const COMPARED_GROUP: ResourceField = group("compareGroup");
    const GROUPS: ResourceField = separated_by(group("filterGroups"), ',');
    const TOPICS: ResourceField = separated_by(topic("topicList"), ';');
    const PARENT: ResourceField = topic("parentTopic");
    match code {
        // messages
        Code::SendMessage | Code::SendMessageV2 | Code::SendBatchMessage => Send,
        Code::EndTransaction | Code::RecallMessage | Code::CheckTransactionState => Fields(&[TOPIC], Actions::from_slice(&[Pub])),
        // RocketMQ 5.3.3 needs no permission, and stores the reply in whatever topic it names.
        Code::SendReplyMessage | Code::SendReplyMessageV2 | Code::PushReplyMessageToClient => SendReply,
        Code::ConsumerSendMsgBack => Fields(&[GROUP], CONSUME),
        // RocketMQ 5.3.3 needs no permission for a lite pull.
        Code::PullMessage | Code::LitePullMessage
        | Code::PopMessage | Code::AckMessage | Code::ChangeMessageInvisibleTime | Code::PeekMessage | Code::Notification
        | Code::ForwardToDeadLetters
        | Code::ConsumeMessageDirectly => Fields(&[CONSUMER_GROUP, TOPIC], CONSUME),
        Code::QueryMessage => Fields(&[TOPIC], Actions::from_slice(&[Sub, Get])),
        Code::ViewMessageById => Fields(&[TOPIC], Actions::from_slice(&[Sub, Get])),
        // A consumer needs these for its initial offset. RocketMQ 5.5.1 allows Sub for the first two,
        // and a pull reveals the min offset anyway.
        Code::SearchOffsetByTimestamp | Code::GetMaxOffset | Code::GetMinOffset => Fields(&[TOPIC], Actions::from_slice(&[Sub, Get])),
        Code::GetEarliestMsgStoreTime | Code::CheckRocksdbCqWriteProgress => Fields(&[TOPIC], READ),

        // clients
        Code::HeartBeat | Code::RelayHeartbeat => Heartbeat,
        // Authorized by a secret from an earlier RELAY_HEARTBEAT; returns only commands for the clients relayed with
        // that secret.
        Code::RelayCommands => Nothing,
        Code::LockBatchMq | Code::UnlockBatchMq => QueueLock,
        Code::UnregisterClient | Code::NotifyConsumerIdsChanged | Code::HeldMessages => Fields(&[CONSUMER_GROUP], CONSUME),
        Code::GetConsumerListByGroup => Fields(&[CONSUMER_GROUP], Actions::from_slice(&[Sub, Get])),
        Code::QueryConsumerOffset => Fields(&[TOPIC, CONSUMER_GROUP], Actions::from_slice(&[Sub, Get])),
        Code::UpdateConsumerOffset => Fields(&[TOPIC, CONSUMER_GROUP], Actions::from_slice(&[Sub, Update])),
        // RocketMQ 5.3.3 needs no permission for these two.
        Code::BatchAckMessage => Acknowledgements,
        Code::QueryAssignment => Assignment,
        // Only parses a filter expression. The subscription itself is checked with the heartbeat.
        Code::CheckClientConfig | Code::PopRollback => Authenticated,

        // lite topics
        Code::PopLiteMessage => Fields(&[CONSUMER_GROUP, TOPIC], CONSUME),
        Code::LiteSubscriptionCtl => Permission::LiteSubscriptions,
        Code::LiteLeases | Code::NotifyUnsubscribeLite => Fields(&[CONSUMER_GROUP], CONSUME),
        Code::GetBrokerLiteInfo => Cluster(READ),
        Code::GetParentTopicInfo => Fields(&[TOPIC], READ),
        Code::GetLiteTopicInfo => Fields(&[PARENT], READ),
        Code::GetLiteClientInfo => Fields(&[PARENT, GROUP], READ),
        Code::GetLiteGroupInfo => Fields(&[GROUP], READ),
        Code::TriggerLiteDispatch => Fields(&[GROUP], CHANGE),

        // topics and groups; RocketMQ 5.3.3 needs no permission for lists, nor for a new or changed group
        Code::UpdateAndCreateTopic => Fields(&[TOPIC], Actions::from_slice(&[Create])),
        Code::UpdateAndCreateTopicList => TopicList,
        Code::UpdateAndCreateStaticTopic => Fields(&[TOPIC], Actions::from_slice(&[Create])),
        Code::DeleteTopicInBroker => Fields(&[TOPIC], Actions::from_slice(&[Delete])),
        Code::UpdateAndCreateSubscriptionGroup => Group,
        Code::UpdateAndCreateSubscriptionGroupList => GroupList,
        Code::DeleteSubscriptionGroup => Fields(&[GROUP_NAME], Actions::from_slice(&[Delete])),
        Code::DeleteTopicInBrokerList => Permission::TopicDeletions,
        Code::DeleteSubscriptionGroupList => Permission::GroupDeletions,
        Code::UpdateAndGetGroupForbidden => Fields(&[GROUP, TOPIC], CHANGE),
        Code::InvokeBrokerToResetOffset => Fields(&[GROUP, TOPIC], CHANGE),
        Code::CloneGroupOffset => Fields(&[SOURCE_GROUP, DEST_GROUP, TOPIC], CHANGE),
        Code::ResumeCheckHalfMessage => Fields(&[TOPIC], CHANGE),
        Code::SetMessageRequestMode => Cluster(CHANGE),

        // read by tools
        Code::GetTopicConfig | Code::GetTopicStatsInfo | Code::QueryTopicConsumeByWho => Fields(&[TOPIC], READ),
        Code::GetSubscriptionGroupConfig | Code::QueryTopicsByConsumer => Fields(&[GROUP], READ),
        Code::GetConsumerConnectionList | Code::GetConsumerRunningInfo => Fields(&[CONSUMER_GROUP], READ),
        Code::GetConsumeStats => Fields(&[CONSUMER_GROUP, TOPIC, TOPICS], READ),
        Code::QueryConsumeQueue | Code::PollingInfo => Fields(&[TOPIC, CONSUMER_GROUP], READ),
        Code::InvokeBrokerToGetConsumerStatus | Code::GetConsumerStatusFromClient
        | Code::QueryConsumeTimeSpan | Code::QuerySubscriptionByConsumer => Fields(&[TOPIC, GROUP], READ),
        Code::QueryCorrectionOffset =>
            Fields(&[GROUPS, COMPARED_GROUP, TOPIC], READ),
        Code::GetProducerConnectionList | Code::GetAllProducerInfo | Code::ViewBrokerStatsData
        | Code::GetBrokerConsumeStats | Code::ExportRocksdbConfigToJson => Cluster(READ),
        Code::GetDiagnostics | Code::GetMessageStates | Code::ListDelayedMessages => Cluster(READ),
        Code::GetUndelivered => Cluster(READ),
        Code::GetAllTopicConfig | Code::GetTopicConfigList | Code::GetTopicNameList | Code::GetBrokerConfig
        | Code::GetBrokerRuntimeInfo | Code::GetSystemTopicListFromBroker | Code::GetAllSubscriptionGroupConfig
        | Code::GetAllConsumerOffset | Code::GetAllDelayOffset | Code::GetAllMessageRequestMode
        | Code::GetTimerCheckPoint | Code::GetTimerMetrics | Code::GetBrokerHaStatus | Code::GetBrokerEpochCache
        | Code::GetColdDataFlowCtrInfo | Code::QueryBrokerOffset | Code::RaftStatus | Code::ReserveBulkRead => Authenticated,

        // the broker as a whole; RocketMQ 5.3.3 needs no permission for most of these
        Code::UpdateBrokerConfig | Code::TriggerDeleteFiles | Code::CleanExpiredConsumeQueue | Code::CleanUnusedTopic
        | Code::DeleteExpiredCommitLog | Code::AddBroker | Code::RemoveBroker | Code::ExchangeBrokerHaInfo
        | Code::ResetMasterFlushOffset | Code::NotifyMinBrokerIdChange | Code::NotifyBrokerRoleChanged
        | Code::ResetConsumerClientOffset | Code::UpdateColdDataFlowCtrConfig | Code::RemoveColdDataFlowCtrConfig
        | Code::SetCommitLogReadMode | Code::InitConsumerOffsets => Cluster(CHANGE),
        Code::RaftAddReplica | Code::RaftRemoveReplica | Code::RaftTransferLeader | Code::RaftTrustReplica => Cluster(CHANGE),
        Code::RaftFinalizeUpgrade | Code::RedeliverMessage => Cluster(CHANGE),
        Code::RaftUpdateReplica => Cluster(CHANGE),
        Code::RaftAnnounceReplica | Code::TakeTransactionChecks | Code::UploadSegment => Cluster(CHANGE),
        Code::GetTieredCatalog | Code::GetAllLiteGroups => Cluster(READ),
        Code::ChangeTieredStorage | Code::RecordBackup => Cluster(CHANGE),
        // `TrustedLink` (between brokers) proves their password itself, container probes have no password, and a
        // connection can cancel only its own calls.
        Code::TrustedLink | Code::Ready | Code::GiveUpCall => Nothing,

        // users and permissions; RocketMQ 4 lets every user change all accounts
        Code::AuthCreateUser | Code::AuthUpdateUser | Code::AuthDeleteUser
        | Code::AuthCreateAcl | Code::AuthUpdateAcl | Code::AuthDeleteAcl
        | Code::UpdateAndCreateAclConfig | Code::DeleteAclConfig | Code::UpdateGlobalWhiteAddrsConfig => Cluster(CHANGE),
        Code::AddPassword | Code::DropFormerPassword => Cluster(CHANGE),
        Code::GetLastSignatures => Cluster(READ),
        Code::AuthGetUser | Code::AuthListUser | Code::AuthGetAcl | Code::AuthListAcl
        | Code::GetBrokerClusterAclInfo | Code::GetBrokerClusterAclConfig => Cluster(READ),

        // name servers
        Code::GetRouteInfoByTopic => Fields(&[TOPIC], Actions::from_slice(&[Pub, Sub, Get])),
        Code::GetBrokerClusterInfo | Code::GetAllTopicListFromNameServer | Code::GetTopicsByCluster
        | Code::GetSystemTopicListFromNs | Code::GetUnitTopicList | Code::GetHasUnitSubTopicList
        | Code::GetHasUnitSubUnunitTopicList => Authenticated,
        Code::GetKvConfig | Code::GetKvListByNamespace | Code::GetBrokerMemberGroup | Code::GetNamesrvConfig => Cluster(READ),
        // `QueryDataVersion` needs `Update`, because it also counts as a broker's heartbeat.
        Code::QueryDataVersion
        | Code::PutKvConfig | Code::DeleteKvConfig | Code::RegisterBroker | Code::UnregisterBroker | Code::BrokerHeartbeat
        | Code::WipeWritePermOfBroker | Code::AddWritePermOfBroker | Code::DeleteTopicInNamesrv
        | Code::RegisterTopicInNamesrv | Code::UpdateNamesrvConfig | Code::ForgetBroker => Cluster(CHANGE),

        // controllers
        Code::ControllerGetReplicaInfo | Code::ControllerGetMetadataInfo | Code::ControllerGetSyncStateData
        | Code::GetControllerConfig | Code::ControllerGetNextBrokerId | Code::GetBrokerLiveInfoRequest
        | Code::GetSyncStateDataRequest => Cluster(READ),
        Code::ControllerAlterSyncStateSet | Code::ControllerElectMaster | Code::ControllerRegisterBroker
        | Code::UpdateControllerConfig | Code::CleanBrokerData | Code::ControllerApplyBrokerId
        | Code::BrokerCloseChannelRequest | Code::CheckNotActiveBrokerRequest
        | Code::RaftBrokerHeartBeatEventRequest => Cluster(CHANGE),
    }
}

/// The stored message that this request names by its position. RocketMQ 5.3.3 trusts the topic in the request, or needs no
/// permission.
pub fn stored_message_ref(code: RequestCode) -> Option<StoredMessageRef> {
    use Action::{Get, Pub, Sub, Update};
    let (field, actions): (_, &[Action]) = match code {
        RequestCode::ViewMessageById => ("offset", &[Sub, Get]),
        RequestCode::ConsumerSendMsgBack => ("offset", &[Sub]),
        RequestCode::ConsumeMessageDirectly => ("msgId", &[Sub]),
        RequestCode::EndTransaction => ("commitLogOffset", &[Pub]),
        RequestCode::ResumeCheckHalfMessage => ("msgId", &[Update]),
        _ => return None,
    };
    Some(StoredMessageRef { field, actions: Actions::from_slice(actions) })
}

/// Whether only operators send this request, never clients or brokers. `localAdminOnly` restricts such requests to the
/// local machine.
pub fn is_admin_request(code: RequestCode) -> bool {
    use RequestCode as Code;
    let is_between_servers = matches!(
        code,
        Code::RegisterBroker
            | Code::UnregisterBroker
            | Code::BrokerHeartbeat
            | Code::QueryDataVersion
            | Code::RegisterTopicInNamesrv
            | Code::GetBrokerMemberGroup
            | Code::ExchangeBrokerHaInfo
            | Code::NotifyMinBrokerIdChange
            | Code::RaftAnnounceReplica
            | Code::TakeTransactionChecks
            | Code::UploadSegment
            | Code::GetTieredCatalog
            | Code::GetAllLiteGroups
    );
    match permission(code) {
        Permission::Cluster(_) => !is_between_servers,
        Permission::TopicList | Permission::Group | Permission::GroupList => true,
        Permission::TopicDeletions | Permission::GroupDeletions => true,
        Permission::Fields(_, actions) => {
            let is_client_request = matches!(code, Code::UpdateConsumerOffset);
            [Action::Create, Action::Update, Action::Delete].iter().any(|action| actions.contains(*action))
                && !is_client_request
        }
        _ => false,
    }
}

#[cfg(test)]
#[path = "permission_tests.rs"]
mod tests;
