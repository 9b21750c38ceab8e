//! Parses options as RocketMQ's tools do: `-t T`, `-tT`, `--topic T`, `--topic=T` and `-topic T` are equivalent. A
//! positional argument sets the only required option, as in `tail orders`.
//!
//! No I/O. The module `help` prints the usage from the same [`Opt`] declarations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use anyhow::Context;
use daemon::flags;
use daemon::suggestion::nearest;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requirement {
    Optional,
    Required,
    /// At least one of the command's `OneOf` options is required.
    OneOf,
}

/// How an option's value is interpreted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueKind {
    /// Passed to the command as typed.
    Text,
    Boolean,
    /// A broker's name or address, resolved to its name.
    BrokerName,
    /// A broker's name or address, resolved to an address: for a name, the leader's or master's.
    Broker,
    /// One broker process, resolved to its address.
    Process,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Opt {
    /// The letter; empty if there is only a long name.
    pub short: &'static str,
    pub long: &'static str,
    pub takes_value: bool,
    pub kind: ValueKind,
    pub requirement: Requirement,
    pub defaults_to_only_cluster: bool,
    /// Whether a positional argument sets it, although it is not required.
    pub is_positional: bool,
    /// Whether every positional argument adds a value, as after `-f *.yaml`.
    pub is_list: bool,
    /// One line for the help.
    pub about: &'static str,
}

impl Opt {
    pub const fn value(short: &'static str, long: &'static str, about: &'static str) -> Self {
        Self {
            short,
            long,
            takes_value: true,
            kind: ValueKind::Text,
            requirement: Requirement::Optional,
            defaults_to_only_cluster: false,
            is_positional: false,
            is_list: false,
            about,
        }
    }

    pub const fn boolean(short: &'static str, long: &'static str, about: &'static str) -> Self {
        Self { kind: ValueKind::Boolean, ..Self::value(short, long, about) }
    }

    pub const fn broker_name(short: &'static str, long: &'static str, about: &'static str) -> Self {
        Self { kind: ValueKind::BrokerName, ..Self::value(short, long, about) }
    }

    pub const fn broker(short: &'static str, long: &'static str, about: &'static str) -> Self {
        Self { kind: ValueKind::Broker, ..Self::value(short, long, about) }
    }

    pub const fn process(short: &'static str, long: &'static str, about: &'static str) -> Self {
        Self { kind: ValueKind::Process, ..Self::value(short, long, about) }
    }

    /// An option without a value. `--flag=false` counts as absent.
    pub const fn flag(short: &'static str, long: &'static str, about: &'static str) -> Self {
        Self { takes_value: false, ..Self::value(short, long, about) }
    }

    pub const fn required(self) -> Self {
        Self { requirement: Requirement::Required, ..self }
    }

    pub const fn required_unless_alternative(self) -> Self {
        Self { requirement: Requirement::OneOf, ..self }
    }

    /// Defaults to the only cluster. Not for deletions or other irreversible commands.
    pub const fn default_to_only_cluster(self) -> Self {
        Self { defaults_to_only_cluster: true, ..self }
    }

    pub const fn list(self) -> Self {
        Self { is_list: true, ..self }
    }

    /// The key for lookups in [`ParsedArgs`].
    pub fn key(&self) -> &'static str {
        if self.short.is_empty() { self.long } else { self.short }
    }
}

/// Accepted by every command.
pub(crate) const HELP: Opt = Opt::flag("h", "help", "Print help");
/// Accepted by every command.
pub(crate) const NAME_SERVERS: Opt =
    Opt::value("n", "namesrvAddr", "Name server address list, eg: '192.168.0.1:9876;192.168.0.2:9876'");

