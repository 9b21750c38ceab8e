//! `queryMsgByOffset`: the message at one place of a queue.

use anyhow::bail;
use protocol::body::MessageQueue;

use super::query_msg_by_id;
use crate::call::{Call, Command};
use crate::messages::Found;
use crate::options::Opt;
use crate::{lite, offsets};

pub(crate) const COMMAND: Command = Command {
    name: "queryMsgByOffset",
    about: "Show the message at one offset of a queue.",
    options: &[
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::broker_name("b", "brokerName", "the broker").required(),
        Opt::value("i", "queueId", "the queue").required(),
        Opt::value("o", "offset", "offset in the queue").required(),
        Opt::value("f", "bodyFormat", "also print the body, in this character set (UTF-8)"),
    ],
    run: |call| Box::pin(run(call)),
};

async fn run(call: Call<'_>) -> anyhow::Result<()> {
    let (broker, offset) = (call.given.need("b"), call.given.need_number("o")?);
    let queue = MessageQueue::new(call.given.need("t"), broker, call.given.need_number("i")?);
    let address = call.session.address_of(broker).await?;
    let pulled = offsets::pull(call.session, &address, &queue, "*", offset, 1).await?;
    match pulled.messages.into_iter().find(|message| lite::offset_in(&queue.topic, message) == Some(offset)) {
        Some(message) => {
            let found = Found { broker: broker.to_owned(), address, message };
            query_msg_by_id::show(call.session, &found, call.given.has("f"), call.out).await
        }
        None => bail!("{} has no message at offset {offset}", offsets::queue_text(&queue)),
    }
}
