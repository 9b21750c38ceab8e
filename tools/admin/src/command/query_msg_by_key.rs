//! `queryMsgByKey`: the messages of a topic that have a key.

use anyhow::bail;
use protocol::header::QueryMessageRequestHeader;
use protocol::message::MessageExt;

use crate::command_context::{Command, CommandContext};
use crate::concurrency::call_all;
use crate::options::Opt;
use crate::session::Session;
use crate::text::parse_time;
use crate::{lite, message_text, messages};

pub(crate) const COMMAND: Command = Command {
    name: "queryMsgByKey",
    about: "Find messages by key.",
    options: &[
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::value("k", "msgKey", "the key").required(),
        Opt::value(
            "b",
            "beginTimestamp",
            "earliest store time: an age (15m), a time (2026-11-22T19:38) or milliseconds",
        ),
        Opt::value(
            "e",
            "endTimestamp",
            "latest store time: an age (15m), a time (2026-11-22T19:38) or milliseconds",
        ),
        Opt::value("m", "maxNum", "maximum number of messages [default: 64]"),
        Opt::value(
            "c",
            "cluster",
            "query the brokers of this cluster; for a light queue, name its parent topic",
        ),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

/// The default limit. Source: RocketMQ `QueryMsgByKeySubCommand`.
const MESSAGES_MAX: i32 = 64;

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (args, zone) = (ctx.args, &ctx.session.zone);
    let now = crate::text::now_millis();
    let time =
        |key: &str, default: i64| args.value(key).map_or(Ok(default), |text| parse_time(text, now, zone));
    let header = QueryMessageRequestHeader {
        topic: lite::indexed_topic(args.required("t"), args.value("c")).into(),
        key: args.required("k").into(),
        max_num: args.number("m")?.unwrap_or(MESSAGES_MAX),
        begin_timestamp: time("b", 0)?,
        end_timestamp: time("e", i64::MAX)?,
    };
    let found = query(ctx.session, &header, args.value("c")).await?;
    let known_ids = found.iter().map(MessageExt::message_id).collect();
    let pending = super::pending_messages::describe_pending(ctx.session, &header, false, known_ids)
        .await
        .unwrap_or_default();
    if found.is_empty() && !pending.is_empty() {
        bail!(pending.join("\n"));
    }
    pending.iter().for_each(|line| crate::warn(line));
    if found.is_empty() {
        bail!("no message of topic {} has the key {}", header.topic, header.key);
    }
    ctx.out.heading(&format!("{:<50} {:>4} {:>40}\n", "#Message ID", "#QID", "#Offset"))?;
    for message in &found {
        let line = line(message.message_id(), message.queue_id, message.queue_offset) + "\n";
        ctx.out.show(&line, message_text::to_json_object(message))?;
    }
    Ok(())
}

fn line(id: impl std::fmt::Display, queue: i32, offset: u64) -> String {
    format!("{:<50} {queue:>4} {offset:>40}", id.to_string())
}

/// Queries by key at every broker of the topic, or of `cluster` if given. No match is not an error.
pub(super) async fn query(
    session: &Session,
    header: &QueryMessageRequestHeader,
    cluster: Option<&str>,
) -> anyhow::Result<Vec<MessageExt>> {
    let mut found = Vec::new();
    let brokers = session.brokers_of_topic(cluster.unwrap_or(&header.topic)).await?;
    let responses = call_all(&brokers, |(broker, address)| {
        messages::query_broker(session, broker, address, header, false)
    });
    for (broker, matches) in brokers.keys().zip(responses.await) {
        let matches = matches?;
        if usize::try_from(header.max_num).is_ok_and(|max| matches.len() >= max) {
            crate::warn(&format!(
                "broker {broker} may have more messages with the key than the latest {}; raise the limit, or give an earlier time with -e",
                matches.len()
            ));
        }
        found.extend(matches.into_iter().map(|found| found.message));
    }
    found.sort_by_key(|message| message.store_timestamp);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Printed by RocketMQ 5.3.3.
    #[test]
    fn a_message_is_rocketmqs_line() {
        assert_eq!(
            line("FD0000000000000000000000000000023E674E0E2F2A705AA9290000", 3, 0),
            "FD0000000000000000000000000000023E674E0E2F2A705AA9290000    3                                        0"
        );
    }
}
