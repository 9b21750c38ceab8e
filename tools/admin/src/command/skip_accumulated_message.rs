//! `skipAccumulatedMessage`: takes a group to the end of every queue.

use super::reset_offset_by_time::{shown, table};
use crate::call::{Call, Command};
use crate::options::Opt;
use crate::reset::{AT_END, Reset};

pub(crate) const COMMAND: Command = Command {
    name: "skipAccumulatedMessage",
    about: "Skip a consumer group's backlog: reset its offsets to the end.",
    options: &[
        Opt::value("g", "group", "name of the group").required(),
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::boolean("f", "force", "force the reset (true|false) [default: true]"),
        Opt::value("c", "cluster", "at the brokers of this cluster"),
    ],
    run: |call| Box::pin(run(call)),
};

async fn run(call: Call<'_>) -> anyhow::Result<()> {
    let given = call.given;
    let reset = Reset {
        group: given.need("g"),
        topic: given.need("t"),
        timestamp: AT_END,
        is_force: given.truth("f").unwrap_or(true),
        cluster: given.value("c"),
    };
    let done = reset.all_queues(call.session).await?;
    call.out.show(&table(&done), shown(&done))?;
    Ok(())
}
