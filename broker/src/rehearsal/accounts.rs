//! Compares the accounts of RocketMQ 4. They are not in the store, so a broker may find other files than RocketMQ has read.

use import::Comparison;

use super::sides::Sides;

pub(super) fn compare(Sides { ours, theirs }: &Sides<'_>, result: &mut Comparison) {
    let Some(own) = ours.accounts.as_ref().map(|files| files.current().listed()) else { return };
    let path = ours.config.get().auth.plain_acl_path();
    let (count, path) = (own.plain_access_configs.len(), path.display());
    let Some(theirs) = &theirs.accounts else {
        result.kept.push(format!("{count} accounts in {path} are readable; RocketMQ has not listed its own"));
        return;
    };
    let changes = auth::account_changes(theirs, &own);
    if changes.is_empty() {
        result.kept.push(format!("{count} accounts and the white list in {path}"));
    }
    result.lost.extend(changes.iter().map(|what| {
        format!(
            "{what} differs between RocketMQ and {path}. Set plainAclFile to the file that RocketMQ reads"
        )
    }));
}