/// Accepted by every command. Trireme only, so the help mentions it only in the overview.
pub(crate) const JSON: Opt = Opt::flag("", "json", "Print one JSON value per line instead of text");

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum UsageError {
    Unknown(String),
    ValueMissing(&'static str),
    NotBoolean { key: &'static str, value: String },
    Missing(Vec<&'static str>),
    UnexpectedArgument(String),
}

impl fmt::Display for UsageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown(arg) => write!(f, "Unrecognized option: {arg}"),
            Self::ValueMissing(key) => write!(f, "Missing argument for option: {key}"),
            Self::Missing(keys) if keys.len() == 1 => write!(f, "Missing required option: {}", keys[0]),
            Self::Missing(keys) => write!(f, "Missing required options: {}", keys.join(", ")),
            Self::NotBoolean { key, value } => {
                let dashes = if key.len() > 2 { "--" } else { "-" };
                write!(f, "Option {dashes}{key} takes true or false, got {value:?}")
            }
            Self::UnexpectedArgument(arg) => write!(f, "Unexpected argument: {arg}"),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ParsedArgs {
    values: BTreeMap<&'static str, String>,
    /// The earlier values of repeated options.
    replaced: Vec<(&'static str, String)>,
    /// The flags explicitly set to false. They are not in `values`, unless set to true later.
    false_flags: BTreeSet<&'static str>,
}

impl ParsedArgs {
    pub fn parse(options: &[Opt], argv: &[String]) -> Result<Self, UsageError> {
        let mut args = Self::default();
        let (mut argv, mut positional) = (argv.iter(), None);
        while let Some(arg) = argv.next() {
            let (option, attached) = match find(options, arg) {
                Err(UsageError::UnexpectedArgument(arg))
                    if let Some(list) = options.iter().find(|option| option.is_list) =>
                {
                    (*list, Some(arg))
                }
                Err(UsageError::UnexpectedArgument(arg)) if positional.is_none() => {
                    positional = Some(arg);
                    continue;
                }
                found => found?,
            };
            if !option.takes_value {
                args.set_flag(option.key(), attached.as_deref().unwrap_or("true"))?;
                continue;
            }
            let value = match attached {
                Some(value) => value,
                None => argv.next().cloned().ok_or_else(|| UsageError::ValueMissing(option.key()))?,
            };
            if option.kind == ValueKind::Boolean && boolean(value.trim()).is_none() {
                return Err(UsageError::NotBoolean { key: option.key(), value });
            }
            let former = args.values.insert(option.key(), value.trim().to_owned());
            args.replaced.extend(former.map(|former| (option.key(), former)));
        }
        if let Some(arg) = positional {
            let required = Vec::from_iter(
                options
                    .iter()
                    .filter(|option| option.requirement == Requirement::Required || option.is_positional),
            );
            match required[..] {
                [only] if !args.has(only.key()) && arg != "-" && arg != "--" => {
                    args = args.with(only.key(), arg.trim())
                }
                _ => return Err(UsageError::UnexpectedArgument(arg)),
            }
        }
        let missing = match args.missing_cluster_key(options) {
            Some(key) => args.with(key, "").missing(options),
            None => args.missing(options),
        };
        if missing.is_empty() { Ok(args) } else { Err(UsageError::Missing(missing)) }
    }

    fn set_flag(&mut self, key: &'static str, value: &str) -> Result<(), UsageError> {
        if flags::parse_bool(value).ok_or_else(|| UsageError::NotBoolean { key, value: value.to_owned() })? {
            self.values.insert(key, "true".to_owned());
        } else {
            self.values.remove(key);
            self.false_flags.insert(key);
        }
        Ok(())
    }

    fn missing(&self, options: &[Opt]) -> Vec<&'static str> {
        let keys_with = |requirement: Requirement| {
            options.iter().filter(move |option| option.requirement == requirement).map(Opt::key)
        };
        let mut missing: Vec<&'static str> =
            keys_with(Requirement::Required).filter(|key| !self.has(key)).collect();
        if !keys_with(Requirement::OneOf).any(|key| self.has(key)) {
            missing.extend(keys_with(Requirement::OneOf));
        }
        missing
    }

    /// The key of the cluster option, if it is missing and needs its default.
    pub fn missing_cluster_key(&self, options: &[Opt]) -> Option<&'static str> {
        let key = options.iter().find(|option| option.defaults_to_only_cluster)?.key();
        self.missing(options).contains(&key).then_some(key)
    }

    pub fn with(&self, key: &'static str, value: &str) -> Self {
        let mut args = self.clone();
        args.values.insert(key, value.to_owned());
        args
    }

    pub fn has(&self, key: &str) -> bool {
        self.values.contains_key(key)
    }

    pub fn value(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// Each value of an option that may be repeated.
    pub fn all_values(&self, key: &str) -> Vec<&str> {
        let replaced = self.replaced.iter().filter(|(known, _)| *known == key);
        replaced.map(|(_, value)| value.as_str()).chain(self.value(key)).collect()
    }

    pub fn required(&self, key: &str) -> &str {
        self.value(key).expect("`parse` has checked that every required option is present")
    }

    pub fn number<T>(&self, key: &str) -> anyhow::Result<Option<T>>
    where
        T: FromStr,
        T::Err: std::error::Error + Send + Sync + 'static,
    {
        let Some(value) = self.value(key) else { return Ok(None) };
        value.parse().map(Some).with_context(|| format!("invalid value {value:?} for option -{key}"))
    }

    pub fn required_number<T>(&self, key: &str) -> anyhow::Result<T>
    where
        T: FromStr,
        T::Err: std::error::Error + Send + Sync + 'static,
    {
        let value = self.required(key);
        value.parse().with_context(|| format!("invalid value {value:?} for option -{key}"))
    }

    /// Whether the value is `true`; `None` when the option was not given.
    pub fn boolean(&self, key: &str) -> Option<bool> {
        self.value(key).and_then(boolean).or_else(|| self.false_flags.contains(key).then_some(false))
    }
}

/// Parses a [`ValueKind::Boolean`]. Empty is false, as in RocketMQ's tool. (Flags reject an empty value, so that
/// `--dryRun=$UNSET` changes nothing.) `yes` and `1` are rejected, because RocketMQ reads them as false.
fn boolean(text: &str) -> Option<bool> {
    if text.is_empty() {
        return Some(false);
    }
    flags::parse_bool(text).filter(|is_true| !is_true || text.trim().eq_ignore_ascii_case("true"))
}

/// The long name of the option closest to a mistyped argument.
pub(crate) fn suggest_option(options: &[Opt], argv: &[String]) -> Option<&'static str> {
    let all = || options.iter().chain([&NAME_SERVERS, &HELP, &JSON]);
    let names = argv.iter().filter(|arg| arg.starts_with('-'));
    let names = names.filter_map(|arg| arg.trim_start_matches('-').split('=').next());
    let mut unknown = names.filter(|name| !all().any(|option| [option.short, option.long].contains(name)));
    unknown.find_map(|name| {
        let other_case = all().find(|option| !name.is_empty() && option.short.eq_ignore_ascii_case(name));
        other_case.map(|option| option.long).or_else(|| nearest(name, all().map(|option| option.long)))
    })
}

/// The option that an argument names, and any attached value.
fn find(options: &[Opt], arg: &str) -> Result<(Opt, Option<String>), UsageError> {
    let Some(name) = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')).filter(|name| !name.is_empty())
    else {
        return Err(UsageError::UnexpectedArgument(arg.to_owned()));
    };
    let all = || options.iter().chain([&NAME_SERVERS, &HELP, &JSON]);
    let (name, attached) = match name.split_once('=') {
        Some((name, value)) => (name, Some(value.to_owned())),
        None => (name, None),
    };
    let name = if name == "dry-run" { "dryRun" } else { name };
    if let Some(option) = all().find(|option| option.short == name || option.long == name) {
        return Ok((*option, attached));
    }
    let prefixed = all().find(|option| {
        option.takes_value
            && !option.short.is_empty()
            && !arg.starts_with("--")
            && name.starts_with(option.short)
    });
    match prefixed {
        Some(option) => Ok((*option, Some(arg[1 + option.short.len()..].to_owned()))),
        None => Err(UsageError::Unknown(arg.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: &[Opt] = &[
        Opt::value("b", "brokerAddr", "").required_unless_alternative(),
        Opt::value("c", "clusterName", "").required_unless_alternative(),
        Opt::value("t", "topic", "").required(),
        Opt::value("", "attributes", ""),
        Opt::flag("m", "moreStats", ""),
        Opt::boolean("o", "order", ""),
    ];

    fn parse(line: &str) -> Result<ParsedArgs, UsageError> {
        let argv: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        ParsedArgs::parse(OPTIONS, &argv)
    }

    #[test]
    fn every_spelling_of_an_option_is_the_same() {
        let expected = parse("-c C -t T").unwrap();
        for line in [
            "-cC -tT",
            "--clusterName C --topic T",
            "--clusterName=C --topic=T",
            "-clusterName C -topic T",
            "-c=C -t=T",
        ] {
            assert_eq!(parse(line).as_ref(), Ok(&expected), "{line}");
        }
        assert_eq!(expected.value("t"), Some("T"));
    }

    #[test]
    fn a_value_may_begin_with_a_dash_or_hold_an_equals_sign() {
        assert_eq!(parse("-c C -t -1").unwrap().value("t"), Some("-1"));
        assert_eq!(parse("-c C -t T --attributes +a=b").unwrap().value("attributes"), Some("+a=b"));
    }

    #[test]
    fn what_is_missing_or_unknown_is_named() {
        assert_eq!(parse("-t T"), Err(UsageError::Missing(vec!["b", "c"])));
        assert_eq!(parse("-c C").unwrap_err().to_string(), "Missing required option: t");
        assert_eq!(parse("").unwrap_err().to_string(), "Missing required options: t, b, c");
        assert_eq!(parse("-x 1 -t T").unwrap_err().to_string(), "Unrecognized option: -x");
        assert_eq!(parse("-c C -t").unwrap_err().to_string(), "Missing argument for option: t");
        assert_eq!(parse("-c C stray -t T").unwrap_err().to_string(), "Unexpected argument: stray");
    }

    #[test]
    fn a_positional_argument_is_the_value_of_the_only_required_option() {
        assert_eq!(parse("T -c C"), parse("-t T -c C"));
        assert_eq!(parse("-c C T U"), Err(UsageError::UnexpectedArgument("U".to_owned())));
    }

    #[test]
    fn a_mistyped_option_suggests_the_nearest() {
        let suggest_option =
            |line: &str| suggest_option(OPTIONS, &line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        for line in ["-c C --topci T", "-c C -topci T", "--topics=T", "-T T"] {
            assert_eq!(suggest_option(line), Some("topic"), "{line}");
        }
        assert_eq!(suggest_option("--cluster C"), Some("clusterName"));
        assert_eq!(suggest_option("-c C -x"), None);
    }

    #[test]
    fn a_mistyped_boolean_is_refused() {
        let read =
            |value| parse(&format!("-c C -t T -o {value}")).ok().map(|args| args.boolean("o").unwrap());
        assert_eq!(["true", "TRUE"].map(read), [Some(true); 2]);
        assert_eq!(["False", "f", "no", "N", "off", "0"].map(read), [Some(false); 6]);
        assert_eq!(parse("-c C -t T --order=").unwrap().boolean("o"), Some(false));
        assert_eq!(["yes", "on", "1", "ture"].map(read), [None; 4]);
    }

    #[test]
    fn a_flag_takes_no_value_and_a_number_is_checked() {
        let args = parse("-m -c 12 -t T").unwrap();
        assert!(args.has("m"));
        assert_eq!(args.number::<u32>("c").unwrap(), Some(12));
        assert!(args.number::<u32>("t").is_err());
    }

    #[test]
    fn every_flag_of_every_command_takes_true_or_false_and_nothing_else() {
        let options = crate::commands::all().flat_map(|command| command.options).chain([&JSON]);
        for flag in options.filter(|option| !option.takes_value) {
            let read = |value: &str| {
                let argv = [format!("--{}", flag.long), format!("--{}={value}", flag.long)];
                let args =
                    ParsedArgs::parse(&[Opt { requirement: Requirement::Optional, ..*flag }], &argv).ok()?;
                assert_eq!(args.boolean(flag.key()), Some(args.has(flag.key())));
                Some(args.has(flag.key()))
            };
            assert_eq!(["true", "False", "no"].map(read), [true, false, false].map(Some), "{flag:?}");
            assert_eq!(["flase", "2", ""].map(read), [None; 3], "{flag:?}");
        }
    }
}
