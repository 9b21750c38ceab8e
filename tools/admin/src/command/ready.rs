//! `ready`: a readiness probe for containers. Trireme only.

use anyhow::{Context, bail};
use net::ClientTls;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::RemotingError;

use crate::command_context::{Command, CommandContext};
use crate::error::AdminError;
use crate::options::Opt;
use crate::session::Session;

pub(crate) const COMMAND: Command = Command {
    name: "ready",
    about: "Check that a server is ready: a replica must be a voter and caught up. Needs no user.",
    options: &[Opt::process("a", "address", "host:port of a broker or a name server").required()],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let address = ctx.args.required("a");
    let request = || RemotingCommand::request(RequestCode::Ready);
    let response = match ctx.session.call_allowing_error_code(address, request()).await {
        // A port that enforces TLS closes a plain connection. The request has no secret, so any certificate will do.
        Err(closed @ AdminError::Remoting(RemotingError::Closed { .. })) => {
            let session = Session::start(None, Some(ClientTls::trusting_everybody()), None);
            let response = session.call_allowing_error_code(address, request()).await;
            session.stop().await;
            response.with_context(|| format!("{closed}; with TLS and no client certificate"))?
        }
        response => response?,
    };
    ctx.session.take_denial();
    if !is_ready(response.code) {
        bail!("{address} is not ready: {}", response.remark.as_deref().unwrap_or_default());
    }
    writeln!(ctx.out, "{address} is ready.")?;
    Ok(())
}

/// Whether a response code means ready. Name servers and RocketMQ's brokers reject the request as unknown or
/// unauthenticated, which still shows that they are serving.
fn is_ready(code: i32) -> bool {
    let serving = [ResponseCode::Success, ResponseCode::RequestCodeNotSupported, ResponseCode::NoPermission];
    serving.iter().any(|serving| serving.number() == code)
}
