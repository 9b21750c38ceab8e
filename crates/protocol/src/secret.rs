//! `Secret`: a text that is never printed by accident.

use std::fmt;

use crate::error::BodyError;
use crate::json::{Json, Value, Writer};

/// A password or a secret key. `Debug` shows stars; only [`Secret::reveal`] returns the text.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a string.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text itself, for signatures and for responses to authorised clients.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Whether the secret is empty or only whitespace.
    pub fn is_blank(&self) -> bool {
        self.0.trim().is_empty()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(if self.0.is_empty() { "\"\"" } else { "******" })
    }
}

impl Json for Secret {
    fn write(&self, writer: &mut Writer) {
        writer.string(&self.0);
    }

    fn read(value: Value) -> Result<Self, BodyError> {
        String::read(value).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::UserInfo;

    #[test]
    fn a_printed_user_does_not_show_the_password() {
        let user = UserInfo { password: Some(Secret::new("12345678")), ..UserInfo::default() };
        assert!(!format!("{user:?}").contains("1234"));
        assert_eq!(UserInfo::from_json(&user.to_json()), Ok(user));
    }
}
