//! The diagnosis of a Raft group that does not serve, and the shell commands that it recommends.

use std::fmt;

use super::facts::ReplicaFacts;

/// `mqbroker` as deploy/systemd/mqbroker.service runs it, with its optional environment file.
const SERVICE_COMMAND: &str = "{ [ ! -e /etc/default/mqbroker ] || . /etc/default/mqbroker; } && runuser -u trireme -- mqbroker \
     ${MQBROKER_OPTIONS:--c /etc/trireme/broker.conf --defaultNamesrvAddr 127.0.0.1:9876}";
/// What a replica reports instead of a secret in its options.
const SECRET_MASK: &str = "******";

/// Why a group, or one replica, does not serve, and what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnosis {
    /// The kind of problem.
    pub cause: DiagnosisCause,
    /// A description of the problem.
    pub reason: String,
    /// The next step. It deletes nothing.
    pub step: RecoveryStep,
    /// The contents of the stores that `step` moves away, unless the group is known to have a copy.
    pub moved_data: Option<String>,
    /// The alternative if `step` is impossible. Only the operator knows whether a machine will return.
    pub last_resort: Option<LastResort>,
}

/// The kinds of problem that a diagnosis finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiagnosisCause {
    /// No replica belongs to a group yet.
    NotBootstrapped,
    /// Too few voters run with their stores.
    NoMajority,
    /// Enough voters run, but too few certainly have every acknowledged entry.
    EntriesInDoubt,
    /// A log is corrupt, and no running replica has an intact copy.
    Corrupt,
    /// A name server knows another group under this broker name, or a take-over (a restart from one store) of this one.
    NameRefused,
    /// The replicas run, but cannot reach each other.
    Partitioned,
    /// No replica that could lead has intact queues and the whole log.
    Unfit,
    /// Nothing is known to prevent an election.
    Electing,
    /// This replica takes no part in its group.
    NotParticipating,
    /// The group serves with fewer voters than are configured.
    TooFewVoters,
}

/// Something that an operator does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryStep {
    /// What to do, in prose.
    pub description: String,
    /// The commands, in order.
    pub commands: Vec<ShellCommand>,
}

/// A recovery step that loses messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastResort {
    /// When the step is justified.
    pub condition: String,
    /// The step.
    pub step: RecoveryStep,
    /// What the step loses.
    pub data_loss: String,
}

/// A shell command for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShellCommand {
    /// The machine on which it has to run, if that matters.
    pub host: Option<String>,
    /// The command line.
    pub line: String,
}

impl Diagnosis {
    pub(super) fn new(cause: DiagnosisCause, reason: impl Into<String>, step: RecoveryStep) -> Self {
        Self { cause, reason: reason.into(), step, moved_data: None, last_resort: None }
    }

    pub(super) fn with_moved_data(self, content: impl Into<String>) -> Self {
        Self { moved_data: Some(content.into()), ..self }
    }

    pub(super) fn with_last_resort(
        self,
        condition: impl Into<String>,
        step: RecoveryStep,
        data_loss: impl Into<String>,
    ) -> Self {
        Self {
            last_resort: Some(LastResort { condition: condition.into(), step, data_loss: data_loss.into() }),
            ..self
        }
    }

    /// The advice without its commands, for a tool that prints them separately.
    pub fn advice(&self) -> String {
        self.advice_with(|step| step.description.clone())
    }

    fn advice_with(&self, text: impl Fn(&RecoveryStep) -> String) -> String {
        let last_resort = self.last_resort.as_ref().map(|LastResort { condition, step, data_loss }| {
            format!(" Only if {condition}: {}. That loses {data_loss}.", text(step))
        });
        let cost = match &self.moved_data {
            Some(content) => format!("Keep what you move away: it may be the only copy of {content}"),
            None => "That loses nothing".to_owned(),
        };
        format!("{}. {cost}.{}", text(&self.step), last_resort.unwrap_or_default())
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. Next step: {}", self.reason, self.advice_with(RecoveryStep::to_string))
    }
}

