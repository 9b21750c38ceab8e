//! An mqadmin [`Command`], and the [`CommandContext`] in which it runs. `commands.rs` lists all; `command/` has their code.

pub(crate) mod apply_changes;

use std::pin::Pin;

use anyhow::bail;

use crate::broker_options::{find_broker, is_address};
use crate::options::{Opt, ParsedArgs};
use crate::output::Output;
use crate::session::Session;

pub(crate) type CommandFuture<'a> = Pin<Box<dyn Future<Output = anyhow::Result<()>> + 'a>>;

pub(crate) struct Command {
    /// The command's name: one word as in RocketMQ, or a noun and a verb such as `topic list`.
    pub name: &'static str,
    /// One line for the list of commands.
    pub about: &'static str,
    /// Its options besides `-h`, `-n` and `--json`.
    pub options: &'static [Opt],
    pub run: for<'a> fn(CommandContext<'a>) -> CommandFuture<'a>,
}

impl Command {
    pub fn first_word(&self) -> &'static str {
        self.name.split_once(' ').map_or(self.name, |(noun, _)| noun)
    }

    pub fn verb(&self) -> Option<&'static str> {
        self.name.split_once(' ').map(|(_, verb)| verb)
    }
}

pub(crate) struct CommandContext<'a> {
    pub session: &'a Session,
    /// The options as typed.
    pub args: &'a ParsedArgs,
    pub out: &'a mut dyn Output,
}

impl CommandContext<'_> {
    /// The master that `-b` names, or those of the cluster that `-c` names.
    pub async fn masters(&self) -> anyhow::Result<Vec<String>> {
        if let Some(address) = self.args.value("b") {
            return Ok(vec![address.to_owned()]);
        }
        match self.args.value("c") {
            Some(cluster) => Ok(self.session.masters(cluster).await?),
            None => bail!("option -b or -c is needed"),
        }
    }

    /// The processes that `-b` names, or all of the cluster that `-c` names, masters before their slaves.
    pub async fn brokers(&self) -> anyhow::Result<Vec<String>> {
        match self.args.value("b") {
            Some(address) if is_address(address) => return Ok(vec![address.to_owned()]),
            Some(name) => {
                return Ok(find_broker(self.session, name).await?.broker_addrs.into_values().collect());
            }
            None => {}
        }
        match self.args.value("c") {
            Some(cluster) => Ok(self.session.replicas(cluster).await?),
            None => bail!("option -b or -c is needed"),
        }
    }
}
