//! `deleteSubGroup`: deletes a consumer group, with its offsets, retries and dead letters.

use crate::change::ResourceChange;
use crate::command_context::{Command, CommandContext};
use crate::options::Opt;

pub(crate) const COMMAND: Command = Command {
    name: "deleteSubGroup",
    about: "Delete a consumer group with its retries and dead letters.",
    options: &[
        Opt::broker("b", "brokerAddr", "at this broker").required_unless_alternative(),
        Opt::value("c", "clusterName", "at every master of this cluster").required_unless_alternative(),
        Opt::value("g", "groupName", "name of the group").required(),
        Opt::boolean("r", "removeOffset", "also delete its offsets (true|false) [default: true]"),
        Opt::flag("", "force", "even if it has consumers, unread messages or open dead letters"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let group = ctx.args.required("g");
    let cluster = ctx.args.value("c").filter(|_| !ctx.args.has("b"));
    let scope_text = cluster.map(|cluster| format!(" in cluster [{cluster}]")).unwrap_or_default();
    let change = ResourceChange::DeleteGroup {
        name: group.to_owned(),
        keeps_offsets: ctx.args.boolean("r") == Some(false),
    };
    ctx.apply_changes(&[change], |address| {
        format!("delete subscription group [{group}] from broker [{address}]{scope_text} success.")
    })
    .await
}