impl RecoveryStep {
    pub(super) fn new(
        description: impl Into<String>,
        commands: impl IntoIterator<Item = ShellCommand>,
    ) -> Self {
        Self { description: description.into(), commands: commands.into_iter().collect() }
    }
}

impl fmt::Display for RecoveryStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)?;
        for (at, ShellCommand { host, line }) in self.commands.iter().enumerate() {
            write!(f, "{} `{line}`", if at == 0 { ":" } else { ", then" })?;
            host.iter().try_for_each(|host| write!(f, " on {host}"))?;
        }
        Ok(())
    }
}

impl ShellCommand {
    pub(super) fn on_host(address: &str, line: impl Into<String>) -> Self {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        Self { host: Some(host.to_owned()), line: line.into() }
    }

    pub(super) fn mqadmin(words: &[&str]) -> Self {
        let words = Vec::from_iter(words.iter().map(|word| shell_quote(word)));
        Self { host: None, line: format!("mqadmin {}", words.join(" ")) }
    }
}

/// The value of mqadmin's `-b` for this replica.
pub(super) fn admin_address(replica: &ReplicaFacts) -> String {
    if replica.address.is_empty() { format!("ADDRESS_OF_n{}", replica.node) } else { replica.address.clone() }
}

pub(super) fn describe_store(replica: &ReplicaFacts) -> String {
    let group = if replica.identity.id == 0 { "its group".to_owned() } else { replica.identity.to_string() };
    let end = replica.last.map(|last| format!(", up to entry {}", last.index)).unwrap_or_default();
    format!("the messages, topics and offsets of {group}{end}")
}

fn offline_step(replica: &ReplicaFacts, description: &str, line: Option<String>) -> RecoveryStep {
    let address = replica.peer(replica.node).map_or(&replica.address, |peer| &peer.address);
    let command = line.map(|line| match replica.options {
        None => format!("systemctl stop mqbroker && {line}; systemctl start mqbroker"),
        Some(_) => line,
    });
    let description = format!("stop n{}, {description}, and start it again", replica.node);
    RecoveryStep::new(description, command.map(|line| ShellCommand::on_host(address, line)))
}

/// The step that starts a new group from the replica's store.
pub(super) fn take_over_step(replica: &ReplicaFacts) -> RecoveryStep {
    let program = match &replica.options {
        None => SERVICE_COMMAND.to_owned(),
        Some(options) => {
            options.iter().fold("mqbroker".to_owned(), |line, word| line + " " + &shell_quote(word))
        }
    };
    let salvage_option = if replica.is_corrupt() { " --salvage" } else { "" };
    let line =
        format!("{program} --beginNewGroup --brokerName {}{salvage_option}", shell_quote(&replica.broker));
    let secrets = if line.contains(SECRET_MASK) {
        format!(" (write its secrets in place of {SECRET_MASK})")
    } else {
        String::new()
    };
    offline_step(replica, &format!("bootstrap a new group from its store{secrets}"), Some(line))
}

/// The step that moves the store away, so that the replica copies its group's log.
pub(super) fn move_store_step(replica: &ReplicaFacts) -> RecoveryStep {
    // The directory stays: it may be a mount point or a link, and the broker may be unable to create it.
    let move_command =
        |path: &String| format!(r#"mv {0}/* "$(mktemp -d {0}.old-XXXXXX)""#, shell_quote(path));
    let line =
        replica.directories.iter().map(move_command).reduce(|first, next| format!("{first} && {next}"));
    offline_step(replica, "move its store away to a disk with enough free space", line)
}

/// Quotes `word` for a shell, if necessary.
pub fn shell_quote(word: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "%+,-./:=@_".contains(character);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Formats as `n0, n1 and n2`.
pub(super) fn node_list(nodes: impl IntoIterator<Item = u64>) -> String {
    let mut nodes = Vec::from_iter(nodes);
    nodes.sort_unstable();
    join_with_and(nodes.into_iter().map(|node| format!("n{node}")))
}

pub(super) fn join_with_and(items: impl IntoIterator<Item = String>) -> String {
    let mut items = Vec::from_iter(items);
    let last = items.pop().unwrap_or_default();
    if items.is_empty() { last } else { format!("{} and {last}", items.join(", ")) }
}
