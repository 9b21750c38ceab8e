//! `updateNamesrvConfig`: changes one key of every name server.

use daemon::suggestion;
use protocol::{RemotingCommand, RequestCode};

use crate::command_context::{Command, CommandContext};
use crate::options::Opt;
use crate::{text, warn};

pub(crate) const COMMAND: Command = Command {
    name: "updateNamesrvConfig",
    about: "Change a setting of the name servers.",
    options: &[
        Opt::value("k", "key", "the key").required(),
        Opt::value("v", "value", "its new value").required(),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (key, value) = (ctx.args.required("k"), ctx.args.required("v"));
    let name_servers = ctx.session.name_servers()?;
    for address in name_servers {
        let request = RemotingCommand::request(RequestCode::UpdateNamesrvConfig);
        ctx.session.call(address, request.with_body(format!("{key}={value}\n"))).await?;
    }
    warn_if_unknown(&ctx, key).await;
    writeln!(ctx.out, "update name server config success![{}]\n{key} : {value}", name_servers.join(", "))?;
    Ok(())
}

/// Warns of an unknown key, which name servers accept, as in RocketMQ.
async fn warn_if_unknown(ctx: &CommandContext<'_>, key: &str) {
    let request = RemotingCommand::request(RequestCode::GetNamesrvConfig);
    let Ok(response) = ctx.session.call_name_server(request).await else { return };
    let settings = String::from_utf8_lossy(&response.body);
    let keys = || text::properties(&settings).map(|(key, _)| key.trim());
    if keys().all(|known| known != key) {
        warn(&format!("the name server has no setting {key}{}", suggestion::hint(key, keys())));
    }
}
