//! Boolean flags with a value, as templates and scripts write them: `--force=false`.
//!
//! Invariant: a false flag acts like an omitted one, also for options that require or exclude it.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Command, Parser};

/// Reads the value of a flag.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "f" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Parses the arguments of this process. Exits after an error, or after printing the help.
pub fn parse<A: Parser>() -> A {
    try_parse(std::env::args_os()).unwrap_or_else(|error| error.exit())
}

/// `arguments` begin with the program's name.
pub(crate) fn try_parse<A: Parser>(arguments: impl IntoIterator<Item = OsString>) -> Result<A, clap::Error> {
    A::try_parse_from(normalize_flags(&A::command(), arguments)?)
}

/// Keeps each flag whose last value is true, without that value, and removes the other flags.
fn normalize_flags(
    mut command: &Command,
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<Vec<OsString>, clap::Error> {
    let mut words = arguments.into_iter().peekable();
    let mut retained = Vec::from_iter(words.next());
    while let Some(word) = words.next_if(|word| word != "--") {
        let text = word.to_str().unwrap_or_default();
        let (name, attached) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
        let Some(flag) = command.get_arguments().find(|option| is_flag_named(option, name)) else {
            command = command.find_subcommand(text).unwrap_or(command);
            retained.push(word);
            continue;
        };
        // A server ignores positional arguments, so it would otherwise read `--force false` as `--force`.
        let may_follow = attached.is_none() && command.get_positionals().all(Arg::is_hide_set);
        let next = words.next_if(|next| may_follow && next.to_str().and_then(parse_bool).is_some());
        let value = attached.or_else(|| next.as_ref()?.to_str()).unwrap_or("true");
        let is_set = parse_bool(value).ok_or_else(|| {
            clap::Error::raw(ErrorKind::InvalidValue, format!("{name} takes true or false, got {value:?}\n"))
        })?;
        retained.retain(|earlier| !earlier.to_str().is_some_and(|earlier| is_flag_named(flag, earlier)));
        retained.extend(is_set.then(|| name.into()));
    }
    retained.extend(words);
    Ok(retained)
}

fn is_flag_named(option: &Arg, name: &str) -> bool {
    let is_long = option.get_long().is_some_and(|long| name.strip_prefix("--") == Some(long));
    let is_short = option.get_short().is_some_and(|short| name.chars().eq(['-', short]));
    (is_long || is_short) && matches!(option.get_action(), ArgAction::SetTrue)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Parser)]
    enum Program {
        Serve {
            #[arg(short, long)]
            begin: bool,
            #[arg(long, requires = "begin")]
            force: bool,
            #[arg(hide = true)]
            ignored: Vec<String>,
        },
        Print {
            #[arg(long)]
            json: bool,
            #[arg(long)]
            title: Option<String>,
            files: Vec<String>,
        },
    }

    fn words(line: &str) -> impl Iterator<Item = OsString> {
        ["program"].into_iter().chain(line.split(' ')).map(OsString::from)
    }

    #[test]
    fn a_false_flag_is_left_out_and_a_true_one_is_given() {
        for (line, plain) in [
            ("serve --begin=false --force=False", "serve"),
            ("serve --begin=TRUE --force=0", "serve --begin"),
            ("serve --begin=yes --force=1", "serve --begin --force"),
            ("serve --begin -b=false", "serve"),
            ("serve --begin true --force false", "serve --begin"),
            ("serve --begin start", "serve --begin start"),
            ("print --json 0 --title=false", "print --json 0 --title=false"),
            ("print --json=no -- --json=false", "print -- --json=false"),
        ] {
            assert_eq!(
                try_parse::<Program>(words(line)).unwrap(),
                Program::try_parse_from(words(plain)).unwrap(),
                "{line}"
            );
        }
        assert!(try_parse::<Program>(words("serve --begin=false --force")).is_err());
    }

    #[test]
    fn any_other_value_is_refused() {
        for value in ["flase", "2", ""] {
            let error = try_parse::<Program>(words(&format!("serve --begin={value}"))).unwrap_err();
            assert!(error.to_string().contains("--begin takes true or false"), "{error}");
        }
    }
}
