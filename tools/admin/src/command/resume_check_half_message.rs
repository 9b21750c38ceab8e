//! `resumeCheckHalfMessage`: lists, rechecks, commits or rolls back *parked* transactions: those still undecided after
//! `transactionCheckMax` checks. RocketMQ offers the recheck only in its admin library.

use anyhow::{Context, bail, ensure};
use diagnostics::{ParkedTransaction, ParkedTransactions};
use protocol::header::{EndTransactionRequestHeader, ResumeCheckHalfMessageRequestHeader};
use protocol::message::MessageExt;
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, properties, sys_flag, topic, trireme_fields};

use crate::command_context::{Command, CommandContext};
use crate::concurrency::call_all;
use crate::doctor::formatting::format_duration;
use crate::messages;
use crate::options::Opt;
use crate::output::JsonObject;
use crate::procedure::DRY_RUN;
use crate::session::Session;
use crate::text::now_millis;

pub(crate) const COMMAND: Command = Command {
    name: "resumeCheckHalfMessage",
    about: "List, check again, commit or dismiss transactions that exceeded transactionCheckMax.",
    options: &[
        Opt {
            is_positional: true,
            ..Opt::value("i", "msgId", "offset message ids, separated by commas")
                .required_unless_alternative()
        },
        Opt::flag("", "all", "all such transactions; with --dryRun, list them").required_unless_alternative(),
        Opt::value("t", "topic", "with --all: only those of this topic"),
        Opt::broker("b", "broker", "with --all: only at this broker"),
        Opt::flag("", "commit", "with -i: deliver them without a transaction check"),
        Opt::flag("", "dismiss", "roll them back without a transaction check"),
        DRY_RUN,
    ],
    run: |ctx| Box::pin(run(ctx)),
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransactionAction {
    Resume,
    Commit,
    Dismiss,
}

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let CommandContext { session, args, .. } = ctx;
    let action = match (args.has("commit"), args.has("dismiss")) {
        (true, true) => bail!("give either --commit or --dismiss, not both"),
        (true, false) => TransactionAction::Commit,
        (false, true) => TransactionAction::Dismiss,
        (false, false) => TransactionAction::Resume,
    };
    let Some(ids) = args.value("i") else {
        ensure!(
            action != TransactionAction::Commit,
            "--commit needs -i, because some of the transactions may have failed"
        );
        return run_all(&mut ctx, action).await;
    };
    ensure!(!["all", "t", "b"].iter().any(|key| args.has(key)), "give either -i, or --all with -t and -b");
    for id in ids.split(',').map(str::trim).filter(|id| !id.is_empty()) {
        let found = messages::by_offset_id(session, None, OffsetMessageId::parse(id)?).await?;
        ensure!(
            action == TransactionAction::Resume || found.message.topic == topic::TRANSACTION_HALF,
            "{id} is not the id of a half message; use an id that --all --dryRun lists"
        );
        apply_action_to_all(&mut ctx, &found.address, action, &[to_parked_transaction(id, &found.message)])
            .await?;
    }
    Ok(())
}

/// Acts on the parked transactions of all selected masters, continuing after a failure.
async fn run_all(ctx: &mut CommandContext<'_>, action: TransactionAction) -> anyhow::Result<()> {
    let session = ctx.session;
    let masters = if ctx.args.has("b") { ctx.masters().await? } else { session.masters(None).await? };
    let (mut count, mut failures) = (0, Vec::new());
    for address in masters {
        match run_on_master(ctx, &address, action).await {
            Ok(broker_count) => count += broker_count,
            Err(error) => failures.push(format!("{address}: {error:#}")),
        }
    }
    failures.extend(session.absent_brokers.ensure_none_absent().err().map(|error| error.to_string()));
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    if count == 0 {
        ctx.out.heading("No parked transactions were found.\n")?;
    }
    Ok(())
}

