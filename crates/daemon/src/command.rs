//! The command line shared by all servers: common options, startup errors, and logging setup.
//!
//! Invariant: an error is one line on stderr and a non-zero exit, with nothing started. Called by each server's own
//! `command`.

use std::ffi::OsString;
use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

use clap::{Args, Parser};

pub use crate::boot_log::announce_startup;
use crate::config::{BindReport, read_file};
use crate::error::DaemonError;
use crate::logging::{self, LogTarget};
pub use crate::output::print_line;
use crate::output::{flush, print_error};
use crate::positional::is_harmless;
use crate::properties::Properties;
use crate::protection::{AccessProtection, add_open_to_all_from_env};
use crate::suggestion::hint;

/// Exit status after an invalid option. Source: RocketMQ 5.3.3 `BrokerStartup` and `NamesrvStartup`, −1.
pub const EXIT_INVALID_OPTIONS: u8 = 255;

/// Exit status of a start that failed. Source: RocketMQ 5.3.3 `BrokerStartup` and `NamesrvStartup`, −3.
pub const EXIT_START_FAILED: u8 = 253;

/// Options of every server.
#[derive(Debug, Args)]
pub struct ServerOptions {
    /// Override a setting of the configuration file, such as brokerIP1=10.0.0.7; can be repeated.
    #[arg(long = "set", value_name = "key=value", value_parser = parse_setting)]
    pub settings: Vec<(String, String)>,
    /// Print all settings and exit.
    #[arg(short = 'p', long = "printConfigItem")]
    pub print_all: bool,
    /// Print the important settings and exit.
    #[arg(short = 'm', long = "printImportantConfig")]
    pub print_important: bool,
    /// Positional arguments, which existing start scripts pass.
    #[arg(hide = true)]
    pub ignored: Vec<String>,
}

