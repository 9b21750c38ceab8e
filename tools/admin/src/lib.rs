//! mqadmin: RocketMQ's admin CLI, with the same command lines and script-compatible output.
//!
//! `main.rs` calls [`run_program`]. `commands` lists the commands, and `command/` implements them: each queries brokers
//! and name servers through a `session::Session`, and formats the responses with pure functions. The public modules are
//! the requests that the console uses too.
//!
//! Invariants: an error is one line on standard error and a non-zero exit code. Tables have a fixed order, where
//! RocketMQ may use hash order.

mod absent_brokers;
mod backup;
mod broker_options;
pub mod change;
mod command;
mod command_context;
mod commands;
pub mod concurrency;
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
pub mod inventory;
mod key_search;
pub mod lite;
pub mod message_history;
pub mod message_json;
mod message_text;
pub mod messages;
mod migration;
pub mod offsets;
mod options;
mod output;
pub mod peer_address;
mod pretty_json;
mod printable;
mod procedure;
mod produce;
mod queue_lock;
pub mod random;
pub mod reset;
pub mod resources;
mod running_info;
pub mod session;
pub mod signatures;
mod tail;
mod text;
mod tool_producer;
mod topic_brokers;
pub mod topics;
pub mod trace;
mod track;

use std::io::{BufWriter, IsTerminal, Write, stdout};
use std::process::ExitCode;

use daemon::suggestion;
pub use error::AdminError;
use protocol::version;

use crate::command::doctor::ExitWithCode;
use crate::command_context::{Command, CommandContext};
use crate::home::{AdminHome, HomeFallback};
use crate::options::{HELP, JSON, ParsedArgs};
use crate::output::{JsonLinesOutput, TextOutput};
use crate::printable::{PrintableWriter, printable};
use crate::session::Session;

/// Exit codes. `applyResources --dryRun` exits with 2 if it finds a difference, so its usage errors exit with 1.
const EXIT_SUCCESS: u8 = 0;
const EXIT_FAILURE: u8 = 1;
const EXIT_USAGE: u8 = 2;

/// The entry point of `mqadmin`: runs a command line, given without the program's name, and prints to standard output.
pub fn run_program(argv: impl IntoIterator<Item = String>) -> ExitCode {
    run_to_stdout(&Vec::from_iter(argv), HomeFallback::UserHome)
}

/// Like [`run_program`], for `mqlocal mqadmin`. Ignores `~/.trireme`, which configures a different cluster.
pub fn run_local_program(argv: impl IntoIterator<Item = String>) -> ExitCode {
    run_to_stdout(&Vec::from_iter(argv), HomeFallback::Disabled)
}

fn run_to_stdout(argv: &[String], fallback: HomeFallback) -> ExitCode {
    let mut out = stdout().lock();
    if stdout().is_terminal() {
        return run_argv(argv, fallback, &mut out).into();
    }
    let mut buffered = BufWriter::new(out);
    let code = run_argv(argv, fallback, &mut buffered);
    // A reader that closes the pipe early (`mqadmin … | head`) is no failure.
    let _ = buffered.flush();
    code.into()
}

/// Runs one command line, without the program's name. Output goes to `out`, errors to standard error.
pub fn run(argv: &[String], out: &mut dyn Write) -> ExitCode {
    ExitCode::from(run_argv(argv, HomeFallback::UserHome, out))
}

fn run_argv(argv: &[String], fallback: HomeFallback, out: &mut dyn Write) -> u8 {
    match argv.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] | ["help" | "-h" | "--help"] => print(out, &help::overview()),
        ["-V" | "--version"] => print(out, concat!("mqadmin ", env!("CARGO_PKG_VERSION"), "\n")),
        ["help" | "-h" | "--help", "--all"] => print(out, &help::all_commands()),
        ["help", noun] | [noun, "-h" | "--help"] if !commands::with_noun(noun).is_empty() => {
            print(out, &(help::command_list(commands::with_noun(noun)) + help::ALL_COMMANDS_HINT))
        }
        ["help", name, ..] => match commands::split_command(&argv[1..]) {
            Some((command, _)) => print(out, &help::usage(command)),
            None => report_unknown_command(name, argv),
        },
        [name, ..] => match commands::split_command(argv) {
            Some((command, rest)) => run_command(command, rest, fallback, out),
            None => report_unknown_command(name, argv),
        },
    }
}

