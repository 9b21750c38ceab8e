//! Binds `.properties` text with RocketMQ's key names to plain structs.
//!
//! A struct is declared with [`crate::settings!`]; each field gives its key, type, default, range and meaning.
//! Invariant: all invalid values are reported in one error with key, value and allowed values; unknown keys are
//! returned so that the caller can warn. One file may feed several structs, as in RocketMQ. Used by everything that
//! starts or reconfigures `mqnamesrv` and `mqbroker`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use crate::error::{DaemonError, InvalidValue};
use crate::notation::{PLAIN_PATH_RULE, is_plain_path, is_single_list_item};
use crate::properties::Properties;

/// A special property of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFlag {
    /// Printed by `-m`.
    Important,
    /// A change at run time takes effect without a restart.
    Live,
    /// Only the file may set it, never a network request, as for paths, credentials and security settings.
    Local,
    /// A path; shell notation is rejected.
    Path,
    /// A list with this separator.
    List(char),
}

/// One key of a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigKey {
    /// RocketMQ's name.
    pub name: &'static str,
    /// The description, with the unit.
    pub doc: &'static str,
    /// The allowed values, in words.
    pub allowed: String,
    /// Special properties.
    pub flags: &'static [KeyFlag],
}

impl ConfigKey {
    /// Whether `-m` prints it.
    pub fn is_important(&self) -> bool {
        self.flags.contains(&KeyFlag::Important)
    }

    /// Whether a change at run time takes effect at once.
    pub fn applies_without_restart(&self) -> bool {
        self.flags.contains(&KeyFlag::Live)
    }

    /// Whether only the configuration file may set it.
    pub fn is_local(&self) -> bool {
        self.flags.contains(&KeyFlag::Local)
    }

    /// The allowed form, if a path or list uses a notation that would be taken literally.
    fn notation_violation(&self, value: &str) -> Option<String> {
        self.flags.iter().find_map(|flag| match flag {
            KeyFlag::Path if !is_plain_path(value) => Some(PLAIN_PATH_RULE.to_owned()),
            KeyFlag::List(separator) if !value.split(*separator).all(is_single_list_item) => {
                Some(format!("a list without quotes, with {separator} between its items"))
            }
            _ => None,
        })
    }
}

/// A struct whose fields are configuration keys. [`crate::settings!`] implements it.
pub trait ConfigSection {
    /// Every key in the order of declaration.
    fn keys(&self) -> Vec<ConfigKey>;
    /// Sets a key from text; `None` if this section has no such key.
    fn set(&mut self, key: &str, value: &str) -> Option<Result<(), InvalidValue>>;
    /// A key's current value; `None` if this section has no such key.
    fn get(&self, key: &str) -> Option<String>;
}

/// A type that a configuration value can have.
pub trait ConfigValue: Sized {
    /// The type of its bounds; types without a range use `u8`.
    type Number: PartialOrd + fmt::Display;
    /// The allowed values, in words.
    fn allowed() -> String;
    /// Parses a text.
    fn parse(text: &str) -> Option<Self>;
    /// Prints the value as RocketMQ writes it.
    fn print(&self) -> String;
    /// The number that a range bounds.
    fn number(&self) -> Option<Self::Number>;
}

macro_rules! numbers {
    ($($number:ty)*) => {$(
        impl ConfigValue for $number {
            type Number = $number;
            fn allowed() -> String {
                "a whole number".to_owned()
            }
            fn parse(text: &str) -> Option<Self> {
                text.parse().ok()
            }
            fn print(&self) -> String {
                self.to_string()
            }
            fn number(&self) -> Option<$number> {
                Some(*self)
            }
        }
    )*};
}
numbers!(u16 u32 u64 usize i32 i64);

impl ConfigValue for f64 {
    type Number = f64;
    fn allowed() -> String {
        "a number".to_owned()
    }
    fn parse(text: &str) -> Option<Self> {
        text.parse().ok().filter(|number: &f64| number.is_finite())
    }
    fn print(&self) -> String {
        self.to_string()
    }
    fn number(&self) -> Option<f64> {
        Some(*self)
    }
}

