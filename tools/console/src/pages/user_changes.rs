//! The changes that create, update and delete a user.
//!
//! Invariant: the console locks out neither its own user nor the brokers' user.

use std::collections::BTreeMap;

use admin::change::{self, ResourceChange, UserFields, WriteMode};
use protocol::Secret;
use serde::Deserialize;
use serde_json::Value;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::pages::all_brokers;
use crate::pages::topic::NameForm;
use crate::pages::users::inner_users;

/// The values of a user that a form sends. An absent one does not change.
#[derive(Deserialize)]
pub(super) struct UserForm {
    name: String,
    /// Accepts any JSON type, because serde's type error would quote the password.
    #[serde(default)]
    password: Value,
    /// Whether a new password revokes the current one at once.
    #[serde(default)]
    is_only_password: bool,
    #[serde(flatten)]
    everywhere: UserValues,
    /// Per-broker overrides, by broker name.
    #[serde(default)]
    brokers: BTreeMap<String, UserValues>,
}

#[derive(Deserialize)]
struct UserValues {
    is_super: Option<bool>,
    is_enabled: Option<bool>,
}

impl UserValues {
    fn revokes_access(&self) -> bool {
        [self.is_super, self.is_enabled].contains(&Some(false))
    }

    fn into_fields(self) -> UserFields {
        UserFields {
            user_type: self.is_super.map(|is_super| if is_super { "Super" } else { "Normal" }.to_owned()),
            user_status: self.is_enabled.map(|is_on| if is_on { "enable" } else { "disable" }.to_owned()),
            ..UserFields::default()
        }
    }
}

impl UserForm {
    fn into_change(self, mode: WriteMode) -> Result<ResourceChange, ConsoleError> {
        let mut fields = self.everywhere.into_fields();
        fields.brokers =
            self.brokers.into_iter().map(|(broker, values)| (broker, values.into_fields())).collect();
        fields.password = match &self.password {
            Value::Null => None,
            Value::String(text) if !text.trim().is_empty() => Some(Secret::new(text)),
            _ => return Err(ConsoleError::InvalidParameter { name: "password" }),
        };
        fields.is_only_password = self.is_only_password && fields.password.is_some();
        Ok(ResourceChange::User(change::ResourceSpec::new(self.name, mode, fields)))
    }
}

pub(super) fn creation(form: UserForm) -> Result<ResourceChange, ConsoleError> {
    form.into_change(WriteMode::Create)
}

pub(super) async fn update(console: &Console, form: UserForm) -> Result<ResourceChange, ConsoleError> {
    let revokes_access =
        form.everywhere.revokes_access() || form.brokers.values().any(UserValues::revokes_access);
    if !form.password.is_null() || revokes_access {
        check_not_console_user(console, &form.name)?;
    }
    // A new password locks no broker out: brokers also accept the one in their configuration.
    if revokes_access {
        check_not_broker_user(console, &form.name).await?;
    }
    form.into_change(WriteMode::Update)
}

pub(super) fn former_password_drop(
    console: &Console,
    user: NameForm,
) -> Result<ResourceChange, ConsoleError> {
    check_not_console_user(console, &user.name)?;
    Ok(ResourceChange::DropFormerPassword { user: user.name })
}

pub(super) async fn deletion(console: &Console, user: NameForm) -> Result<ResourceChange, ConsoleError> {
    check_not_console_user(console, &user.name)?;
    check_not_broker_user(console, &user.name).await?;
    Ok(ResourceChange::DeleteUser { name: user.name })
}

fn check_not_console_user(console: &Console, name: &str) -> Result<(), ConsoleError> {
    if !name.is_empty() && name == console.user {
        Err(ConsoleError::LocksOutConsole { name: name.to_owned() })
    } else {
        Ok(())
    }
}

async fn check_not_broker_user(console: &Console, name: &str) -> Result<(), ConsoleError> {
    let brokers = all_brokers(console, &console.metadata.fetch_masters(&console.session).await?);
    let broker = inner_users(console, &brokers).await.remove(name);
    broker.map_or(Ok(()), |broker| Err(ConsoleError::LocksOutBrokers { name: name.to_owned(), broker }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_password_of_the_wrong_type_is_not_quoted() {
        let form: UserForm = serde_json::from_value(json!({"name": "ann", "password": 123_456})).unwrap();
        assert_eq!(creation(form).unwrap_err().to_string(), "password is missing or invalid");
    }
}
