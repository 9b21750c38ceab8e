//! `tieredStatus`: what each broker name has in its object store and on its disks. Trireme only.

use anyhow::Context;
use diagnostics::{Diagnostics, TieredFacts};
use protocol::{RemotingCommand, RequestCode};

use crate::command_context::{Command, CommandContext};
use crate::doctor::formatting::{format_duration, one_line, pluralize, size};
use crate::options::Opt;
use crate::output::JsonObject;
use crate::session::Session;

pub(crate) const COMMAND: Command = Command {
    name: "tieredStatus",
    about: "Show tiered storage: what is local, what is in the object store, and how far uploads are behind.",
    options: &[
        Opt::broker("b", "brokerAddr", "as this broker sees it").required_unless_alternative(),
        Opt::value("c", "clusterName", "every broker of this cluster")
            .required_unless_alternative()
            .default_to_only_cluster(),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let mut failed = None;
    for (name, addresses) in brokers(&ctx).await? {
        ctx.out.heading(&format!("#Broker\t{}\n", name.as_ref().unwrap_or(&addresses[0])))?;
        let mut has_summary = false;
        for address in &addresses {
            let json = JsonObject::default().text("brokerAddr", address);
            let json = name.iter().fold(json, |json, name| json.text("brokerName", name));
            match fetch_status(ctx.session, address).await {
                Ok(Some(tiered)) => {
                    if !std::mem::replace(&mut has_summary, true) {
                        ctx.out.heading(&summary(&tiered))?;
                    }
                    ctx.out.show(&local_text(address, &tiered), add_json_members(json, &tiered))?;
                }
                Ok(None) => {
                    let text = format!("#Local\t{address}\ttiered storage is off\n");
                    ctx.out.show(&text, json.text("state", "off"))?;
                }
                // The other replicas may know why this one does not respond.
                Err(error) => {
                    writeln!(ctx.out, "#Local\t{address}\tno answer: {error}")?;
                    failed = Some(error);
                }
            }
        }
        ctx.out.heading("\n")?;
    }
    failed.map_or(Ok(()), |error| Err(error).context("not every broker responded"))
}

/// Each broker name with its addresses, the leader's or master's first. `-b` needs no name server, and so has no name.
async fn brokers(ctx: &CommandContext<'_>) -> anyhow::Result<Vec<(Option<String>, Vec<String>)>> {
    let Some(cluster) = ctx.args.value("c") else { return Ok(vec![(None, ctx.brokers().await?)]) };
    let listed = ctx.session.cluster(cluster).await?.into_iter();
    let listed = listed.filter(|broker| !broker.broker_addrs.is_empty());
    Ok(listed.map(|broker| (Some(broker.broker_name), broker.broker_addrs.into_values().collect())).collect())
}

pub(crate) async fn fetch_status(session: &Session, address: &str) -> anyhow::Result<Option<TieredFacts>> {
    let response = session.call(address, RemotingCommand::request(RequestCode::GetDiagnostics)).await?;
    Ok(serde_json::from_slice::<Diagnostics>(&response.body)?.tiered)
}

/// The output lines common to all processes of a broker name.
fn summary(tiered: &TieredFacts) -> String {
    let location = if tiered.location.is_empty() { "none" } else { &tiered.location };
    let mut text = format!("#ObjectStore\t{location}\n#Uploaded\t{}", pluralize(tiered.objects, "object"));
    if tiered.objects > 0 {
        let (from, to) = (tiered.uploaded_from, tiered.uploaded_to);
        text += &format!(", {}, positions {from} to {to}", size(tiered.object_bytes));
    }
    if let Some(ms) = tiered.oldest_ms {
        text += &format!(", the oldest message is {} old", format_duration(ms));
    }
    text += &format!("\n#Behind\t{}", size(tiered.behind_bytes));
    if tiered.behind_bytes > 0 {
        text += &format!(", no upload for {}", format_duration(tiered.behind_ms));
    }
    if let Some((hours, grace_hours)) = tiered.kept_hours.zip(tiered.grace_hours) {
        let retention = if hours == u64::MAX { "no limit".to_owned() } else { format!("{hours} h") };
        text += &format!("\n#Retention\t{retention}, removed objects stay for {grace_hours} h");
    }
    for shorter in &tiered.shorter_settings {
        text += &format!("\n#NotInForce\t{}; see shortenTieredRetention", one_line(shorter));
    }
    text + "\n"
}

/// The output lines about one process: its local log and its errors.
fn local_text(address: &str, tiered: &TieredFacts) -> String {
    let (from, to) = (tiered.local_from, tiered.local_to);
    let mut text =
        format!("#Local\t{address}\t{}, positions {from} to {to}\n", size(to.saturating_sub(from)));
    let problems = [
        ("State", Some(state(tiered)).filter(|state| *state != "on")),
        ("UploadError", tiered.upload_error.as_deref()),
        ("ReadError", tiered.read_error.as_deref()),
    ];
    for (name, problem) in problems {
        text.extend(problem.map(|problem| format!("#{name}\t{address}\t{}\n", one_line(problem))));
    }
    text
}

fn state(tiered: &TieredFacts) -> &'static str {
    match (tiered.is_disabled, tiered.location.is_empty()) {
        (true, _) => "disabled",
        (false, true) => "unconfigured",
        (false, false) if tiered.reads_only => "reads only",
        (false, false) => "on",
    }
}

