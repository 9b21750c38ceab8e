//! mqadmin: what an operator types, word for word as in RocketMQ, with output that scripts written for RocketMQ can read.
//!
//! `commands` is the one table of commands. Their code is in `command/`: it asks brokers and name servers through a
//! `session::Session` and prints what pure functions made of the answers. Always true: an error is one line on standard error and a
//! non-zero exit; tables come in a fixed order (RocketMQ shows some in the order of a hash table). `main.rs` calls [`run_program`].
//!
//! The public modules are the requests themselves, which the console makes too.

mod absent;
mod backup;
mod broker_options;
mod call;
pub mod change;
mod command;
mod commands;
pub mod console_users;
pub mod dead_letters;
mod defaults;
pub mod doctor;
mod error;
mod export;
pub mod groups;
mod help;
mod home;
mod init_cluster;
mod key_search;
pub mod lite;
pub mod message_json;
mod message_text;
pub mod messages;
mod migration;
pub mod offsets;
mod options;
mod output;
pub mod overlap;
pub mod peer_address;
mod pretty;
mod printable;
mod procedure;
mod produce;
mod queue_lock;
pub mod reset;
mod resources;
mod running_info;
mod sending;
pub mod session;
pub mod signatures;
pub mod story;
mod tail;
mod text;
mod topic_brokers;
pub mod topics;
pub mod trace;
mod track;

use std::io::{BufWriter, IsTerminal, Write, stdout};
use std::process::ExitCode;

use daemon::suggestion;
pub use error::AdminError;
use protocol::version;

use crate::call::{Call, Command};
use crate::command::doctor::Verdict;
use crate::home::{Fallback, Home};
use crate::options::{Given, HELP, JSON};
use crate::output::{JsonLines, Text};
use crate::printable::{Printable, printable};
use crate::session::Session;

/// Exit codes: success, a command that failed, a wrong command line. `applyResources` keeps 2 for a difference.
const DONE: u8 = 0;
const FAILED: u8 = 1;
const MISUSED: u8 = 2;

/// The program `mqadmin`: runs a command line, which comes without the program's name, and prints to standard output.
pub fn run_program(words: impl IntoIterator<Item = String>) -> ExitCode {
    run_to_stdout(&Vec::from_iter(words), Fallback::UserHome)
}

/// The same for `mqlocal mqadmin`. It ignores `~/.trireme`, whose files lead to another cluster than that of `mqlocal`.
pub fn run_local_program(words: impl IntoIterator<Item = String>) -> ExitCode {
    run_to_stdout(&Vec::from_iter(words), Fallback::Nowhere)
}

fn run_to_stdout(words: &[String], fallback: Fallback) -> ExitCode {
    let mut out = stdout().lock();
    if stdout().is_terminal() {
        return run_words(words, fallback, &mut out).into();
    }
    let mut buffered = BufWriter::new(out);
    let code = run_words(words, fallback, &mut buffered);
    // A reader that closes the pipe early (`mqadmin … | head`) is no failure.
    let _ = buffered.flush();
    code.into()
}

/// Runs one command line, without the program's name; writes what it prints to `out` and complaints to standard error.
pub fn run(words: &[String], out: &mut dyn Write) -> ExitCode {
    ExitCode::from(run_words(words, Fallback::UserHome, out))
}

fn run_words(words: &[String], fallback: Fallback, out: &mut dyn Write) -> u8 {
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] | ["help" | "-h" | "--help"] => print(out, &help::overview()),
        ["-V" | "--version"] => print(out, concat!("mqadmin ", env!("CARGO_PKG_VERSION"), "\n")),
        ["help", name, ..] => match commands::find(name) {
            Some(command) => print(out, &help::usage(command)),
            None => unknown(name, words),
        },
        [name, ..] => match commands::find(name) {
            Some(command) => run_command(command, &words[1..], fallback, out),
            None => unknown(name, words),
        },
    }
}

fn run_command(command: &Command, words: &[String], fallback: Fallback, out: &mut dyn Write) -> u8 {
    if words.iter().any(|word| word == "-h" || word == "--help") {
        return print(out, &help::usage(command));
    }
    let given = match Given::parse(command.options, words) {
        Ok(given) if given.has(HELP.key()) => return print(out, &help::usage(command)),
        Ok(given) => given,
        Err(misuse) => {
            let meant =
                options::meant(command.options, words).map(|long| format!("Did you mean --{long}?\n"));
            complain(&format!("{misuse}\n{}{}", meant.unwrap_or_default(), help::usage(command)));
            return if command.name == resources::apply::COMMAND.name { FAILED } else { MISUSED };
        }
    };
    match block_on(execute(command, &given, fallback, &mut Printable(out))) {
        Ok(()) => DONE,
        Err(error) if is_closed_pipe(&error) => DONE,
        Err(error) => {
            if let Some(Verdict(code)) = error.downcast_ref() {
                return *code;
            }
            let _ = out.flush();
            complain(&format!("mqadmin {}: {}\n", command.name, sentence(&error)));
            FAILED
        }
    }
}

async fn execute(
    command: &Command,
    given: &Given,
    fallback: Fallback,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let home = Home::find(fallback)?;
    let default = defaults::name_server(command, given, &home);
    let tls = home.tls()?;
    let has_tls = tls.is_some();
    let mut session = Session::start(given.value("n").or(default), tls, home.credentials());
    session.credentials_file = Some(home.credentials_file());
    let outcome = execute_in(&session, command, given, out).await;
    session.stop().await;
    if let Err(error) = &outcome
        && error.chain().any(|cause| cause.downcast_ref().is_some_and(AdminError::is_denial))
    {
        anyhow::bail!("{}{}", sentence(error), session.denial_advice());
    }
    session.warn_of_denial();
    if let Err(error) = &outcome
        && session.is_unanswered()
        && !is_closed_pipe(error)
        && let Some(origins) = home.origins(default.is_some(), has_tls)
    {
        anyhow::ensure!(error.is::<Verdict>(), "{} ({origins})", sentence(error));
        warn(&format!("no server has responded; {origins}"));
    }
    match (outcome, default) {
        (Err(error), Some(address)) if sentence(&error).contains(address) => {
            Err(error
                .context(format!("neither -n nor NAMESRV_ADDR names a name server, so {address} was asked")))
        }
        (outcome, _) => outcome,
    }
}

