//! Keeps passwords out of printed configurations and logged changes.

use std::fmt;

use crate::config::{ConfigSection, ConfigValue};
use crate::properties::Properties;

/// A password in a configuration: parsed like text, and never printed.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// The password.
    pub fn text(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.print())
    }
}

impl ConfigValue for Secret {
    type Number = u8;
    fn allowed() -> String {
        "text".to_owned()
    }
    fn parse(text: &str) -> Option<Self> {
        Some(Self(text.to_owned()))
    }
    fn print(&self) -> String {
        if self.0.is_empty() { String::new() } else { "******".to_owned() }
    }
    fn number(&self) -> Option<u8> {
        None
    }
}

/// Formats requested changes as one log line. Masks the values of file-only keys and of unknown (perhaps mistyped)
/// keys, since both can be passwords.
pub fn without_secrets(changes: &Properties, sections: &[&dyn ConfigSection]) -> String {
    let keys: Vec<_> = sections.iter().flat_map(|section| section.keys()).collect();
    let is_shown = |key: &str| keys.iter().any(|known| known.name == key && !known.is_local());
    let shown = |(key, value): (&str, &str)| format!("{key}={}", if is_shown(key) { value } else { "***" });
    changes.iter().map(shown).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    crate::settings! {
        struct Keys {
            /// Shown.
            port: u16 = 1, "port";
            /// Not shown.
            first_user: Secret = Secret::default(), "firstUser", local;
        }
    }

    #[test]
    fn a_change_is_logged_without_what_may_be_a_password() {
        let changes =
            Properties::parse("port=7\nfirstUser=hidden\nfirstUsr=hidden\n{\"a\":\"hidden\"}").unwrap();
        let line = without_secrets(&changes, &[&Keys::default()]);
        assert_eq!(line, "firstUser=*** firstUsr=*** port=7 {\"a\"=***");
    }
}
