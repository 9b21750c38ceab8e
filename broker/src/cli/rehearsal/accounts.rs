//! Compares RocketMQ 4's accounts before and after an import. They are not in the store, so this broker may find other files
//! than RocketMQ read, or none. The result lists sentences for the operator: what is `preserved`, and what would be `lost`.

use std::collections::BTreeSet;
use std::sync::Arc;

use import::{Rehearsal, RehearsalResult};
use protocol::body::GetBrokerClusterAclConfigResponseBody as Accounts;

use super::compared_brokers::ComparedBrokers;
use crate::auth::{AccountFiles, OversizedAccount};
use crate::error::BrokerError;

const MIGRATE_HINT: &str =
    "Set migrateAuthFromV1Enabled=true, and plainAclFile to a copy of RocketMQ's plain_acl.yml";
const NO_WHITE_LIST_WARNING: &str = "would be refused without a password, because users have no white list";

pub(super) fn compare(
    brokers: &ComparedBrokers<'_>,
    rehearsal: &Rehearsal<'_>,
    result: &mut RehearsalResult,
) -> Result<(), BrokerError> {
    let ComparedBrokers { trireme, rocketmq } = brokers;
    let keys = trireme.config.get().auth.clone();
    let path = keys.plain_acl_path().display().to_string();
    if let Some(files) = &trireme.auth.accounts {
        let local = files.current().to_response_body();
        compare_files(rocketmq.accounts.as_ref(), &local, "accounts and the white list", &path, result);
        return Ok(());
    }
    if !keys.authentication_enabled || !rocketmq.checks_accounts {
        return Ok(());
    }
    let mut listed = rocketmq.accounts.clone();
    let mut white_listed = listed.as_mut().map(take_white_lists).unwrap_or_default();
    if keys.migrate_accounts {
        let files =
            AccountFiles::open(Arc::clone(&rehearsal.disk), keys.plain_acl_path(), trireme.runtime.clone())?;
        report_oversized(&files.current(), result);
        let mut local = files.current().to_response_body();
        // RocketMQ's slaves need its white list until they stop. So the operator removes entries only from a copy.
        for client in take_white_lists(&mut local) {
            white_listed.remove(&client);
            result.lost.push(format!(
                "{client} {NO_WHITE_LIST_WARNING}. Give each application there an account and its password, and then remove the address \
                 from {path}"
            ));
        }
        compare_files(listed.as_ref(), &local, "accounts that become users", &path, result);
    } else if let Some(listed) = listed {
        let names = listed.plain_access_configs.iter().map(|account| account.access_key.as_str());
        let missing: Vec<&str> = names.filter(|name| trireme.auth.users.get(name).is_none()).collect();
        if !missing.is_empty() {
            result
                .lost
                .push(format!("these accounts would be refused: {}. {MIGRATE_HINT}", missing.join(", ")));
        }
    } else if trireme.auth.users.compare(&rocketmq.users)?.0 == 0 {
        result.lost.push(format!("every account of RocketMQ would be refused. {MIGRATE_HINT}"));
    }
    result.warnings.extend(white_listed.iter().map(|client| format!("{client} {NO_WHITE_LIST_WARNING}")));
    Ok(())
}

fn report_oversized(accounts: &auth::PlainAcl, result: &mut RehearsalResult) {
    for (user, mut acl) in accounts.accounts().map(auth::Account::as_user) {
        let Some(oversized) = acl.as_mut().and_then(OversizedAccount::shorten) else { continue };
        let message = oversized.message(&user.username);
        match oversized {
            OversizedAccount::Widened => result.warnings.push(message),
            OversizedAccount::NotMigrated => result.lost.push(message),
        }
    }
}

fn compare_files(
    rocketmq: Option<&Accounts>,
    local: &Accounts,
    what: &str,
    path: &str,
    result: &mut RehearsalResult,
) {
    let count = local.plain_access_configs.len();
    let Some(rocketmq) = rocketmq else {
        result
            .preserved
            .push(format!("{count} accounts in {path} are readable; RocketMQ has not listed its own"));
        return;
    };
    let changes = auth::account_changes(rocketmq, local);
    if changes.is_empty() {
        result.preserved.push(format!("{count} {what} in {path}"));
    }
    result.lost.extend(changes.iter().map(|what| {
        format!(
            "{what} differs between RocketMQ and {path}. Set plainAclFile to the file that RocketMQ reads, or to a current copy \
             with RocketMQ's directory acl beside it"
        )
    }));
}

/// Removes the global white list and those of the accounts, and describes the clients that each entry admitted.
fn take_white_lists(accounts: &mut Accounts) -> BTreeSet<String> {
    let is_set = |address: &String| !address.trim().is_empty();
    let global = accounts.global_white_addrs.drain(..).filter(is_set);
    let mut clients: BTreeSet<String> =
        global.map(|address| format!("a client at the white-listed address {address}")).collect();
    for account in &mut accounts.plain_access_configs {
        if let Some(address) = account.white_remote_address.take().filter(is_set) {
            clients.insert(format!("account {} at its white-listed address {address}", account.access_key));
        }
    }
    clients
}
