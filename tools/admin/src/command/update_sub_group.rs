//! `updateSubGroup`: creates or changes a consumer group.

use anyhow::Context;

use crate::change::fields::parse_prefixed_attributes;
use crate::change::{GroupFields, ResourceChange, ResourceSpec, RetryPolicy, WriteMode};
use crate::command_context::apply_changes::ensure_applied_everywhere;
use crate::command_context::{Command, CommandContext};
use crate::groups::config_text;
use crate::options::{Opt, ParsedArgs};
use crate::output::JsonObject;
use crate::topics::parse_attributes;

pub(crate) const COMMAND: Command = Command {
    name: "updateSubGroup",
    about: "Create or change a consumer group.",
    options: &[
        Opt::broker("b", "brokerAddr", "at this broker").required_unless_alternative(),
        Opt::value("c", "clusterName", "at every master of this cluster")
            .required_unless_alternative()
            .default_to_only_cluster(),
        Opt::value("g", "groupName", "name of the group").required(),
        Opt::boolean("s", "consumeEnable", "whether it may consume (true|false)"),
        Opt::boolean("m", "consumeFromMinEnable", "whether it starts at the minimum offset (true|false)"),
        Opt::boolean("d", "consumeBroadcastEnable", "whether it may broadcast (true|false)"),
        Opt::boolean("o", "consumeMessageOrderly", "whether it consumes in order (true|false)"),
        Opt::value("q", "retryQueueNums", "number of queues of its retry topic"),
        Opt::value("r", "retryMaxTimes", "maximum number of retries of a message"),
        Opt::value("p", "groupRetryPolicy", "how retries are delayed, as JSON"),
        Opt::value("i", "brokerId", "id of the broker that it reads from"),
        Opt::value("w", "whichBrokerWhenConsumeSlowly", "id of the broker that it reads from when it lags"),
        Opt::boolean(
            "a",
            "notifyConsumerIdsChanged",
            "notify members at once when the membership changes (true|false)",
        ),
        Opt::value("", "attributes", "attributes: +a=b,+c=d,-e"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    // Broadcasting and starting at the minimum offset are off by default. Source: RocketMQ `UpdateSubGroupSubCommand`.
    let defaults = GroupFields {
        consume_broadcast_enable: Some(false),
        consume_from_min_enable: Some(false),
        ..GroupFields::default()
    };
    let spec =
        ResourceSpec::new(ctx.args.required("g"), WriteMode::Put, fields(ctx.args)?).with_defaults(defaults);
    let plan = ctx.plan(&[ResourceChange::Group(spec)]).await?;
    let config = plan.last_group().context("no broker name is available for the consumer group")?.clone();
    let outcome = ctx.apply(plan).await?;
    for applied in &outcome.applied {
        writeln!(ctx.out, "create subscription group to {} success.", applied.address)?;
    }
    if !outcome.applied.is_empty() {
        ctx.out.show(&(config_text(&config) + "\n"), JsonObject::from_body(&config))?;
    }
    ensure_applied_everywhere(outcome)
}

fn fields(args: &ParsedArgs) -> anyhow::Result<GroupFields> {
    Ok(GroupFields {
        consume_enable: args.boolean("s"),
        consume_from_min_enable: args.boolean("m"),
        consume_broadcast_enable: args.boolean("d"),
        consume_message_orderly: args.boolean("o"),
        notify_consumer_ids_changed_enable: args.boolean("a"),
        retry_queue_nums: args.number("q")?,
        retry_max_times: args.number("r")?,
        broker_id: args.number("i")?,
        which_broker_when_consume_slowly: args.number("w")?,
        group_retry_policy: args
            .value("p")
            .map(RetryPolicy::parse)
            .transpose()
            .map_err(anyhow::Error::msg)?,
        attributes: parse_prefixed_attributes(
            args.value("attributes").map(parse_attributes).unwrap_or_default(),
        ),
        ..GroupFields::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> anyhow::Result<GroupFields> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        fields(&ParsedArgs::parse(COMMAND.options, &words).map_err(|error| anyhow::anyhow!("{error}"))?)
    }

    #[test]
    fn a_retry_policy_is_json() {
        let fields = parsed(r#"-c C -g CG -p {"type":"EXPONENTIAL"}"#).unwrap();
        assert_eq!(fields.group_retry_policy.unwrap().kind, "EXPONENTIAL");
        assert!(parsed("-c C -g CG -p [").is_err());
    }
}
