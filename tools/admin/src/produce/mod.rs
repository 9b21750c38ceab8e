//! `produce`: sends the lines of standard input as messages. Trireme only.
//!
//! Invariant: a malformed or rejected line ends the command, with all earlier lines sent and no later one. Different
//! queues are sent concurrently, so an outage can leave gaps, which the error lists.

mod input;
mod progress;
mod queue_selector;
mod sender;

use anyhow::{anyhow, ensure};
use protocol::topic;
use tokio::signal::unix::{SignalKind, signal};

use self::input::InputReader;
use self::queue_selector::QueueSelector;
use self::sender::BatchSender;
use crate::command_context::{Command, CommandContext};
use crate::options::Opt;
use crate::output::JsonObject;
use crate::topic_brokers::{TIMEOUT, TopicBrokers};

pub(crate) const COMMAND: Command = Command {
    name: "produce",
    about: "Send each line of standard input as a message, or import with --json what tail --json wrote.",
    options: &[
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::value("c", "tags", "the tag, if a line has none"),
        Opt::value("k", "key", "the keys, separated by spaces, if a line has none"),
        Opt::value("g", "messageGroup", "the FIFO group, if a line has none: keeps the order of the lines"),
        Opt::value("p", "properties", "user properties of every message: a=b,c=d"),
        Opt::broker_name("b", "broker", "send only to this broker"),
        Opt::value("i", "qid", "send only to queues with this id"),
        Opt::flag("", "newIds", "give the messages new ids instead of those in the JSON lines"),
        Opt::value("", "maxMessageSize", "the longest body in bytes [default: 4194304]"),
        TIMEOUT,
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (args, topic) = (ctx.args, ctx.args.required("t"));
    topic::validate(topic)?;
    let input = InputReader::new(args)?;
    let brokers = TopicBrokers::for_sending(ctx.session, topic, args).await?;
    // A topic that the first message creates has no route of its own yet.
    let route = ctx.session.route_with_down_queues(topic).await.unwrap_or_else(|_| brokers.route().clone());
    let selector = QueueSelector::new(topic, &route, args.value("b"), args.number("i")?)?;
    let sender = BatchSender::new(&brokers, selector);
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let send_all = async {
        let mut chunks = input.read_in_background()?;
        while let Some(chunk) = chunks.recv().await {
            sender.send(chunk?).await?;
        }
        anyhow::Ok(())
    };
    let outcome = tokio::select! {
        biased;
        _ = interrupt.recv() => Err(anyhow!("interrupted")),
        _ = terminate.recv() => Err(anyhow!("terminated")),
        outcome = send_all => outcome,
    };
    let progress = sender.into_progress();
    outcome.map_err(|error| anyhow!("{}. {progress}", crate::error_line(&error)))?;
    let sent = progress.messages;
    let text = format!("Sent {sent} message{} to {topic}.\n", if sent == 1 { "" } else { "s" });
    ctx.out.show(&text, JsonObject::default().text("topic", topic).value("sent", &sent))?;
    ensure!(
        progress.unconfirmed == 0,
        "{} messages are stored, but a disk or a slave did not confirm them",
        progress.unconfirmed
    );
    Ok(())
}
