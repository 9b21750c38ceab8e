//! The commands that change tiered storage: `shortenTieredRetention`, `undeleteTiered` and `takeOverTiered`. Trireme only.
//!
//! Invariant: without `--yes`, each only previews its change.

use anyhow::{Context, bail};
use diagnostics::TieredChange;
use protocol::{RemotingCommand, RequestCode};
use runtime::Runtime;

use crate::command_context::{Command, CommandContext};
use crate::doctor::formatting::one_line;
use crate::options::Opt;
use crate::output::JsonObject;
use crate::session::Session;

const BROKER: Opt = Opt::broker("b", "brokerAddr", "at this broker").required_unless_alternative();
const CLUSTER: Opt =
    Opt::value("c", "clusterName", "at every master of this cluster").required_unless_alternative();
const YES: Opt = Opt::flag("", "yes", "make the change; without it, only show it");

pub(crate) const SHORTEN: Command = Command {
    name: "shortenTieredRetention",
    about: "Apply a shortened retention of the object store, after showing what it would delete.",
    options: &[BROKER, CLUSTER, YES],
    run: |ctx| Box::pin(run(ctx, "shorten")),
};

pub(crate) const UNDELETE: Command = Command {
    name: "undeleteTiered",
    about: "Restore messages that have expired in the object store, or those of a deleted topic.",
    options: &[
        BROKER,
        CLUSTER,
        Opt::value("t", "topic", "only the messages of this topic"),
        Opt::flag("", "deleted", "with -t: append the messages that it had before it was deleted"),
        YES,
    ],
    run: |ctx| Box::pin(undelete(ctx)),
};

pub(crate) const TAKE_OVER: Command = Command {
    name: "takeOverTiered",
    about: "Let a restored broker write to its prefix in the object store, in place of the original.",
    options: &[BROKER, CLUSTER, YES],
    run: |ctx| Box::pin(run(ctx, "takeOver")),
};

async fn undelete(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    match (ctx.args.has("deleted"), ctx.args.has("t")) {
        (true, false) => bail!("option --deleted needs -t"),
        (true, true) => run(ctx, "copyDeleted").await,
        (false, _) => run(ctx, "undelete").await,
    }
}

async fn run(ctx: CommandContext<'_>, action: &str) -> anyhow::Result<()> {
    let (applies, mut failed) = (ctx.args.has("yes"), None);
    for address in ctx.masters().await? {
        let request = RemotingCommand::request(RequestCode::ChangeTieredStorage)
            .with_ext("action", action)
            .with_ext("topic", ctx.args.value("t").unwrap_or_default())
            .with_ext("apply", &applies.to_string())
            .with_ext("id", &Runtime::system().random().to_string());
        match poll_until_done(ctx.session, &address, request).await {
            Ok(change) => {
                let json = JsonObject::default().text("brokerAddr", &address).value("applied", &applies);
                let json = json.value("steps", &change.steps).value("notes", &change.notes);
                ctx.out.show(&text(&address, &change, applies), json)?;
            }
            // Continue: each broker has its own prefix in the object store.
            Err(error) => {
                if let Some(earlier) = failed.replace(error) {
                    writeln!(ctx.out, "{earlier:#}")?;
                }
            }
        }
    }
    failed.map_or(Ok(()), Err)
}

async fn poll_until_done(
    session: &Session,
    address: &str,
    first: RemotingCommand,
) -> anyhow::Result<TieredChange> {
    let mut request = first.clone();
    loop {
        let response = session.call(address, request).await?;
        let change: TieredChange =
            serde_json::from_slice(&response.body).context("cannot parse the broker's response")?;
        if !change.is_running {
            return Ok(change);
        }
        request = first.clone().with_ext("continues", "true");
    }
}

fn text(address: &str, change: &TieredChange, is_applied: bool) -> String {
    let steps = change.steps.iter().map(|step| format!("  {}\n", one_line(step)));
    let notes = change.notes.iter().map(|note| format!("  Note: {}\n", one_line(note)));
    let end = match (change.steps.is_empty(), is_applied) {
        (true, _) => "Nothing to do.",
        (false, true) => "Done.",
        (false, false) => "Nothing was changed. To do this, repeat the command with --yes.",
    };
    format!("{address}:\n{}{end}\n", steps.chain(notes).collect::<String>())
}
