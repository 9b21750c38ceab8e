//! `producer`: every producer that is connected to a broker.

use protocol::body::{ProducerInfo, ProducerTableInfo};
use protocol::{RemotingCommand, RequestCode};

use crate::command_context::{Command, CommandContext};
use crate::options::Opt;
use crate::output::JsonObject;

pub(crate) const COMMAND: Command = Command {
    name: "producer",
    about: "Show the producers that are connected to a broker.",
    options: &[Opt::broker("b", "broker", "the broker").required()],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let request = RemotingCommand::request(RequestCode::GetAllProducerInfo);
    let table: ProducerTableInfo = ctx.session.fetch_body(ctx.args.required("b"), request).await?;
    for (group, producers) in &table.data {
        if producers.is_empty() {
            ctx.out.heading(&format!("producer group ({group}) instances are empty\n"))?;
        }
        for producer in producers {
            ctx.out
                .show(&line(group, producer), JsonObject::from_body(producer).text("producerGroup", group))?;
        }
    }
    Ok(())
}

fn line(group: &str, producer: &ProducerInfo) -> String {
    format!(
        "producer group ({group}) instance : clientId={},remoteIP={}, language={}, version={}, lastUpdateTimestamp={}\n",
        producer.client_id,
        producer.remote_ip,
        producer.language.name(),
        producer.version,
        producer.last_update_timestamp
    )
}
