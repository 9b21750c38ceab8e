//! `updateTopic`: creates or changes a topic at one master or at all of a cluster.

use anyhow::Context;

use super::tiered_status;
use crate::change::fields::parse_prefixed_attributes;
use crate::change::{OrderConfMode, ResourceChange, ResourceSpec, TopicFields, WriteMode};
use crate::command_context::apply_changes::{FORCE, ensure_applied_everywhere};
use crate::command_context::{Command, CommandContext};
use crate::options::Opt;
use crate::output::JsonObject;
use crate::session::Session;
use crate::topics::{config_text, parse_attributes};
use crate::warn;

pub(crate) const COMMAND: Command = Command {
    name: "updateTopic",
    about: "Create or change a topic.",
    options: &[
        Opt::broker("b", "brokerAddr", "at this broker").required_unless_alternative(),
        Opt::value("c", "clusterName", "at every master of this cluster")
            .required_unless_alternative()
            .default_to_only_cluster(),
        Opt::value("a", "attributes", "attributes to set or remove: +message.type=FIFO,+a=b,-c"),
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::value(
            "r",
            "readQueueNums",
            "queues for reading [default: 8 for a new topic, and at least as many as -w]",
        ),
        Opt::value("w", "writeQueueNums", "queues for writing [default: 8 for a new topic]"),
        Opt::value("p", "perm", "permission: 2 write, 4 read, 6 both"),
        Opt::boolean("o", "order", "whether it is an ordered topic (true|false)"),
        Opt::boolean("u", "unit", "whether it is a unit topic (true|false)"),
        Opt::boolean("s", "hasUnitSub", "whether units subscribe to it (true|false)"),
        FORCE,
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let args = ctx.args;
    let fields = TopicFields {
        read_queue_nums: args.number("r")?,
        write_queue_nums: args.number("w")?,
        perm: args.number("p")?,
        order: args.boolean("o"),
        unit: args.boolean("u"),
        has_unit_sub: args.boolean("s"),
        attributes: parse_prefixed_attributes(args.value("a").map(parse_attributes).unwrap_or_default()),
        ..TopicFields::default()
    };
    let sets_reserve_time = matches!(fields.attributes.get("reserve.time"), Some(Some(_)));
    let order_conf = if fields.order.is_some() { OrderConfMode::Set } else { OrderConfMode::Follow };
    let spec = ResourceSpec { order_conf, ..ResourceSpec::new(args.required("t"), WriteMode::Put, fields) };
    let plan = ctx.plan(&[ResourceChange::Topic(spec)]).await?;
    let config = plan.last_topic().context("no broker name is available for the topic")?.clone();
    let outcome = ctx.apply(plan).await?;
    let masters = Vec::from_iter(outcome.applied.iter().map(|applied| applied.address.clone()));
    let mut created = String::new();
    for address in &masters {
        if sets_reserve_time {
            warn_of_reserve_time(ctx.session, address).await;
        }
        created += &format!("create topic to {address} success.\n");
    }
    let scope_text = if args.has("b") { "broker" } else { "cluster" };
    let ordered = outcome
        .order_confs
        .first()
        .map(|conf| format!("set {scope_text} orderConf. isOrder=true, orderConf=[{conf}]\n"));
    let ordered = ordered.unwrap_or_default();
    let lines = if args.has("b") { ordered + &created } else { created + &ordered };
    if !masters.is_empty() {
        let json = JsonObject::from_body(&config).value("brokerAddrs", &masters);
        ctx.out.show(&format!("{lines}{}\n", config_text(&config)), json)?;
    }
    ensure_applied_everywhere(outcome)
}

/// Warns that `reserve.time` has no effect without tiered storage. Like RocketMQ, the broker accepts it anyway.
async fn warn_of_reserve_time(session: &Session, address: &str) {
    if let Ok(None) = tiered_status::fetch_status(session, address).await {
        warn(&format!(
            "reserve.time has no effect at {address}, which has no tiered storage: messages expire after fileReservedTime"
        ));
    }
}
