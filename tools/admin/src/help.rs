//! Formats mqadmin's help texts in RocketMQ's layout. No I/O.

use std::fmt::Write;

use crate::command_context::Command;
use crate::commands::{COMMON_COMMANDS, SECTIONS};
use crate::options::{HELP, NAME_SERVERS, Opt, Requirement, ValueKind};

/// The maximum line length of a usage text. Source: RocketMQ `ServerUtil.printCommandLineHelp`.
const WIDTH: usize = 110;
const INDENT: &str = "       ";

const COMMON_HEADING: &str = "The most commonly used mqadmin commands are:\n";
const FOOTER: &str = "Every command takes --json: it then prints one JSON value per line.\n\
                      See 'mqadmin help <command>' for more information on a specific command.\n";
/// Points from a short list of commands to the full one.
pub(crate) const ALL_COMMANDS_HINT: &str = "'mqadmin help --all' lists all commands, including RocketMQ's.\n";

/// The first help page: the everyday commands, with examples.
pub(crate) fn overview() -> String {
    let mut text = COMMON_HEADING.to_owned();
    for (command, examples) in COMMON_COMMANDS {
        let first_sentence = command.about.split_inclusive(". ").next().unwrap_or_default().trim_end();
        let _ = writeln!(text, "   {:<19} {first_sentence}", command.name);
        if let Some(options) = examples.first() {
            let _ = writeln!(text, "   {:<19}   $ mqadmin {} {options}", "", command.name);
        }
    }
    format!("{text}\n{ALL_COMMANDS_HINT}{FOOTER}")
}

/// The list of all commands: the everyday ones, then the others by subject.
pub(crate) fn all_commands() -> String {
    let mut text =
        COMMON_HEADING.to_owned() + &command_list(COMMON_COMMANDS.iter().map(|(command, _)| *command));
    for (section, commands) in SECTIONS {
        let _ = write!(text, "\n{section}:\n{}", command_list(commands.iter().copied()));
    }
    format!("{text}\n{FOOTER}")
}

pub(crate) fn command_list<'a>(commands: impl IntoIterator<Item = &'a Command>) -> String {
    commands.into_iter().map(|command| format!("   {:<35} {}\n", command.name, command.about)).collect()
}

pub(crate) fn usage(command: &Command) -> String {
    let mut options: Vec<Opt> = command.options.iter().copied().chain([HELP, NAME_SERVERS]).collect();
    options.sort_by_key(|option| option.key().to_lowercase());
    let mut line = format!("usage: mqadmin {}", command.name);
    let mut is_group_written = false;
    for option in &options {
        match option.requirement {
            Requirement::Optional => line += &format!(" [{}]", synopsis(option)),
            Requirement::Required => line += &format!(" {}", synopsis(option)),
            Requirement::OneOf if is_group_written => {}
            Requirement::OneOf => {
                let group: Vec<String> = options
                    .iter()
                    .filter(|option| option.requirement == Requirement::OneOf)
                    .map(synopsis)
                    .collect();
                line += &format!(" {} ", group.join(" | "));
                is_group_written = true;
            }
        }
    }
    let mut text = wrap(&line) + &option_table(&options);
    let common = COMMON_COMMANDS.iter().filter(|(common, _)| common.name == command.name);
    for options in common.flat_map(|(_, examples)| *examples) {
        let _ = writeln!(text, "example: mqadmin {} {options}", command.name);
    }
    text
}

fn synopsis(option: &Opt) -> String {
    let dashes = if option.short.is_empty() { "--" } else { "-" };
    format!("{dashes}{}{}", option.key(), if option.takes_value { " <arg>" } else { "" })
}

fn option_table(options: &[Opt]) -> String {
    let head = |option: &Opt| {
        let name = match option.short {
            "" => format!("    --{}", option.long),
            short => format!(" -{short},--{}", option.long),
        };
        name + if option.takes_value { " <arg>" } else { "" }
    };
    let width = options.iter().map(|option| head(option).len()).max().unwrap_or_default();
    let remark = |option: &Opt| match option.kind {
        ValueKind::Broker | ValueKind::BrokerName => " (name or address)",
        _ if option.defaults_to_only_cluster => " [default: the only cluster]",
        _ => "",
    };
    options
        .iter()
        .map(|option| format!("{:<width$}   {}{}\n", head(option), option.about, remark(option)))
        .collect()
}

fn wrap(line: &str) -> String {
    let mut text = String::new();
    let mut rest = line.to_owned();
    while rest.len() > WIDTH {
        let Some(at) = rest[..=WIDTH].rfind(' ').filter(|at| *at > INDENT.len()) else { break };
        text += &format!("{}\n", rest[..at].trim_end());
        rest = format!("{INDENT}{}", rest[at..].trim_start());
    }
    text + rest.trim_end() + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;

    #[test]
    fn the_help_of_update_topic_has_an_example_of_each_message_type() {
        let text = usage(commands::find("updateTopic").unwrap());
        for kind in ["FIFO", "DELAY", "TRANSACTION"] {
            assert!(text.contains(&format!(" -a +message.type={kind}\n")), "{text}");
        }
    }

    /// Printed by RocketMQ 5.3.3 for `mqadmin help updateTopic`, but for the descriptions and `--force`.
    #[test]
    fn the_usage_of_update_topic_is_laid_out_as_rocketmqs() {
        let text = usage(commands::find("updateTopic").unwrap());
        let mut lines = text.lines();
        assert_eq!(
            lines.next(),
            Some(
                "usage: mqadmin updateTopic [-a <arg>] -b <arg> | -c <arg>  [--force] [-h] [-n <arg>] [-o <arg>] [-p <arg>] [-r"
            )
        );
        assert_eq!(lines.next(), Some("       <arg>] [-s <arg>] -t <arg> [-u <arg>] [-w <arg>]"));
        assert!(lines.next().unwrap().starts_with(" -a,--attributes <arg>       "));
        assert_eq!(
            lines.nth(4),
            Some(
                " -n,--namesrvAddr <arg>      Name server address list, eg: '192.168.0.1:9876;192.168.0.2:9876'"
            )
        );
    }
}
