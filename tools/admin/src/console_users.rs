//! The format of the console's `usersFile`. The console reads that file, and `initCluster` gives it to every machine.
//!
//! The file has the format of RocketMQ's dashboard, `name=password` or `name=password,role`. Always true: no error quotes the file,
//! because any word of it may be a password.

use std::collections::BTreeMap;

use daemon::Properties;

/// The users of a file, by name.
pub type Accounts = BTreeMap<String, Account>;

/// One line of the file.
#[derive(Debug, PartialEq, Eq)]
pub struct Account {
    /// Empty for a user whom only a sign-on proxy can name.
    pub password: String,
    /// What the user may do.
    pub role: Role,
}

/// What a user may do. Each role may do everything that those before it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Sees topics, lag and clients, and no body or property of a message.
    Observer,
    /// Also reads messages, settings and the brokers' users.
    Reader,
    /// Also makes changes.
    Operator,
}

impl Role {
    /// Parses the word after a password. Source: RocketMQ's dashboard, `FileBasedUserInfoStore`, which takes any `int`, and 1 for an
    /// administrator.
    fn parse(word: &str) -> Option<Self> {
        match word.parse::<i32>() {
            Ok(1) => Some(Self::Operator),
            Ok(_) => Some(Self::Reader),
            Err(_) => (word == "observer").then_some(Self::Observer),
        }
    }
}

/// Reads a file, or says which of its lines is wrong.
pub fn parse(bytes: &[u8]) -> Result<Accounts, String> {
    let mut accounts = Accounts::new();
    for (line, name, value) in Properties::lines_of(bytes).map_err(|error| error.to_string())? {
        if name.is_empty() || value.is_empty() {
            return Err(format!("line {line}: write a user as name=password or name=password,role"));
        }
        // The word would be a password, and its user would read messages.
        if !value.contains(',') && value.trim_end().ends_with("observer") {
            return Err(format!("line {line}: write a comma before the role observer"));
        }
        let (password, word) = value.rsplit_once(',').unwrap_or((&value, "0"));
        let role = Role::parse(word.trim()).ok_or_else(|| {
            format!(
                "line {line}: unknown role after the last comma: write 1 for a user who makes changes, 0 for one who only reads, \
                 or observer for one who sees no messages"
            )
        })?;
        accounts.insert(name, Account { password: password.to_owned(), role });
    }
    if accounts.is_empty() {
        return Err("no line like `name=password` or `name=password,1`".to_owned());
    }
    Ok(accounts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_roles_of_the_dashboard_keep_their_meaning() {
        for (value, password, role) in [
            ("pw", "pw", Role::Reader),
            ("pw,0", "pw", Role::Reader),
            ("pw,2", "pw", Role::Reader),
            ("p,w, 1 ", "p,w", Role::Operator),
            ("pw,observer", "pw", Role::Observer),
            (",observer", "", Role::Observer),
        ] {
            let accounts = parse(format!("ann={value}").as_bytes()).unwrap();
            assert_eq!(accounts["ann"], Account { password: password.to_owned(), role }, "{value}");
        }
    }

    #[test]
    fn an_unknown_word_is_an_error_that_names_its_line_and_no_password() {
        for line in
            ["bob=pw,admin", "bob=pw,l", "bob=pw,", "bob=se,cret", "bob=pw,1 # cret", "bob=", "cret", "=cret"]
        {
            let error = parse(format!("# people\nann=pw,1\n\n{line}\n").as_bytes()).unwrap_err();
            assert!(error.starts_with("line 4: ") && !error.contains("cret"), "{line}: {error}");
        }
    }
}