impl ConfigValue for bool {
    type Number = u8;
    fn allowed() -> String {
        "true or false".to_owned()
    }
    fn parse(text: &str) -> Option<Self> {
        match text.to_ascii_lowercase().as_str() {
            "true" => Some(true),
            "false" => Some(false),
            _ => None,
        }
    }
    fn print(&self) -> String {
        self.to_string()
    }
    fn number(&self) -> Option<u8> {
        None
    }
}

impl ConfigValue for String {
    type Number = u8;
    fn allowed() -> String {
        "text".to_owned()
    }
    fn parse(text: &str) -> Option<Self> {
        Some(text.to_owned())
    }
    fn print(&self) -> String {
        self.clone()
    }
    fn number(&self) -> Option<u8> {
        None
    }
}

macro_rules! units {
    ($($(#[doc = $doc:literal])+ $name:ident, $words:literal;)*) => {$(
        $(#[doc = $doc])+
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl $name {
            /// The default of an optional limit, written as an empty value.
            pub const UNLIMITED: Self = Self(u64::MAX);
        }

        impl ConfigValue for $name {
            type Number = u64;
            fn allowed() -> String {
                concat!("a whole number of ", $words).to_owned()
            }
            fn parse(text: &str) -> Option<Self> {
                text.parse().ok().map(Self)
            }
            fn print(&self) -> String {
                if *self == Self::UNLIMITED { String::new() } else { self.0.to_string() }
            }
            fn number(&self) -> Option<u64> {
                Some(self.0)
            }
        }
    )*};
}
units! {
    /// A duration that is written in milliseconds.
    Millis, "milliseconds";
    /// A duration that is written in seconds.
    Seconds, "seconds";
    /// A duration that is written in hours.
    Hours, "hours";
    /// A size that is written in bytes.
    ByteCount, "bytes";
}

impl Millis {
    /// Converts to a `Duration`.
    pub const fn duration(self) -> Duration {
        Duration::from_millis(self.0)
    }
}

impl Seconds {
    /// Converts to a `Duration`.
    pub const fn duration(self) -> Duration {
        Duration::from_secs(self.0)
    }
}

impl Hours {
    /// Converts to a `Duration`.
    pub const fn duration(self) -> Duration {
        Duration::from_secs(self.0.saturating_mul(3600))
    }
}

/// The allowed values of a key with this type and range, in words.
pub fn allowed<V: ConfigValue>(range: Option<&RangeInclusive<V::Number>>) -> String {
    match range {
        Some(range) => format!("{} from {} to {}", V::allowed(), range.start(), range.end()),
        None => V::allowed(),
    }
}

/// Parses one value, ignoring surrounding whitespace, and checks its range.
pub fn read<V: ConfigValue>(
    key: &str,
    text: &str,
    range: Option<&RangeInclusive<V::Number>>,
) -> Result<V, InvalidValue> {
    let is_valid = |value: &V| match (range, value.number()) {
        (Some(range), Some(number)) => range.contains(&number),
        _ => true,
    };
    V::parse(text.trim()).filter(is_valid).ok_or_else(|| InvalidValue {
        key: key.to_owned(),
        value: text.to_owned(),
        allowed: allowed::<V>(range),
    })
}

/// Turns an invalid empty value into the default, if that default prints as empty.
#[doc(hidden)]
pub fn default_if_empty<V: ConfigValue>(invalid: InvalidValue, default: V) -> Result<V, InvalidValue> {
    if invalid.value.trim().is_empty() && default.print().is_empty() { Ok(default) } else { Err(invalid) }
}

/// Which keys a [`Binding`] set, and which it did not use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BindReport {
    /// Unknown keys, to be named in a warning.
    pub unknown: Vec<String>,
    /// RocketMQ keys without effect here, logged in one line.
    pub inert: Vec<String>,
    /// RocketMQ's keys and Java options that are ignored in this form, each with advice on what to write instead.
    pub ignored_with_advice: Vec<(String, &'static str)>,
    /// Keys that were set.
    pub set: Vec<String>,
    /// Keys whose value seems to end in a comment, for a warning.
    pub keys_with_trailing_comment: Vec<String>,
    /// All valid keys, for spelling suggestions.
    pub known: Vec<&'static str>,
}

/// Sets the fields of several configuration structs from one properties file, and collects the keys that are wrong or unused.
#[derive(Debug)]
pub struct Binding<'a> {
    properties: &'a Properties,
    set: BTreeSet<String>,
    inert: BTreeSet<String>,
    keys_with_trailing_comment: Vec<String>,
    known: Vec<&'static str>,
    invalid: Vec<InvalidValue>,
}

impl<'a> Binding<'a> {
    /// Starts binding `properties`.
    pub fn new(properties: &'a Properties) -> Self {
        let (set, inert, keys_with_trailing_comment, known, invalid) = Default::default();
        Self { properties, set, inert, keys_with_trailing_comment, known, invalid }
    }

    /// Sets the keys of this struct; [`Binding::finish`] reports invalid values.
    pub fn bind(mut self, section: &mut dyn ConfigSection) -> Self {
        for (key, value) in self.properties.iter() {
            match section.set(key, value) {
                None => continue,
                Some(Ok(())) => {}
                Some(Err(invalid)) => self.invalid.push(invalid),
            }
            // Properties files have no trailing comments, so a `#` is suspicious. In a password (printed masked) it counts only
            // after a blank.
            let is_shown = || section.get(key).is_some_and(|shown| shown.contains('#'));
            if value.contains('#')
                && (is_shown() || self.properties.keys_with_trailing_comment().any(|other| other == key))
            {
                self.keys_with_trailing_comment.push(key.to_owned());
            }
            self.set.insert(key.to_owned());
        }
        for key in section.keys() {
            let value = self.properties.get(key.name).unwrap_or_default();
            if let Some(allowed) = key.notation_violation(value) {
                self = self.check(false, key.name, value, &allowed);
            }
            self.known.push(key.name);
        }
        self
    }

    /// Declares RocketMQ keys that have no effect here.
    pub fn inert(mut self, keys: &[&str]) -> Self {
        let present = keys.iter().filter(|key| self.properties.get(key).is_some());
        self.inert.extend(present.map(|key| (*key).to_owned()));
        self
    }

    /// Reports `key` as invalid unless `is_valid`; for conditions across several values.
    pub fn check(mut self, is_valid: bool, key: &str, value: impl fmt::Display, allowed: &str) -> Self {
        let is_reported = self.invalid.iter().any(|invalid| invalid.key == key);
        if !is_valid && !is_reported {
            self.invalid.push(InvalidValue {
                key: key.to_owned(),
                value: value.to_string(),
                allowed: allowed.to_owned(),
            });
        }
        self
    }

    /// Returns one error with all invalid values, or else the report.
    pub fn finish(self) -> Result<BindReport, DaemonError> {
        self.properties.check_utf8(|key| self.set.contains(key))?;
        if !self.invalid.is_empty() {
            return Err(DaemonError::ConfigInvalid(self.invalid));
        }
        let is_consumed = |key: &str| self.set.contains(key) || self.inert.contains(key);
        let unknown = self.properties.iter().map(|(key, _)| key).filter(|key| !is_consumed(key));
        let unknown = unknown.map(str::to_owned).collect();
        let inert = self.inert.difference(&self.set).cloned().collect();
        let Self { keys_with_trailing_comment, known, set, .. } = self;
        Ok(BindReport {
            unknown,
            inert,
            keys_with_trailing_comment,
            known,
            set: set.into_iter().collect(),
            ignored_with_advice: Vec::new(),
        })
    }
}

/// Reads a configuration file.
pub fn read_file(path: &Path) -> Result<Properties, DaemonError> {
    let unreadable = |source| DaemonError::ConfigUnreadable { path: path.to_owned(), source };
    let bytes = std::fs::read(path).map_err(unreadable)?;
    Ok(Properties::parse_bytes(&bytes)?)
}

/// The address of a host in a configuration: written plainly, in brackets as Java allows for IPv6, or `localhost`.
pub fn host_ip(host: &str) -> Option<IpAddr> {
    let host = host.trim();
    if host.eq_ignore_ascii_case("localhost") {
        return Some(IpAddr::V4(Ipv4Addr::LOCALHOST));
    }
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host).parse().ok()
}

