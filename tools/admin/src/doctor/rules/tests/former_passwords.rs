//! Replaced passwords that are still valid.

use std::assert_matches;

use diagnostics::{FormerPassword, PasswordUse};

use super::*;

const HOUR_MS: i64 = 3_600_000;

/// The one finding when all replicas have the former password, and a client last used it at a follower.
fn finding(expires_in_hours: Option<i64>, used_hours_ago: Option<i64>) -> Finding {
    let mut found = findings(|broker| {
        for (number, process) in broker.processes.iter_mut().enumerate() {
            let used = |hours| PasswordUse { client: "10.0.0.9:1".to_owned(), ago_ms: hours * HOUR_MS };
            process.diagnostics.as_mut().unwrap().former_passwords.push(FormerPassword {
                user: "shop".to_owned(),
                expires_in_ms: expires_in_hours.map(|hours| hours * HOUR_MS),
                last_use: used_hours_ago.filter(|_| number == 2).map(used),
            });
        }
    });
    assert_matches!(&found[..], [one] if one.rule == "former-password", "{found:?}");
    found.remove(0)
}

#[test]
fn a_former_password_is_a_warning_only_if_a_client_is_about_to_be_locked_out() {
    for (expires_in, used_ago, severity, words) in [
        (Some(168), Some(0), Note, "expires in 7 days"),
        (Some(48), None, Note, "expires in 2 days"),
        (Some(48), Some(120), Note, "expires in 2 days"),
        (Some(48), Some(23), Warning, "10.0.0.9:1 signed with it 23 h ago"),
        (None, Some(0), Note, "does not expire"),
    ] {
        let finding = finding(expires_in, used_ago);
        assert!(finding.severity == severity && finding.to_string().contains(words), "{finding}");
    }
}
