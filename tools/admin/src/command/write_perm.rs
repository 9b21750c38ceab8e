//! `wipeWritePerm` and `addWritePerm`: hide a broker's queues from producers, and restore them.

use anyhow::bail;
use protocol::header::{
    AddWritePermOfBrokerRequestHeader, AddWritePermOfBrokerResponseHeader,
    WipeWritePermOfBrokerRequestHeader, WipeWritePermOfBrokerResponseHeader,
};
use protocol::{Header, RemotingCommand, RequestCode};

use crate::command_context::{Command, CommandContext};
use crate::options::Opt;

const OPTIONS: &[Opt] = &[Opt::broker_name("b", "brokerName", "the broker").required()];

pub(crate) const WIPE: Command = Command {
    name: "wipeWritePerm",
    about: "Remove the write permission from all topics of a broker.",
    options: OPTIONS,
    run: |ctx| {
        let header = WipeWritePermOfBrokerRequestHeader { broker_name: ctx.args.required("b").into() };
        let request = RemotingCommand::request_with(RequestCode::WipeWritePermOfBroker, &header);
        let count = |header: WipeWritePermOfBrokerResponseHeader| header.wipe_topic_count;
        Box::pin(send_to_all(ctx, "wipe", request, count))
    },
};

pub(crate) const ADD: Command = Command {
    name: "addWritePerm",
    about: "Restore the write permissions that wipeWritePerm has removed.",
    options: OPTIONS,
    run: |ctx| {
        let header = AddWritePermOfBrokerRequestHeader { broker_name: ctx.args.required("b").into() };
        let request = RemotingCommand::request_with(RequestCode::AddWritePermOfBroker, &header);
        let count = |header: AddWritePermOfBrokerResponseHeader| header.add_topic_count;
        Box::pin(send_to_all(ctx, "add", request, count))
    },
};

/// Sends `request` to every name server, continuing after failures. `verb` starts each output line, and `count` reads
/// how many topics changed.
async fn send_to_all<H: Header>(
    ctx: CommandContext<'_>,
    verb: &str,
    request: RemotingCommand,
    count: fn(H) -> i32,
) -> anyhow::Result<()> {
    let broker = ctx.args.required("b");
    let mut failed = None;
    for address in ctx.session.name_servers()? {
        let action = format!("{verb} write perm of broker[{broker}] in name server[{address}]");
        match ctx.session.fetch_header::<H>(address, request.clone()).await {
            Ok(header) => writeln!(ctx.out, "{action} OK, {}", count(header))?,
            Err(error) => {
                writeln!(ctx.out, "{action} Failed")?;
                failed = Some(error);
            }
        }
    }
    match failed {
        Some(error) => bail!(error),
        None => Ok(()),
    }
}