fn add_json_members(json: JsonObject, tiered: &TieredFacts) -> JsonObject {
    let mut json = json.text("state", state(tiered)).text("location", &tiered.location);
    let signed = |number: u64| i64::try_from(number).ok();
    let numbers = [
        ("objects", signed(tiered.objects)),
        ("objectBytes", signed(tiered.object_bytes)),
        ("oldestMillis", tiered.oldest_ms),
        ("uploadedFrom", signed(tiered.uploaded_from)),
        ("uploadedTo", signed(tiered.uploaded_to)),
        ("localFrom", signed(tiered.local_from)),
        ("localTo", signed(tiered.local_to)),
        ("behindBytes", signed(tiered.behind_bytes)),
        ("behindMillis", Some(tiered.behind_ms)),
        ("retentionHours", tiered.kept_hours.and_then(signed)),
        ("graceHours", tiered.grace_hours.and_then(signed)),
    ];
    for (name, number) in numbers {
        json = number.iter().fold(json, |json, number| json.value(name, number));
    }
    for (name, error) in [("uploadError", &tiered.upload_error), ("readError", &tiered.read_error)] {
        json = error.iter().fold(json, |json, error| json.text(name, error));
    }
    json
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_says_what_is_where_and_what_fails() {
        let tiered = TieredFacts {
            location: "s3://mq/DefaultCluster/broker-a".to_owned(),
            objects: 3,
            object_bytes: 3 << 29,
            oldest_ms: Some(3 * 86_400_000),
            uploaded_to: 3 << 30,
            local_from: 2 << 30,
            local_to: 9 << 29,
            behind_bytes: 1 << 30,
            behind_ms: 300_000,
            upload_error: Some("503\nSlowDown".to_owned()),
            ..TieredFacts::default()
        };
        let expected = "\
#ObjectStore\ts3://mq/DefaultCluster/broker-a
#Uploaded\t3 objects, 1.5 GiB, positions 0 to 3221225472, the oldest message is 3 days old
#Behind\t1.0 GiB, no upload for 5 min
#Local\th:1\t2.5 GiB, positions 2147483648 to 4831838208
#UploadError\th:1\t503\\u{a}SlowDown
";
        assert_eq!(summary(&tiered) + &local_text("h:1", &tiered), expected);
        assert!(local_text("h:1", &TieredFacts::default()).ends_with("#State\th:1\tunconfigured\n"));
    }
}