/// Returns the number of transactions that it acted on.
async fn run_on_master(
    ctx: &mut CommandContext<'_>,
    address: &str,
    action: TransactionAction,
) -> anyhow::Result<usize> {
    let (mut count, mut next) = (0, Some(0_u64));
    while let Some(from) = next {
        let request = RemotingCommand::request(RequestCode::GetMessageStates)
            .with_ext("topic", topic::TRANSACTION_CHECK_MAX_TIME)
            .with_ext("queueId", "0")
            .with_ext("queueOffset", &from.to_string());
        let response = ctx.session.call(address, request).await;
        let response = response
            .context("failed to list its parked transactions, which only Trireme's brokers support")?;
        let mut list: ParkedTransactions = serde_json::from_slice(&response.body)?;
        list.transactions.retain(|parked| ctx.args.value("t").is_none_or(|topic| parked.topic == topic));
        apply_action_to_all(ctx, address, action, &list.transactions).await?;
        count += list.transactions.len();
        next = list.next;
    }
    Ok(count)
}

/// Acts on each transaction, prints the successes, and returns the first failure.
async fn apply_action_to_all(
    ctx: &mut CommandContext<'_>,
    address: &str,
    action: TransactionAction,
    transactions: &[ParkedTransaction],
) -> anyhow::Result<()> {
    let (session, is_dry) = (ctx.session, ctx.args.has(DRY_RUN.key()));
    let outcomes = call_all(transactions, |parked| async move {
        if is_dry { Ok(()) } else { apply_action(session, address, action, parked).await }
    });
    let outcomes = outcomes.await;
    let result = match (action, is_dry) {
        (TransactionAction::Resume, false) => "resumed the checks of",
        (TransactionAction::Resume, true) => "would resume the checks of",
        (TransactionAction::Commit, false) => "committed",
        (TransactionAction::Commit, true) => "would commit",
        (TransactionAction::Dismiss, false) => "dismissed",
        (TransactionAction::Dismiss, true) => "would dismiss",
    };
    for (parked, _) in transactions.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok()) {
        let ParkedTransaction { id, topic, producer_group, offset_id, age_ms, .. } = parked;
        let text = format!(
            "{result} {offset_id}: message {id} of topic {topic}, producer group {producer_group}, stored {} ago\n",
            format_duration(*age_ms)
        );
        let json =
            JsonObject::default().text("offsetMsgId", offset_id).text("msgId", id).text("topic", topic);
        ctx.out.show(&text, json.text("producerGroup", producer_group).value("ageMs", age_ms))?;
    }
    outcomes.into_iter().collect()
}

async fn apply_action(
    session: &Session,
    address: &str,
    action: TransactionAction,
    parked: &ParkedTransaction,
) -> anyhow::Result<()> {
    let id = parked.offset_id.as_str();
    let end_request = |commit_or_rollback| {
        let header = EndTransactionRequestHeader {
            topic: Some(parked.topic.as_str().into()),
            producer_group: parked.producer_group.as_str().into(),
            tran_state_table_offset: parked.queue_offset.cast_signed(),
            commit_log_offset: OffsetMessageId::parse(id)?.physical_offset.cast_signed(),
            commit_or_rollback,
            msg_id: id.into(),
            ..EndTransactionRequestHeader::default()
        };
        anyhow::Ok(RemotingCommand::request_with(RequestCode::EndTransaction, &header))
    };
    let request = match action {
        TransactionAction::Resume => {
            let header = ResumeCheckHalfMessageRequestHeader { topic: None, msg_id: Some(id.into()) };
            RemotingCommand::request_with(RequestCode::ResumeCheckHalfMessage, &header)
        }
        TransactionAction::Commit => end_request(sys_flag::TRANSACTION_COMMIT)?,
        TransactionAction::Dismiss => end_request(sys_flag::TRANSACTION_ROLLBACK)?,
    };
    let response = session.call(address, request).await?;
    ensure!(
        !response.ext_fields.contains(trireme_fields::WITHOUT_EFFECT),
        "the transaction of {id} has already ended with the opposite outcome"
    );
    Ok(())
}

/// Converts a half message, or its copy in `TRANS_CHECK_MAX_TIME_TOPIC`.
fn to_parked_transaction(offset_id: &str, message: &MessageExt) -> ParkedTransaction {
    let property = |name| message.properties.get(name).unwrap_or_default().to_owned();
    ParkedTransaction {
        id: message.message_id(),
        topic: property(properties::REAL_TOPIC),
        producer_group: property(properties::PRODUCER_GROUP),
        offset_id: offset_id.to_owned(),
        queue_offset: message.queue_offset,
        age_ms: now_millis() - message.store_timestamp,
    }
}