fn run_command(command: &Command, argv: &[String], fallback: HomeFallback, out: &mut dyn Write) -> u8 {
    if argv.iter().any(|arg| arg == "-h" || arg == "--help") {
        return print(out, &help::usage(command));
    }
    let args = match ParsedArgs::parse(command.options, argv) {
        Ok(args) if args.has(HELP.key()) => return print(out, &help::usage(command)),
        Ok(args) => args,
        Err(usage_error) => {
            let suggested = options::suggest_option(command.options, argv)
                .map(|long| format!("Did you mean --{long}?\n"));
            print_stderr(&format!(
                "{usage_error}\n{}{}",
                suggested.unwrap_or_default(),
                help::usage(command)
            ));
            return if command.name == resources::apply::COMMAND.name { EXIT_FAILURE } else { EXIT_USAGE };
        }
    };
    match block_on(execute(command, &args, fallback, &mut PrintableWriter(out))) {
        Ok(()) => EXIT_SUCCESS,
        Err(error) if is_closed_pipe(&error) => EXIT_SUCCESS,
        Err(error) => {
            if let Some(ExitWithCode(code)) = error.downcast_ref() {
                return *code;
            }
            let _ = out.flush();
            print_stderr(&format!("mqadmin {}: {}\n", command.name, error_line(&error)));
            EXIT_FAILURE
        }
    }
}

async fn execute(
    command: &Command,
    args: &ParsedArgs,
    fallback: HomeFallback,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let home = AdminHome::find(fallback)?;
    let default = defaults::name_server(command, args, &home);
    let tls = home.tls()?;
    let has_tls = tls.is_some();
    let mut session = Session::start(args.value("n").or(default), tls, home.credentials());
    session.credentials_file = Some(home.credentials_file());
    let outcome = execute_in_session(&session, command, args, out).await;
    session.stop().await;
    if let Err(error) = &outcome
        && error.chain().any(|cause| cause.downcast_ref().is_some_and(AdminError::is_denial))
    {
        anyhow::bail!("{}{}", error_line(error), session.denial_advice());
    }
    session.warn_of_denial();
    if let Err(error) = &outcome
        && session.has_no_responses()
        && !is_closed_pipe(error)
        && let Some(setting_sources) = home.setting_sources(default.is_some(), has_tls)
    {
        anyhow::ensure!(error.is::<ExitWithCode>(), "{} ({setting_sources})", error_line(error));
        warn(&format!("no server has responded; {setting_sources}"));
    }
    match (outcome, default) {
        (Err(error), Some(address)) if error_line(&error).contains(address) => {
            Err(error
                .context(format!("neither -n nor NAMESRV_ADDR names a name server, so {address} was used")))
        }
        (outcome, _) => outcome,
    }
}

