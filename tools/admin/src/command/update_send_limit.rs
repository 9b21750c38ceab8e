//! `updateSendLimit`: changes one limit in the setting `sendLimits`. Trireme only.

use anyhow::{bail, ensure};
use config::{LimitScope, SEND_LIMITS, SendLimit, SendLimits};
use daemon::ConfigValue;

use crate::change::{ChangePlan, ChangeTargets, ResourceChange, SendRates};
use crate::command_context::apply_changes::ensure_applied_everywhere;
use crate::command_context::{Command, CommandContext};
use crate::options::Opt;

pub(crate) const COMMAND: Command = Command {
    name: "updateSendLimit",
    about: "Limit the messages and bytes per second that each broker name accepts for a topic, or from a user.",
    options: &[
        Opt::broker("b", "brokerAddr", "on this broker, or its Raft group").required_unless_alternative(),
        Opt::value("c", "clusterName", "on every broker of this cluster")
            .required_unless_alternative()
            .default_to_only_cluster(),
        Opt::value("t", "topic", "limit the sends to this topic"),
        Opt::value("u", "user", "limit the sends of this user"),
        Opt::value("m", "messages", "messages per second; 0 removes this limit"),
        Opt::value("s", "bytes", "bytes per second; 0 removes this limit"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (scope, name) = match (ctx.args.value("t"), ctx.args.value("u")) {
        (Some(topic), None) => (LimitScope::Topic, topic),
        (None, Some(user)) => (LimitScope::User, user),
        _ => bail!("give either a topic with -t or a user with -u"),
    };
    let (messages, bytes) = (ctx.args.number::<u64>("m")?, ctx.args.number::<u64>("s")?);
    ensure!(
        messages.or(bytes).is_some(),
        "give messages per second with -m, bytes per second with -s, or both"
    );
    let change =
        ResourceChange::SendLimit { scope, name: name.to_owned(), rates: SendRates { messages, bytes } };
    let mut outcome = ctx
        .apply(ChangePlan::build_like_rocketmq(ctx.session, &targets(&ctx).await?, &[change]).await?)
        .await?;
    for applied in &mut outcome.applied {
        let settings = ctx.session.fetch_settings(&applied.address).await?;
        let limits = settings.get(SEND_LIMITS).and_then(SendLimits::parse).unwrap_or_default();
        let rates = limits.get(scope, name).map_or_else(|| "no limit".to_owned(), SendLimit::rates);
        for (address, remark) in applied.remarks.drain(..) {
            writeln!(ctx.out, "{address}: {} {name}: {rates} ({remark})", scope.name())?;
        }
    }
    if scope == LimitScope::Topic && ctx.args.has("c") && ctx.session.route(name).await.is_err() {
        writeln!(ctx.out, "Note: the topic {name} does not exist now.")?;
    }
    ensure_applied_everywhere(outcome)
}

/// Redirects `-b` from a replica to its leader: a follower's limits may be stale, and would overwrite the group's.
async fn targets(ctx: &CommandContext<'_>) -> anyhow::Result<ChangeTargets> {
    let session = ctx.session;
    if let Some(address) = ctx.args.value("b")
        && session.fetch_settings(address).await?.get("enableDLegerCommitLog") == Some("true")
        && let Ok(leader) =
            async { session.address_of_broker(&session.broker_name_of_address(address).await?).await }.await
    {
        return Ok(ChangeTargets::single(&leader));
    }
    ctx.targets().await
}
