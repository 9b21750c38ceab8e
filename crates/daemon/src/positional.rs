//! Checks positional arguments, which RocketMQ ignores and existing start scripts pass. No I/O.
//!
//! Invariant: an argument that suggests another configuration or program is rejected. The server would otherwise run
//! with a name, store and durability that the operator did not choose.

use std::ffi::OsString;

use crate::error::DaemonError;

const PROGRAMS: [&str; 10] = [
    "mqadmin",
    "mqbench",
    "mqbroker",
    "mqbrokercontainer",
    "mqconsole",
    "mqcontroller",
    "mqlocal",
    "mqnamesrv",
    "mqproxy",
    "mqshutdown",
];
/// Words that start scripts and compose files put around a program's name, or after a flag.
const HARMLESS: [&str; 7] = ["", "true", "sh", "bash", "exec", "nohup", "start"];
const SHELLS: [&str; 4] = ["sh", "bash", "ash", "dash"];
const SUBCOMMANDS: [&str; 2] = ["import", "restore"];
const EXTENSIONS: [&str; 3] = [".conf", ".properties", ".json"];

/// Refuses the first of `words` that `program` must not ignore.
pub(crate) fn check(program: &str, words: &[String], ignores_unknown: bool) -> Result<(), DaemonError> {
    // Stop at shell syntax such as `> log &`, which a service manager passes on as arguments.
    for word in words.iter().take_while(|word| !word.contains(['>', '&'])) {
        let name = program_name(word);
        let advice = if word.contains('=') || is_harmless(program, word) {
            continue;
        } else if PROGRAMS.contains(&name) {
            format!(
                "this is {program}; in a container, the entrypoint chooses the program, such as /bin/mqproxy"
            )
        } else if SUBCOMMANDS.contains(&name) {
            format!("it must come first: mqbroker {name} [options]")
        } else if has_extension(word) || !ignores_unknown {
            let option = if program == "mqproxy" { "-pc" } else { "-c" };
            format!(
                "remove it, or write {option} {word} if it is a configuration file; --help lists all options"
            )
        } else {
            continue;
        };
        return Err(DaemonError::UnexpectedArgument { word: word.clone(), advice });
    }
    Ok(())
}

/// Whether the word is only part of invoking `program`, and safe to ignore.
pub(crate) fn is_harmless(program: &str, word: &str) -> bool {
    let name = program_name(word);
    let is_own_name = name == program || program.strip_prefix("mq") == Some(word);
    !word.contains('=') && (is_own_name || HARMLESS.contains(&name.trim()))
}

/// Compose passes a command such as `sh -c "…"` as arguments to the image's entrypoint, which would read `-c`
/// as its configuration file. `arguments` excludes the program's name.
pub(crate) fn reject_shell_command(program: &str, arguments: &[OsString]) -> Result<(), DaemonError> {
    let words: Vec<_> = arguments.iter().map(|word| word.to_string_lossy()).collect();
    let Some(first_option @ 1..) = words.iter().position(|word| word.starts_with('-')) else { return Ok(()) };
    let shell = &*words[first_option - 1];
    let has_file = words.iter().any(|word| has_extension(word) && !word.contains(char::is_whitespace));
    if has_file || !SHELLS.contains(&file_name(shell)) {
        return Ok(());
    }
    // The script is not shown: it may have a password.
    let advice = format!(
        "this is {program}, and its container image has no shell to run a script. Use the image trireme/compat, which has one, \
         or give only {program}'s options as the command. --set key=value replaces a line that the script adds to a file, and a \
         server needs no sleep before it starts"
    );
    Err(DaemonError::UnexpectedArgument { word: shell.to_owned(), advice })
}

fn program_name(path: &str) -> &str {
    file_name(path).trim_end_matches(".sh")
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// That of a configuration file.
fn has_extension(path: &str) -> bool {
    EXTENSIONS.iter().any(|extension| path.ends_with(extension))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(line: &str, ignores_unknown: bool) -> Result<(), DaemonError> {
        check("mqbroker", &line.split(' ').map(str::to_owned).collect::<Vec<_>>(), ignores_unknown)
    }

    #[test]
    fn an_argument_that_means_another_server_is_refused() {
        for (line, ignores_unknown, advice) in [
            ("broker.conf", false, "-c broker.conf"),
            ("sh mqbroker /etc/mq/a", false, "-c /etc/mq/a"),
            ("second.properties", true, "-c second.properties"),
            ("namesrv", false, "--help"),
            ("localhost:9876", false, "--help"),
            ("sh mqproxy", false, "/bin/mqproxy"),
            ("./bin/mqnamesrv", true, "entrypoint"),
            ("sh mqcontroller", true, "this is mqbroker"),
            ("a=b broker.conf", false, "-c broker.conf"),
            ("restore", true, "mqbroker restore"),
        ] {
            let error = checked(line, ignores_unknown).unwrap_err().to_string();
            assert!(error.contains(advice), "{line}: {error}");
        }
    }

    #[test]
    fn a_script_for_a_shell_is_refused_and_a_configuration_file_is_not() {
        let checked = |line: &str| {
            let words: Vec<OsString> = line.split('|').map(OsString::from).collect();
            reject_shell_command("mqbroker", &words)
        };
        for line in [
            "sh|-c|echo a=b >> broker.conf && sh mqbroker -c broker.conf",
            "/bin/bash|-c|sleep 5; ./mqbroker",
            "bash|-lc|exec sh mqbroker",
            "/usr/bin/env|bash|-euo|pipefail|-c|mqbroker",
            "sh|-c|/mounted/start.sh",
        ] {
            assert!(checked(line).unwrap_err().to_string().contains("has no shell"), "{line}");
        }
        for line in ["sh|mqbroker|-c|a b", "sh|-c|broker.conf", "-c|sh", ""] {
            assert!(checked(line).is_ok(), "{line}");
        }
    }

    #[test]
    fn the_arguments_of_usual_start_scripts_pass() {
        for line in [
            "",
            "sh mqbroker",
            "broker",
            "/bin/bash ./mqbroker start",
            "autoCreateTopicEnable=true &",
            "> a.log 2>&1",
            "true",
            "\r",
        ] {
            assert!(checked(line, false).is_ok(), "{line}");
        }
        assert!(checked("broker-a", true).is_ok());
    }
}