async fn execute_in_session(
    session: &Session,
    command: &Command,
    args: &ParsedArgs,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let args = defaults::with_default_cluster(session, command, args).await?;
    let args = &broker_options::resolve(session, command.options, args).await?;
    let outcome = if args.has(JSON.key()) {
        let mut lines = JsonLinesOutput::new(out);
        let outcome = (command.run)(CommandContext { session, args, out: &mut lines }).await;
        let finished = lines.finish().map_err(Into::into);
        outcome.and(finished)
    } else {
        (command.run)(CommandContext { session, args, out: &mut TextOutput(out) }).await
    };
    let mut absent = session.absent_brokers.take();
    // Report the broker names that were down or unreachable. A command about one broker is unaffected by the others.
    if let Some(broker) = broker_options::selected_broker(command.options, args) {
        absent.retain(|name, _| name == broker);
    }
    let error_text = outcome.as_ref().err().map(error_line).unwrap_or_default();
    let Some(text) =
        absent_brokers::absence_message(absent.into_values().filter(|text| !error_text.contains(text)))
    else {
        return outcome;
    };
    match outcome {
        Ok(()) if !commands::tolerates_absent_brokers(command) => anyhow::bail!(text),
        Err(error) if !error.is::<ExitWithCode>() && !is_closed_pipe(&error) => {
            let error_text = format!("{error_text}; {text}");
            Err(error.context(error_text))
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

/// The error chain on one line, without causes that are already part of the text.
fn error_line(error: &anyhow::Error) -> String {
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
    EXIT_SUCCESS
}

fn report_unknown_command(name: &str, argv: &[String]) -> u8 {
    let with_noun = commands::with_noun(name);
    if !with_noun.is_empty() {
        let list = help::command_list(with_noun);
        print_stderr(&format!("The {name} commands are:\n{list}{}", help::ALL_COMMANDS_HINT));
        return EXIT_USAGE;
    }
    print_stderr(&format!("The sub command {name} not exist.\n"));
    if let Some(advice) = protocol::controller::advice_for_command(name) {
        print_stderr(&format!("{advice}.\n"));
        return EXIT_USAGE;
    }
    let names = commands::all().map(Command::first_word).chain(["help", "--help", "--version"]);
    match suggestion::nearest(name, names) {
        Some(suggested) => print_stderr(&format!("Did you mean {suggested}?\n")),
        None => print_stderr(help::ALL_COMMANDS_HINT),
    }
    // A script would mistake exit code 2 for a dry run that has found a difference.
    if argv.iter().any(|arg| arg.to_lowercase().starts_with("--dry")) { EXIT_FAILURE } else { EXIT_USAGE }
}

/// Prints a warning to standard error, leaving the output and exit code that scripts read unchanged.
fn warn(text: &str) {
    print_stderr(&format!("warning: {text}\n"));
}

fn print_stderr(text: &str) {
    // A failed write to standard error cannot be reported anywhere.
    let _ = std::io::stderr().write_all(printable(text).as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_captured(argv: &[&str]) -> (u8, String) {
        let argv: Vec<String> = argv.iter().map(|arg| (*arg).to_owned()).collect();
        let mut out = Vec::new();
        let code = run_argv(&argv, HomeFallback::Disabled, &mut out);
        (code, String::from_utf8(out).unwrap())
    }

    #[test]
    fn the_first_help_page_has_a_dozen_commands_and_help_all_has_every_one() {
        let listed =
            |text: &str| commands::all().filter(|one| text.contains(&format!("\n   {}  ", one.name))).count();
        let (code, first) = run_captured(&[]);
        assert_eq!((code, listed(&first)), (EXIT_SUCCESS, 12));
        assert!(first.contains("help --all") && first.lines().all(|line| line.len() <= 100), "{first}");
        assert_eq!(listed(&run_captured(&["help", "--all"]).1), commands::all().count());
    }

    #[test]
    fn a_noun_needs_a_verb_and_its_help_lists_them() {
        let (code, out) = run_captured(&["help", "group"]);
        assert!(
            code == EXIT_SUCCESS && out.contains("group list") && out.contains("group describe"),
            "{out}"
        );
        assert_eq!(run_captured(&["group", "--help"]), (EXIT_SUCCESS, out));
        assert_eq!(run_captured(&["group", "list", "-h"]), run_captured(&["help", "group", "list"]));
        for argv in [&["group"][..], &["group", "create"], &["group", "describe"]] {
            assert_eq!(run_captured(argv).0, EXIT_USAGE, "{argv:?}");
        }
    }

    #[test]
    fn the_version_is_printed() {
        assert_eq!(
            run_captured(&["--version"]),
            (EXIT_SUCCESS, format!("mqadmin {}\n", env!("CARGO_PKG_VERSION")))
        );
    }

    #[test]
    fn help_of_a_command_and_its_option_h_are_the_same() {
        let (code, out) = run_captured(&["help", "topicRoute"]);
        assert_eq!(code, EXIT_SUCCESS);
        assert_eq!(run_captured(&["topicRoute", "T", "--help=true"]), (EXIT_SUCCESS, out.clone()));
        assert_eq!(run_captured(&["topicRoute", "-h"]), (EXIT_SUCCESS, out));
    }

    #[test]
    fn an_error_is_one_line_without_repetition() {
        let refused =
            AdminError::Refused { peer: "h:1".to_owned(), code: 17, remark: "no\nroute".to_owned() };
        let error = anyhow::Error::from(refused).context("topic T");
        assert_eq!(error_line(&error), "topic T: h:1 answered 17 TOPIC_NOT_EXIST: no route");
        let repeated = anyhow::Error::msg("refused").context("cannot connect: refused");
        assert_eq!(error_line(&repeated), "cannot connect: refused");
    }

    #[test]
    fn a_usage_error_exits_with_2_and_a_failure_with_1() {
        assert_eq!(run_captured(&["noSuchThing"]).0, EXIT_USAGE);
        assert_eq!(run_captured(&["help", "noSuchThing"]).0, EXIT_USAGE);
        assert_eq!(run_captured(&["topicRoute"]).0, EXIT_USAGE);
        assert_eq!(run_captured(&["topicRoute", "-n", "127.0.0.1:1", "-t", "T"]).0, EXIT_FAILURE);
    }
}
