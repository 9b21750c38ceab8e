//! `deadLetters`: lists, resends or dismisses the open dead letters of a consumer group.

use anyhow::{anyhow, ensure};
use tokio::signal::unix::{SignalKind, signal};

use crate::call::{Call, Command};
use crate::dead_letters::{DeadLetters, Outcome, Resend};
use crate::doctor::words::several;
use crate::groups;
use crate::messages::Found;
use crate::options::Opt;
use crate::output::Shown;
use crate::overlap::ask_all;
use crate::procedure::DRY_RUN;
use crate::story::topic_of;
use crate::text::time_seconds;

pub(crate) const COMMAND: Command = Command {
    name: "deadLetters",
    about: "List, resend or dismiss a consumer group's open dead letters.",
    options: &[
        Opt::value("g", "group", "name of the group").required(),
        Opt::flag("", "resend", "deliver them again, to this group only, and close them"),
        Opt::flag("", "dismiss", "close them without a delivery"),
        Opt::broker("b", "broker", "only at this broker"),
        Opt::value("", "through", "with -b: only those up to and including this offset"),
        DRY_RUN,
    ],
    run: |call| Box::pin(run(call)),
};

async fn run(mut call: Call<'_>) -> anyhow::Result<()> {
    let Call { session, given, .. } = call;
    ensure!(!(given.has("resend") && given.has("dismiss")), "give either --resend or --dismiss, not both");
    ensure!(
        given.has("b") || !given.has("through"),
        "--through needs -b, because each broker has its own offsets"
    );
    let end = given.number::<i64>("through")?.map_or(i64::MAX, |last| last.saturating_add(1));
    let group = given.need("g");
    // A broker that fails does not keep the dead letters of the others from their group.
    let mut failures = Vec::new();
    let mut queues = Vec::new();
    let masters = if given.has("b") { call.masters().await? } else { session.masters(None).await? };
    let responses = ask_all(masters, |address| async move {
        let here = DeadLetters::at(session, &address, group).await;
        here.map_err(|error| format!("the dead letters at {address} are left out: {error}"))
    });
    for response in responses.await {
        match response {
            Ok(mut here) => queues.append(&mut here),
            Err(failure) => failures.push(failure),
        }
    }
    failures.extend(session.absences.fail().err().map(|error| error.to_string()));
    if queues.is_empty() && failures.is_empty() {
        // This fails for a mistyped name, which must not look like a group without dead letters.
        groups::brokers(session, group, None).await?;
    }
    queues.iter_mut().for_each(|letters| letters.open.end = letters.open.end.min(end));
    queues.retain(|letters| !letters.open.is_empty());
    if queues.is_empty() && failures.is_empty() {
        call.out.heading(&format!("No open dead letters of group {group} were found.\n"))?;
    } else if !given.has("dismiss") {
        let last = if given.has("resend") { "#Result" } else { "#Keys" };
        call.out.heading(&line([
            "#Broker",
            "#Offset",
            "#Dead-lettered",
            "#Topic",
            "#Attempts",
            "#Message ID",
            last,
        ]))?;
    }
    if given.has("resend") || given.has("dismiss") {
        failures.extend(close_all(&mut call, queues).await?);
    } else {
        for letters in queues {
            letters.list(session, |letter| show(&mut call, letter, None)).await?;
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

/// Resends or dismisses the dead letters of each queue, and returns the failures.
async fn close_all(call: &mut Call<'_>, queues: Vec<DeadLetters>) -> anyhow::Result<Vec<String>> {
    // A signal that ended the process would leave the lock behind, and an operator could not run the command again at once.
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut failures = Vec::new();
    for mut letters in queues {
        let outcome = tokio::select! {
            biased;
            _ = interrupt.recv() => None,
            _ = terminate.recv() => None,
            outcome = close(call, &mut letters) => Some(outcome),
        };
        letters.unlock(call.session).await;
        let outcome = outcome.ok_or_else(|| anyhow!("interrupted: run the command again to continue"))?;
        failures.extend(outcome.err().map(|error| format!("{}: {error}", letters.queue.broker_name)));
    }
    Ok(failures)
}

async fn close(call: &mut Call<'_>, letters: &mut DeadLetters) -> anyhow::Result<()> {
    if !call.given.has(DRY_RUN.key()) {
        letters.lock(call.session).await?;
    }
    if call.given.has("dismiss") { dismiss(call, letters).await } else { resend(call, letters).await }
}

async fn resend(call: &mut Call<'_>, letters: &mut DeadLetters) -> anyhow::Result<()> {
    let how = if call.given.has(DRY_RUN.key()) { Resend::DryRun } else { Resend::Once };
    let mut offset = letters.open.start;
    while let Some(letter) = letters.next(call.session, &mut offset).await? {
        let result = match letters.resend(call.session, &letter, how).await? {
            Outcome::Resent if how == Resend::DryRun => "would be resent".to_owned(),
            Outcome::Resent => "resent".to_owned(),
            Outcome::AlreadyResent => "already resent".to_owned(),
            Outcome::Uncertain(reason) => format!("uncertain: {reason}"),
            Outcome::Refused(reason) => format!("refused: {reason}"),
        };
        show(call, &letter, Some(&result))?;
        call.out.flush()?;
    }
    let first = letters.open.start;
    ensure!(
        letters.open.is_empty(),
        "the dead letter at offset {first} and all later ones stay open. Remove the cause, or close that one with \
         --dismiss -b {} --through {first}, and then resend again",
        letters.queue.broker_name
    );
    Ok(())
}

async fn dismiss(call: &mut Call<'_>, letters: &mut DeadLetters) -> anyhow::Result<()> {
    let open = letters.open.clone();
    let result = if call.given.has(DRY_RUN.key()) {
        "would be dismissed"
    } else {
        letters.dismiss_before(call.session, open.end).await?;
        "dismissed"
    };
    let count = open.end - open.start;
    let broker = &letters.queue.broker_name;
    let text =
        format!("{broker}: {} {result}, from offset {} on\n", several(count, "dead letter"), open.start);
    let shown = Shown::default().text("brokerName", broker).value("queueOffset", &open.start);
    Ok(call.out.show(&text, shown.value("count", &count).text("result", result))?)
}

fn show(call: &mut Call<'_>, letter: &Found, result: Option<&str>) -> std::io::Result<()> {
    let message = &letter.message;
    let keys = message.keys().collect::<Vec<_>>().join(" ");
    let text = line([
        &letter.broker,
        &message.queue_offset.to_string(),
        &time_seconds(message.store_timestamp, &call.session.zone),
        topic_of(message),
        &message.reconsume_times.to_string(),
        &message.message_id(),
        result.unwrap_or(&keys),
    ]);
    let mut shown = Shown::default()
        .text("brokerName", &letter.broker)
        .value("queueOffset", &message.queue_offset.cast_signed())
        .value("storeTimestamp", &message.store_timestamp)
        .text("topic", topic_of(message))
        .value("attempts", &i64::from(message.reconsume_times))
        .text("msgId", &message.message_id())
        .text("keys", &keys);
    if let Some(result) = result {
        shown = shown.text("result", result);
    }
    call.out.show(&text, shown)
}

fn line([broker, offset, time, topic, attempts, id, last]: [&str; 7]) -> String {
    format!("{broker:<12}  {offset:<7}  {time:<19}  {topic:<16}  {attempts:<9}  {id:<34}  {last}\n")
}
