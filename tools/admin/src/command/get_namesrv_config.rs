//! `getNamesrvConfig`: the configuration of the name servers.

use protocol::{RemotingCommand, RequestCode};

use super::get_broker_config::to_json_object;
use crate::command_context::{Command, CommandContext};
use crate::text::property_lines;

pub(crate) const COMMAND: Command = Command {
    name: "getNamesrvConfig",
    about: "Show the configuration of the name servers.",
    options: &[],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    for address in ctx.session.name_servers()? {
        let request = RemotingCommand::request(RequestCode::GetNamesrvConfig);
        let response = ctx.session.call(address, request).await?;
        let config = String::from_utf8_lossy(&response.body);
        let text = format!("============{address}============\n{}", property_lines(&config));
        ctx.out.show(&text, to_json_object("namesrvAddr", address, &config))?;
    }
    Ok(())
}