async fn execute_in(
    session: &Session,
    command: &Command,
    given: &Given,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let given = defaults::with_cluster(session, command, given).await?;
    let given = &broker_options::resolved(session, command.options, given).await?;
    let outcome = if given.has(JSON.key()) {
        let mut lines = JsonLines::new(out);
        let outcome = (command.run)(Call { session, given, out: &mut lines }).await;
        let finished = lines.finish().map_err(Into::into);
        outcome.and(finished)
    } else {
        (command.run)(Call { session, given, out: &mut Text(out) }).await
    };
    let mut absent = session.absences.take();
    // A command about one broker does not lack the others.
    if let Some(broker) = broker_options::named(command.options, given) {
        absent.retain(|name, _| name == broker);
    }
    let said = outcome.as_ref().err().map(sentence).unwrap_or_default();
    let Some(text) = absent::incomplete(absent.into_values().filter(|text| !said.contains(text))) else {
        return outcome;
    };
    match outcome {
        Ok(()) if !commands::may_lack_brokers(command) => anyhow::bail!(text),
        Err(error) if !error.is::<Verdict>() && !is_closed_pipe(&error) => {
            let said = format!("{said}; {text}");
            Err(error.context(said))
        }
        outcome => {
            let _ = out.flush();
            warn(&text);
            outcome
        }
    }
}

fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

/// The error with its causes on one line; a cause that the words before it name already is left out.
fn sentence(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if !text.contains(&cause) {
            let colon = if text.is_empty() { "" } else { ": " };
            text += &format!("{colon}{}", cause.lines().collect::<Vec<_>>().join(" "));
        }
    }
    text
}

/// Whether the only error is that the reader of the output closed the pipe.
fn is_closed_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}

fn print(out: &mut dyn Write, text: &str) -> u8 {
    let _ = out.write_all(text.as_bytes());
    DONE
}

fn unknown(name: &str, words: &[String]) -> u8 {
    complain(&format!("The sub command {name} not exist.\n"));
    if let Some(advice) = protocol::controller::advice_for_command(name) {
        complain(&format!("{advice}.\n"));
        return MISUSED;
    }
    let names = commands::all().map(|command| command.name).chain(["help", "--help", "--version"]);
    match suggestion::nearest(name, names) {
        Some(meant) => complain(&format!("Did you mean {meant}?\n")),
        None => complain("mqadmin help lists all commands.\n"),
    }
    // A pipeline takes 2 for the difference that a dry run has found.
    if words.iter().any(|word| word.to_lowercase().starts_with("--dry")) { FAILED } else { MISUSED }
}

/// Tells of a likely mistake on standard error. Output and exit code stay as they are, because scripts read those.
fn warn(text: &str) {
    complain(&format!("warning: {text}\n"));
}

fn complain(text: &str) {
    // An error of standard error itself cannot be reported anywhere.
    let _ = std::io::stderr().write_all(printable(text).as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ran(words: &[&str]) -> (u8, String) {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        let mut out = Vec::new();
        let code = run_words(&words, Fallback::Nowhere, &mut out);
        (code, String::from_utf8(out).unwrap())
    }

    #[test]
    fn without_a_command_every_command_is_listed() {
        let (code, out) = ran(&[]);
        assert_eq!(code, DONE);
        assert!(out.starts_with(
            "The most commonly used mqadmin commands are:\n   updateTopic                         "
        ));
        assert!(
            out.ends_with("\nSee 'mqadmin help <command>' for more information on a specific command.\n")
        );
    }

    #[test]
    fn the_version_is_printed() {
        assert_eq!(ran(&["--version"]), (DONE, format!("mqadmin {}\n", env!("CARGO_PKG_VERSION"))));
    }

    #[test]
    fn help_of_a_command_and_its_option_h_are_the_same() {
        let (code, out) = ran(&["help", "topicRoute"]);
        assert_eq!(code, DONE);
        assert_eq!(ran(&["topicRoute", "T", "--help=true"]), (DONE, out.clone()));
        assert_eq!(ran(&["topicRoute", "-h"]), (DONE, out));
    }

    #[test]
    fn an_error_is_one_line_that_says_nothing_twice() {
        let refused =
            AdminError::Refused { peer: "h:1".to_owned(), code: 17, remark: "no\nroute".to_owned() };
        let error = anyhow::Error::from(refused).context("topic T");
        assert_eq!(sentence(&error), "topic T: h:1 answered 17 TOPIC_NOT_EXIST: no route");
        let repeated = anyhow::Error::msg("refused").context("cannot connect: refused");
        assert_eq!(sentence(&repeated), "cannot connect: refused");
    }

    #[test]
    fn what_cannot_be_understood_ends_with_code_2_and_what_fails_with_1() {
        assert_eq!(ran(&["noSuchThing"]).0, MISUSED);
        assert_eq!(ran(&["help", "noSuchThing"]).0, MISUSED);
        assert_eq!(ran(&["topicRoute"]).0, MISUSED);
        assert_eq!(ran(&["topicRoute", "-n", "127.0.0.1:1", "-t", "T"]).0, FAILED);
    }
}
