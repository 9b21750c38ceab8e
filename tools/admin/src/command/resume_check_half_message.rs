//! `resumeCheckHalfMessage`: lists the transactions that have had all their checks, and resumes the checks, commits or dismisses them.
//! RocketMQ has the request for the checks in its admin library, and no command.

use anyhow::{Context, bail, ensure};
use diagnostics::{ParkedTransaction, ParkedTransactions};
use protocol::header::{EndTransactionRequestHeader, ResumeCheckHalfMessageRequestHeader};
use protocol::message::MessageExt;
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, own_fields, properties, sys_flag, topic};

use crate::call::{Call, Command};
use crate::doctor::words::span;
use crate::messages;
use crate::options::Opt;
use crate::output::Shown;
use crate::overlap::ask_all;
use crate::procedure::DRY_RUN;
use crate::session::Session;
use crate::text::now_millis;

pub(crate) const COMMAND: Command = Command {
    name: "resumeCheckHalfMessage",
    about: "List, check again, commit or dismiss transactions that exceeded transactionCheckMax.",
    options: &[
        Opt {
            takes_bare_word: true,
            ..Opt::value("i", "msgId", "offset message id; several with commas").one_of()
        },
        Opt::flag("", "all", "all of them; with --dryRun, list them").one_of(),
        Opt::value("t", "topic", "with --all: only those of this topic"),
        Opt::broker("b", "broker", "with --all: only at this broker"),
        Opt::flag("", "commit", "with -i: deliver them without asking a producer"),
        Opt::flag("", "dismiss", "roll them back without asking a producer"),
        DRY_RUN,
    ],
    run: |call| Box::pin(run(call)),
};

/// What the operator wants for a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Resume,
    Commit,
    Dismiss,
}

async fn run(mut call: Call<'_>) -> anyhow::Result<()> {
    let Call { session, given, .. } = call;
    let action = match (given.has("commit"), given.has("dismiss")) {
        (true, true) => bail!("give either --commit or --dismiss, not both"),
        (true, false) => Action::Commit,
        (false, true) => Action::Dismiss,
        (false, false) => Action::Resume,
    };
    let Some(ids) = given.value("i") else {
        ensure!(
            action != Action::Commit,
            "--commit needs -i, because some of the transactions may have failed"
        );
        return run_all(&mut call, action).await;
    };
    ensure!(!["all", "t", "b"].iter().any(|key| given.has(key)), "give either -i, or --all with -t and -b");
    for id in ids.split(',').map(str::trim).filter(|id| !id.is_empty()) {
        let found = messages::by_place(session, None, OffsetMessageId::parse(id)?).await?;
        ensure!(
            action == Action::Resume || found.message.topic == topic::TRANSACTION_HALF,
            "{id} is not the id of a half message; use an id that --all --dryRun lists"
        );
        act_on_each(&mut call, &found.address, action, &[described(id, &found.message)]).await?;
    }
    Ok(())
}

/// A broker that fails does not keep the transactions of the others undecided.
async fn run_all(call: &mut Call<'_>, action: Action) -> anyhow::Result<()> {
    let session = call.session;
    let masters = if call.given.has("b") { call.masters().await? } else { session.masters(None).await? };
    let (mut count, mut failures) = (0, Vec::new());
    for address in masters {
        match run_at(call, &address, action).await {
            Ok(here) => count += here,
            Err(error) => failures.push(format!("{address}: {error:#}")),
        }
    }
    failures.extend(session.absences.fail().err().map(|error| error.to_string()));
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    if count == 0 {
        call.out.heading("No parked transactions were found.\n")?;
    }
    Ok(())
}

/// Acts on the parked transactions of one master, and returns their number.
async fn run_at(call: &mut Call<'_>, address: &str, action: Action) -> anyhow::Result<usize> {
    let (mut count, mut next) = (0, Some(0_u64));
    while let Some(from) = next {
        let request = RemotingCommand::request(RequestCode::GetMessageStates)
            .with_ext("topic", topic::TRANSACTION_CHECK_MAX_TIME)
            .with_ext("queueId", "0")
            .with_ext("queueOffset", &from.to_string());
        let response = call.session.ask(address, request).await;
        let response =
            response.context("failed to list its parked transactions, which only Trireme's brokers do")?;
        let mut list: ParkedTransactions = serde_json::from_slice(&response.body)?;
        list.transactions.retain(|parked| call.given.value("t").is_none_or(|topic| parked.topic == topic));
        act_on_each(call, address, action, &list.transactions).await?;
        count += list.transactions.len();
        next = list.next;
    }
    Ok(count)
}

/// Prints a line for each transaction that has succeeded, and returns the first failure.
async fn act_on_each(
    call: &mut Call<'_>,
    address: &str,
    action: Action,
    transactions: &[ParkedTransaction],
) -> anyhow::Result<()> {
    let (session, is_dry) = (call.session, call.given.has(DRY_RUN.key()));
    let outcomes = ask_all(transactions, |parked| async move {
        if is_dry { Ok(()) } else { act(session, address, action, parked).await }
    });
    let outcomes = outcomes.await;
    let result = match (action, is_dry) {
        (Action::Resume, false) => "producers will be asked about",
        (Action::Resume, true) => "producers would be asked about",
        (Action::Commit, false) => "committed",
        (Action::Commit, true) => "would commit",
        (Action::Dismiss, false) => "dismissed",
        (Action::Dismiss, true) => "would dismiss",
    };
    for (parked, _) in transactions.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok()) {
        let ParkedTransaction { id, topic, producer_group, offset_id, age_ms, .. } = parked;
        let text = format!(
            "{result} {offset_id}: message {id} of topic {topic}, producer group {producer_group}, stored {} ago\n",
            span(*age_ms)
        );
        let shown = Shown::default().text("offsetMsgId", offset_id).text("msgId", id).text("topic", topic);
        call.out.show(&text, shown.text("producerGroup", producer_group).value("ageMs", age_ms))?;
    }
    outcomes.into_iter().collect()
}

async fn act(
    session: &Session,
    address: &str,
    action: Action,
    parked: &ParkedTransaction,
) -> anyhow::Result<()> {
    let id = parked.offset_id.as_str();
    let end = |commit_or_rollback| {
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
        Action::Resume => {
            let header = ResumeCheckHalfMessageRequestHeader { topic: None, msg_id: Some(id.into()) };
            RemotingCommand::request_with(RequestCode::ResumeCheckHalfMessage, &header)
        }
        Action::Commit => end(sys_flag::TRANSACTION_COMMIT)?,
        Action::Dismiss => end(sys_flag::TRANSACTION_ROLLBACK)?,
    };
    let response = session.ask(address, request).await?;
    ensure!(
        !response.ext_fields.contains(own_fields::WITHOUT_EFFECT),
        "the transaction of {id} has already ended with the opposite outcome"
    );
    Ok(())
}

/// A half message, or its copy in TRANS_CHECK_MAX_TIME_TOPIC.
fn described(offset_id: &str, message: &MessageExt) -> ParkedTransaction {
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
