//! The changes that add, update and remove one permission of a user.
//!
//! A broker replaces a permission as a whole, so an update fills in omitted values from the brokers' current state.

use std::collections::BTreeSet;

use admin::change::{AclRule, ChangeError, ResourceChange, ResourceSpec, UserFields, WriteMode};
use auth::{PolicyType, Resource};
use serde::Deserialize;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::pages::all_brokers;
use crate::pages::users::{GrantedPermission, Permission, permissions_of};

/// A permission of a user, as a form sends it. An absent value does not change.
#[derive(Debug, Deserialize)]
pub(super) struct PermissionForm {
    user: String,
    resource: String,
    #[serde(default)]
    is_default: bool,
    /// The broker whose values the form shows. Other brokers may have other values for the same resource.
    broker: Option<String>,
    actions: Option<BTreeSet<String>>,
    decision: Option<String>,
    source_ips: Option<Vec<String>>,
}

impl PermissionForm {
    /// The user's permissions for this resource: several if the brokers differ.
    async fn existing(&self, console: &Console) -> Result<Vec<GrantedPermission>, ConsoleError> {
        let mut all = permissions_of(console, &self.user).await?;
        all.retain(|GrantedPermission { permission, .. }| {
            permission.is_default == self.is_default
                && Resource::parse(&permission.resource) == Resource::parse(&self.resource)
        });
        Ok(all)
    }

    fn applied_to(&self, base: Permission) -> Permission {
        Permission {
            actions: self.actions.clone().unwrap_or(base.actions),
            decision: self.decision.clone().unwrap_or(base.decision),
            source_ips: self.source_ips.clone().unwrap_or(base.source_ips),
            ..base
        }
    }

    fn policy_type(&self) -> PolicyType {
        if self.is_default { PolicyType::Default } else { PolicyType::Custom }
    }

    fn grant(self, permission: Permission) -> ResourceChange {
        let rule = AclRule {
            policy_type: Some(self.policy_type().name().to_owned()),
            resource: self.resource,
            actions: permission.actions.into_iter().collect(),
            decision: permission.decision,
            source_ips: permission.source_ips,
        };
        let fields = UserFields { rules: Some(vec![rule]), ..UserFields::default() };
        ResourceChange::User(ResourceSpec::new(self.user, WriteMode::Update, fields))
    }
}

/// Fails if the user has a permission for the resource, unless this change repeats one that missed a broker.
pub(super) async fn creation(
    console: &Console,
    form: PermissionForm,
) -> Result<ResourceChange, ConsoleError> {
    let brokers = all_brokers(console, &console.metadata.fetch_masters(&console.session).await?);
    let is_repeated = |one: &GrantedPermission| {
        one.brokers.len() < brokers.len() && form.applied_to(one.permission.clone()) == one.permission
    };
    if !form.existing(console).await?.iter().all(is_repeated) {
        let what = format!("a permission of user {} for {}", form.user, form.resource);
        return Err(ChangeError::AlreadyExists { resource: what }.into());
    }
    let permission = form.applied_to(Permission::default());
    Ok(form.grant(permission))
}

pub(super) async fn update(console: &Console, form: PermissionForm) -> Result<ResourceChange, ConsoleError> {
    let is_shown =
        |one: &GrantedPermission| form.broker.as_ref().is_some_and(|broker| one.brokers.contains(broker));
    let Some(current) = form.existing(console).await?.into_iter().max_by_key(is_shown) else {
        return Err(ConsoleError::AclRuleNotFound { user: form.user, resource: form.resource });
    };
    let permission = form.applied_to(current.permission);
    Ok(form.grant(permission))
}

pub(super) fn deletion(form: PermissionForm) -> ResourceChange {
    let policy_type = Some(form.policy_type());
    ResourceChange::DeleteRule { user: form.user, resource: Some(form.resource), policy_type }
}
