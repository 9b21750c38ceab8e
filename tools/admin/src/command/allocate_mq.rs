//! `allocateMQ`: which consumer would get which queues of a topic.

use std::collections::{BTreeMap, BTreeSet};

use protocol::json::Json;
use trireme_client::{MessageQueue, allocate_averagely};

use crate::command_context::{Command, CommandContext};
use crate::offsets::readable_queues;
use crate::options::Opt;
use crate::output::JsonObject;

pub(crate) const COMMAND: Command = Command {
    name: "allocateMQ",
    about: "Show which consumers would get which queues of a topic.",
    options: &[
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::value("i", "ipList", "the consumers, separated by commas").required(),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let topic = ctx.args.required("t");
    let queues = readable_queues(topic, &ctx.session.route(topic).await?);
    let ips: Vec<String> = ctx.args.required("i").split(',').map(|ip| ip.trim().to_owned()).collect();
    let result = allocation(&ips, &queues.into_iter().collect());
    let text = format!("{{\"result\":{}}}\n", String::from_utf8_lossy(&result.to_json()));
    ctx.out.show(&text, JsonObject::default().value("result", &result))?;
    Ok(())
}

fn allocation(ips: &[String], queues: &BTreeSet<MessageQueue>) -> BTreeMap<String, Vec<MessageQueue>> {
    let allocate = |ip: &String| (ip.clone(), allocate_averagely(ip, ips, queues).into_iter().collect());
    ips.iter().map(allocate).collect()
}
