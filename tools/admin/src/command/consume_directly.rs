//! Lets one connected consumer consume one message now; part of `queryMsgById` and `queryMsgByUniqueKey`.

use anyhow::Context;
use protocol::body::ConsumeMessageDirectlyResult;
use protocol::header::ConsumeMessageDirectlyResultRequestHeader;
use protocol::{RemotingCommand, RequestCode};

use crate::groups;
use crate::messages::LocatedMessage;
use crate::session::Session;

/// Sends the request through the client's broker, and formats the client's response.
pub(super) async fn consume(
    session: &Session,
    group: &str,
    client: &str,
    LocatedMessage { broker, message, .. }: &LocatedMessage,
) -> anyhow::Result<String> {
    let brokers = groups::brokers(session, group, Some(&message.topic)).await?;
    let (name, address) = brokers
        .get_key_value(broker)
        .or_else(|| brokers.iter().next())
        .with_context(|| format!("consumer group {group} not found on any broker"))?;
    let header = ConsumeMessageDirectlyResultRequestHeader {
        consumer_group: group.into(),
        client_id: Some(client.into()),
        msg_id: Some(message.offset_message_id().into()),
        broker_name: Some(name.into()),
        topic: Some(message.topic.as_str().into()),
        topic_sys_flag: None,
        group_sys_flag: None,
    };
    let request = RemotingCommand::request_with(RequestCode::ConsumeMessageDirectly, &header);
    let result: ConsumeMessageDirectlyResult = session.fetch_body(address, request).await?;
    Ok(text(&result))
}

fn text(result: &ConsumeMessageDirectlyResult) -> String {
    format!(
        "ConsumeMessageDirectlyResult [order={}, autoCommit={}, consumeResult={}, remark={}, spentTimeMills={}]",
        result.order,
        result.auto_commit,
        result.consume_result.map_or("null", |result| result.name()),
        result.remark.as_deref().unwrap_or("null"),
        result.spent_time_mills,
    )
}

#[cfg(test)]
mod tests {
    use protocol::body::CMResult;

    use super::*;

    /// Printed by RocketMQ 5.3.3.
    #[test]
    fn the_result_is_rocketmqs() {
        let result = ConsumeMessageDirectlyResult {
            auto_commit: true,
            consume_result: Some(CMResult::CrSuccess),
            spent_time_mills: 1,
            ..ConsumeMessageDirectlyResult::default()
        };
        assert_eq!(
            text(&result),
            "ConsumeMessageDirectlyResult [order=false, autoCommit=true, consumeResult=CR_SUCCESS, remark=null, spentTimeMills=1]"
        );
    }
}