/// The current values of these structs, all (`-p`) or the important ones (`-m`).
pub fn effective(sections: &[&dyn ConfigSection], important_only: bool) -> Properties {
    let mut values = BTreeMap::new();
    for section in sections {
        for key in section.keys() {
            if (!important_only || key.is_important())
                && let Some(value) = section.get(key.name)
            {
                values.insert(key.name, value);
            }
        }
    }
    values.into_iter().collect()
}

/// The user's home directory, or the working directory where there is none: the base of RocketMQ's default paths.
pub fn home() -> String {
    std::env::var("HOME").ok().filter(|home| !home.is_empty()).unwrap_or_else(|| ".".to_owned())
}

/// Declares a configuration struct: its fields, their keys, defaults, ranges and meaning.
///
/// ```
/// daemon::settings! {
///     /// What a ferry needs to know.
///     pub struct FerryConfig {
///         /// TCP port that it listens on.
///         listen_port: u16 = 9876, "listenPort" in 1..=65535, important;
///         /// Longest wait for a passenger.
///         wait_max: daemon::Millis = daemon::Millis(500), "waitMax", live;
///         /// Where it keeps its log book.
///         log_book: String = String::from("log.txt"), "logBook", local;
///     }
/// }
/// let mut ferry = FerryConfig::default();
/// let properties = daemon::Properties::parse("listenPort=0\nwaitMax=soon").unwrap();
/// let error = daemon::Binding::new(&properties).bind(&mut ferry).finish().unwrap_err();
/// assert_eq!(
///     error.to_string(),
///     "2 wrong configuration values: \
///      listenPort=0 (allowed: a whole number from 1 to 65535); \
///      waitMax=soon (allowed: a whole number of milliseconds)"
/// );
/// ```
#[macro_export]
macro_rules! settings {
    (
        $(#[$outer:meta])*
        $vis:vis struct $name:ident {
            $(
                $(#[doc = $doc:literal])+
                $field:ident : $type:ty = $default:expr, $key:literal $(in $range:expr)? $(, $flag:ident)* ;
            )*
        }
    ) => {
        $(#[$outer])*
        #[derive(Clone, Debug, PartialEq)]
        $vis struct $name {
            $($(#[doc = $doc])+ pub $field: $type,)*
        }

        impl ::std::default::Default for $name {
            fn default() -> Self {
                Self { $($field: $default,)* }
            }
        }

        impl $crate::ConfigSection for $name {
            fn keys(&self) -> ::std::vec::Vec<$crate::ConfigKey> {
                ::std::vec![$(
                    $crate::ConfigKey {
                        name: $key,
                        doc: concat!($($doc),+).trim_ascii(),
                        allowed: $crate::config::allowed::<$type>($crate::settings!(@range $($range)?)),
                        flags: &[$($crate::settings!(@flag $flag)),*],
                    },
                )*]
            }

            fn set(
                &mut self,
                key: &str,
                value: &str,
            ) -> ::std::option::Option<::std::result::Result<(), $crate::InvalidValue>> {
                match key {
                    $($key => {
                        let value = $crate::config::read(key, value, $crate::settings!(@range $($range)?))
                            .or_else(|wrong| $crate::config::default_if_empty::<$type>(wrong, $default));
                        Some(value.map(|value| self.$field = value))
                    })*
                    _ => None,
                }
            }

            fn get(&self, key: &str) -> ::std::option::Option<::std::string::String> {
                match key {
                    $($key => Some($crate::ConfigValue::print(&self.$field)),)*
                    _ => None,
                }
            }
        }
    };
    (@range $range:expr) => { Some(&$range) };
    (@range) => { None };
    (@flag important) => { $crate::KeyFlag::Important };
    (@flag live) => { $crate::KeyFlag::Live };
    (@flag local) => { $crate::KeyFlag::Local };
    (@flag path) => { $crate::KeyFlag::Path };
    (@flag semicolons) => { $crate::KeyFlag::List(';') };
    (@flag commas) => { $crate::KeyFlag::List(',') };
}

#[cfg(test)]
#[path = "config_tests.rs"]
mod tests;