/// Parses one value of `--set`.
pub fn parse_setting(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected key=value")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

impl ServerOptions {
    /// The settings of a server: [`Self::explicit_properties`], and `openToAll` from the environment.
    pub fn properties(&self, file: Option<&Path>) -> Result<Properties, DaemonError> {
        let mut properties = self.explicit_properties(file)?;
        add_open_to_all_from_env(&mut properties)?;
        Ok(properties)
    }

    /// The properties of a configuration file, overridden by the values of `--set`.
    pub fn explicit_properties(&self, file: Option<&Path>) -> Result<Properties, DaemonError> {
        let mut properties = file.map(read_file).transpose()?.unwrap_or_default();
        for (key, value) in &self.settings {
            properties.insert(key, value);
        }
        Ok(properties)
    }

    /// `Some(important_only)` if the configuration is to be printed instead of serving.
    pub fn print_mode(&self) -> Option<bool> {
        (self.print_all || self.print_important).then_some(!self.print_all)
    }

    /// Rejects positional arguments that look like another program's name or a configuration file. Set `ignores_unknown` only if
    /// a configuration file is given; otherwise any unknown word may be meant as that file.
    pub fn check_positional_arguments(
        &self,
        program: &str,
        ignores_unknown: bool,
    ) -> Result<(), DaemonError> {
        crate::positional::check(program, &self.ignored, ignores_unknown)
    }

    /// Checks `protections` and starts logging for `mq<name>`: to stderr, or to `<directory>/<name>.log` if `directory` is set.
    /// Logs the version, a notice if authentication is off, and the ignored settings.
    pub fn prepare_start(
        &self,
        name: &str,
        directory: &str,
        protections: &[AccessProtection],
        report: &BindReport,
    ) -> Result<(), DaemonError> {
        protections.iter().try_for_each(|protection| protection.check_start())?;
        logging::start(match directory.trim() {
            "" => LogTarget::Stderr,
            directory => LogTarget::file(directory, name),
        })?;
        // Not a warning: local-only is the default, and open access is the operator's explicit choice.
        for notice in protections.iter().filter_map(|protection| protection.notice()) {
            tracing::info!("{notice}");
        }
        for (key, warning) in warnings(report) {
            tracing::warn!(key, "{warning}");
        }
        if !report.inert.is_empty() {
            tracing::info!(keys = report.inert.join(" "), "these settings have no effect in Trireme");
        }
        self.warn_ignored(&format!("mq{name}"));
        Ok(())
    }

    fn warn_ignored(&self, program: &str) {
        for word in self.ignored.iter().filter(|word| !is_harmless(program, word)) {
            // Any value but a boolean may be a password.
            let is_shown = |value: &str| matches!(value, "true" | "false");
            let word = match word.split_once('=') {
                Some((key, value)) if !is_shown(value) => key,
                _ => word,
            };
            tracing::warn!(
                word,
                "ignoring an argument that is not an option: for a setting, write --set key=value"
            );
        }
    }
}

/// Parses `arguments`, including the program's name, and calls `serve`. `program` prefixes an error message.
pub fn run<A: Parser, E: Display>(
    program: &str,
    arguments: impl IntoIterator<Item = OsString>,
    serve: impl FnOnce(&A) -> Result<(), E>,
) -> ExitCode {
    let fail = |error: &dyn Display| {
        print_error(&format!("{program}: {error}"));
        ExitCode::from(EXIT_START_FAILED)
    };
    let arguments = Vec::from_iter(arguments);
    if let Err(error) =
        crate::positional::reject_shell_command(program, arguments.get(1..).unwrap_or_default())
    {
        return fail(&error);
    }
    let arguments = match crate::flags::try_parse::<A>(arguments) {
        Ok(arguments) => arguments,
        Err(message) => {
            // Help and version end up here too, but are not errors.
            let _ = message.print();
            return ExitCode::from(if message.use_stderr() { EXIT_INVALID_OPTIONS } else { 0 });
        }
    };
    let result = serve(&arguments);
    flush();
    result.map_or_else(|error| fail(&error), |()| ExitCode::SUCCESS)
}

/// Prints the warnings about a configuration on stderr, for `-p` and `-m`, which log nothing.
pub fn print_warnings(report: &BindReport) {
    for (key, warning) in warnings(report) {
        print_error(&format!("warning: {}: {warning}", key.escape_debug()));
    }
}

/// The keys that are probably mistakes, each with the reason.
fn warnings(report: &BindReport) -> impl Iterator<Item = (&String, String)> {
    let unknown = report.unknown.iter();
    let unknown = unknown
        .map(|key| (key, format!("unknown configuration key{}", hint(key, report.known.iter().copied()))));
    let comment = "the value includes the # and what follows: put comments on a line of their own";
    let ignored_with_advice =
        report.ignored_with_advice.iter().map(|(key, advice)| (key, (*advice).to_owned()));
    unknown
        .chain(report.keys_with_trailing_comment.iter().map(move |key| (key, comment.to_owned())))
        .chain(ignored_with_advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Parser)]
    struct Arguments {
        #[command(flatten)]
        options: ServerOptions,
    }

    #[test]
    fn command_line_values_override_those_of_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("broker.conf");
        std::fs::write(&file, "brokerIP1=10.0.0.1\nlistenPort=1\n").unwrap();
        let arguments = Arguments::parse_from(["mqbroker", "--set", "brokerIP1=10.0.0.2", "--set", "a=b=c"]);
        let properties = arguments.options.properties(Some(&file)).unwrap();
        assert_eq!(properties.to_text(), "a=b=c\nbrokerIP1=10.0.0.2\nlistenPort=1\n");
        assert!(Arguments::try_parse_from(["mqbroker", "--set", "brokerIP1"]).is_err());
    }

    #[test]
    fn a_setting_that_is_not_utf_8_is_refused_with_its_line() {
        let bind = |file: &[u8]| {
            let properties = Properties::parse_bytes(file).unwrap();
            crate::Binding::new(&properties).bind(&mut crate::tls::TlsKeys::default()).finish()
        };
        assert_eq!(bind(b"# \xe4\nother=\xe4\ntls.server.keyPassword=a").unwrap().unknown, ["other"]);
        let error = bind(b"# \xe4\ntls.server.keyPassword=\xe4").unwrap_err().to_string();
        assert!(error.ends_with("line 2 is not UTF-8: save the file as UTF-8"), "{error}");
    }
}
