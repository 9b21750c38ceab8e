//! Plans the changes of a user and its passwords.
//!
//! Always true: the end of a password that clients may sign with is a risk of the plan.

use std::collections::{BTreeMap, BTreeSet};

use config::Limited;
use protocol::body::{AclInfo, Body, UserInfo};
use protocol::header::{AclRequestHeader, UserRequestHeader};
use protocol::own_fields::REPLACED_BY_HAND;
use protocol::{RemotingCommand, RequestCode, Secret};

use super::draft::{Draft, Edit, field_line};
use super::error::ChangeError;
use super::fields::{Fields, Rule, UserFields};
use super::former_password::{self, Expiry, with_ttl};
use super::plan::{Verb, Warning};
use super::rules::edit_rules;
use super::usage::Risk;
use super::{Kind, Mode, Wanted};
use crate::signatures::Ended;

pub(crate) const SUPER: &str = "Super";
pub(crate) const NORMAL: &str = "Normal";
const ENABLE: &str = "enable";
const DISABLE: &str = "disable";

/// A user with its rules, as one broker has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Account {
    pub user_type: String,
    pub user_status: String,
    /// A broker shows it only to a super user.
    pub password: Option<Secret>,
    pub former_password: Option<Secret>,
    /// When the former password ends. A broker shows that to every user who may read the account.
    pub expiry: Expiry,
    /// Whether an operator has replaced the expiring password, and not a resource file.
    pub is_replaced_by_hand: bool,
    /// By [`Rule::key`].
    pub rules: BTreeMap<String, Rule>,
}

impl Account {
    pub fn of(user: UserInfo) -> Self {
        Self {
            user_type: user.user_type.unwrap_or_else(|| NORMAL.to_owned()),
            user_status: user.user_status.unwrap_or_else(|| ENABLE.to_owned()),
            password: user.password,
            former_password: user.former_password,
            expiry: user.former_password_expiry_ms.map_or(Expiry::Never, Expiry::At),
            is_replaced_by_hand: user.is_replaced_by_hand == Some(true),
            rules: BTreeMap::new(),
        }
    }

    /// Whether this is one of its passwords.
    fn has(&self, password: &Secret) -> bool {
        self.password.iter().chain(&self.former_password).any(|own| own == password)
    }

    /// Whether this password is valid, and does not expire.
    pub fn keeps(&self, password: &Secret) -> bool {
        self.password.as_ref() == Some(password) || (self.has(password) && self.expiry == Expiry::Never)
    }

    /// What a change into `after` takes away from clients. A new password may end both of those that the broker hides.
    pub fn ended_by(&self, after: &Self) -> Option<Ended> {
        let ends = |password: &Option<Secret>| password.as_ref().is_some_and(|password| !after.has(password));
        match (ends(&self.password), ends(&self.former_password)) {
            _ if self.user_status == DISABLE => None,
            _ if after.user_status == DISABLE => Some(Ended::User),
            _ if self.password.is_none() => after.password.as_ref().map(|_| Ended::Both),
            (true, true) => Some(Ended::Both),
            (true, false) => Some(Ended::Current),
            (false, true) => Some(Ended::Former),
            (false, false) => None,
        }
    }
}

impl UserFields {
    /// Whether they have a password, for all broker names or for one.
    pub(super) fn has_password(&self) -> bool {
        self.password.is_some() || self.brokers.values().any(Self::has_password)
    }
}

impl Fields for UserFields {
    type Config = Account;

    fn brokers(&self) -> &BTreeMap<String, Self> {
        &self.brokers
    }

    fn of(account: &Account) -> Self {
        Self {
            user_type: Some(account.user_type.clone()),
            user_status: Some(account.user_status.clone()),
            rules: Some(account.rules.values().cloned().collect()),
            ..Self::default()
        }
    }

    fn blank(&self, _name: &str) -> Account {
        Account::of(UserInfo::default())
    }

    fn for_broker(&self, broker: &str) -> Self {
        let own = self.brokers.get(broker).and_then(|own| own.password.clone());
        Self { password: own.or_else(|| self.password.clone()), ..self.clone() }
    }

    fn set(&self, account: &mut Account) -> Result<(), String> {
        let was_disabled = account.user_status == DISABLE;
        set_word(&mut account.user_type, "userType", self.user_type.as_deref(), [SUPER, NORMAL])?;
        set_word(&mut account.user_status, "userStatus", self.user_status.as_deref(), [ENABLE, DISABLE])?;
        if let Some(password) = &self.password {
            if password.is_blank() {
                return Err("the password must not be blank".to_owned());
            }
            if self.is_only_password {
                (account.password, account.former_password) = (Some(password.clone()), None);
            } else if !account.keeps(password) {
                // An expiring password becomes the current one again: a deployment that was rolled back still needs it next week.
                // No client signs as a disabled user, whose password may have leaked.
                let present = account.password.replace(password.clone());
                account.former_password = present.filter(|_| !was_disabled);
                if account.former_password.is_some() {
                    account.expiry = Expiry::AfterTtl;
                }
            }
        }
        let mut named = BTreeSet::new();
        for rule in self.rules.iter().flatten() {
            let key = rule.key();
            // A broker keeps some rules that it would be wrong to write anew.
            if account.rules.get(&key) != Some(rule) {
                account.rules.insert(key.clone(), rule.stored()?);
            }
            if let Some(key) = named.replace(key) {
                return Err(format!("two rules are for {key}, and a broker keeps only one"));
            }
        }
        Ok(())
    }
}

impl Draft<'_> {
    pub(super) fn put_user(&mut self, wanted: &Wanted<UserFields>) -> Result<(), ChangeError> {
        let Wanted { name, mode, fields, .. } = wanted;
        let what = &Kind::User.what(name);
        if !self.is_strict() && (*mode == Mode::Update || fields.rules.is_some()) {
            self.update_user_unread(wanted);
            return Ok(());
        }
        let mut edits = self.edits(what, wanted, |own| own.users.get(name))?;
        edits.iter_mut().for_each(|edit| self.complete(wanted, edit));
        if !self.is_strict() && edits.iter().all(|edit| edit.before.is_some()) {
            // The broker decides: a Raft group accepts the same user again.
            self.send_to_all(&request(RequestCode::AuthCreateUser, &info(name, fields)));
            return Ok(());
        }
        let has_other_password = |edit: &&Edit<'_, Account>| {
            edit.before.is_some_and(|known| known.password != edit.after.password)
        };
        if let Some(edit) = edits.iter().find(has_other_password)
            && *mode == Mode::Create
            && edits.iter().any(|edit| edit.before.is_none())
        {
            let reason = format!("it has another password on {}: give that one", self.broker(edit.at));
            return Err(ChangeError::invalid(what, reason));
        }
        Self::check_new(what, *mode, &edits)?;
        self.guard(
            name,
            edits.iter().filter_map(|edit| Some((edit.at, edit.before?.ended_by(&edit.after)?))),
        );
        self.guard_denials(name, *mode, &edits);
        if *mode == Mode::Put && edits.iter().any(restores_password_replaced_by_hand) {
            self.warnings.push(Warning::harm(format!(
                "user {name} would get back the password that an operator has replaced, and its present one would expire. Put the \
                 present password into the file's secret"
            )));
        }
        edits.iter().try_for_each(|edit| self.edit_user(wanted, edit))?;
        for Edit { at, .. } in &edits {
            for rates in fields.at(self.broker(*at)).filter_map(|fields| fields.send_limit) {
                self.put_send_limit(*at, Limited::User, name, rates)?;
            }
        }
        Ok(())
    }

    /// Adds to an edit what depends on its broker name, and drops the rules that a file does not list.
    fn complete(&mut self, Wanted { mode, fields, .. }: &Wanted<UserFields>, edit: &mut Edit<'_, Account>) {
        let Edit { at, before, after } = edit;
        // RocketMQ's brokers have neither send limits nor former passwords.
        if self.is_strict() && fields.has_password() && self.holdings[*at].send_limits.is_empty() {
            after.former_password = None;
        }
        // A file is applied again and again, and must not replace a password that it cannot compare.
        let is_hidden = before.is_some_and(|known| known.password.is_none());
        if is_hidden && *mode != Mode::Update && after.password.take().is_some() && *mode == Mode::Put {
            let text = "the passwords of users that exist stay as they are, because brokers show passwords only to an \
                        authenticated super user. Change them with mqadmin updateUser";
            self.warn(text.to_owned());
        }
        let lists = Vec::from_iter(fields.at(self.broker(*at)).filter_map(|fields| fields.rules.as_ref()));
        if *mode == Mode::Put && !lists.is_empty() {
            let listed = BTreeSet::from_iter(lists.into_iter().flatten().map(Rule::key));
            after.rules.retain(|key, _| listed.contains(key));
        }
    }

    /// The requests about users change only what they name, so a command needs no permission to read. The two requests that set
    /// rules do the same, but a white list may have only one.
    fn update_user_unread(&mut self, Wanted { name, mode, fields, .. }: &Wanted<UserFields>) {
        let code =
            if *mode == Mode::Create { RequestCode::AuthCreateAcl } else { RequestCode::AuthUpdateAcl };
        self.send_to_all(&match &fields.rules {
            Some(rules) => acl_request(code, &Rule::acl(name, rules.iter())),
            None => request(RequestCode::AuthUpdateUser, &info(name, fields)),
        });
        let ended = self.holdings.iter().enumerate().filter_map(|(at, own)| {
            let before =
                own.users.get(name).cloned().or_else(|| own.denial.as_ref().map(|_| fields.blank(name)))?;
            let mut after = before.clone();
            // The broker judges the values, and ignores a type that it does not know.
            let _ = UserFields { user_type: None, ..fields.clone() }.set(&mut after);
            Some((at, before.ended_by(&after)?))
        });
        self.guard(name, ended);
    }

    fn edit_user(
        &mut self,
        Wanted { name, mode, fields, .. }: &Wanted<UserFields>,
        Edit { at, before, after }: &Edit<'_, Account>,
    ) -> Result<(), ChangeError> {
        let what = &Kind::User.what(name);
        let verb = match before {
            Some(_) => Verb::Update,
            None if name.is_empty() || name.trim() != name => {
                return Err(ChangeError::invalid(
                    what,
                    "the name must not be empty, or begin or end with a space",
                ));
            }
            None if after.password.is_none() => {
                return Err(ChangeError::invalid(what, "a new user needs a password"));
            }
            None => Verb::Create,
        };
        let blank = fields.blank(name);
        let before = before.unwrap_or(&blank);
        let (work, mut lines) = (&mut self.work[*at], Vec::new());
        let mut changed = |field, before: &String, after: &String| {
            lines.extend((before != after).then(|| field_line(verb, field, before, after)));
            (before != after).then(|| after.clone())
        };
        let mut user = UserInfo {
            user_type: changed("userType", &before.user_type, &after.user_type),
            user_status: changed("userStatus", &before.user_status, &after.user_status),
            ..named(name)
        };
        if fields.is_only_password || before.password != after.password {
            lines.push("password: (new)".to_owned());
            user.password.clone_from(&after.password);
        }
        let is_hidden = before.password.is_none();
        if verb == Verb::Create {
            work.push(creation(std::mem::replace(&mut user, named(name)), after));
        } else if !fields.is_only_password
            && (is_hidden || after.former_password.is_some())
            && let Some(password) = user.password.take()
        {
            lines.push(former_password::plan_line());
            if before.former_password.as_ref().is_some_and(|former| *former != password) {
                work.push(request(RequestCode::DropFormerPassword, &named(name)));
            }
            let added = UserInfo { password: Some(password), ..named(name) };
            let add = with_ttl(request(RequestCode::AddPassword, &added));
            work.push(if *mode == Mode::Put { add } else { add.with_ext(REPLACED_BY_HAND, "true") });
        }
        lines.extend(edit_rules(work, verb, name, before, after)?);
        // A super user becomes a normal one only when it has its rules.
        if user != named(name) {
            work.push(request(RequestCode::AuthUpdateUser, &user));
        }
        if !lines.is_empty() {
            self.record(verb, what, lines, *at);
        }
        Ok(())
    }

    /// Has the brokers asked who still signs with what ends at them, by their positions in `holdings`.
    fn guard(&mut self, user: &str, ended: impl IntoIterator<Item = (usize, Ended)>) {
        let mut places = BTreeMap::<Ended, Vec<String>>::new();
        for (at, ended) in ended {
            places.entry(ended).or_default().push(self.holdings[at].master.address.clone());
        }
        for (ended, addresses) in places {
            let (user, down) = (user.to_owned(), self.targets.down.clone());
            self.risks.push(Risk::Signatures { user, ended, addresses, down });
        }
    }

    pub(super) fn add_password(&mut self, name: &str, password: &Secret) {
        let user = UserInfo { password: Some(password.clone()), ..named(name) };
        self.send_to_all(&request(RequestCode::AddPassword, &user));
    }

    pub(super) fn drop_former_password(&mut self, name: &str) {
        self.send_to_all(&request(RequestCode::DropFormerPassword, &named(name)));
        self.guard(name, (0..self.holdings.len()).map(|at| (at, Ended::Former)));
    }

    pub(super) fn delete_user(&mut self, name: &str) -> Result<(), ChangeError> {
        let what = Kind::User.what(name);
        if self.is_strict() && !self.holdings.iter().any(|own| own.users.contains_key(name)) {
            return Err(ChangeError::Unknown { what });
        }
        self.record_deletion(&what, |own| own.users.contains_key(name));
        for (at, own) in self.holdings.iter().enumerate() {
            if !self.is_strict() && own.denial.is_none() && !own.users.contains_key(name) {
                self.warn(format!("{what} does not exist on {}", own.master.address));
            }
            self.remove_send_limit(at, Limited::User, name);
        }
        self.send_to_all(&request(RequestCode::AuthDeleteUser, &named(name)));
        self.guard(name, (0..self.holdings.len()).map(|at| (at, Ended::User)));
        Ok(())
    }

    fn send_to_all(&mut self, request: &RemotingCommand) {
        self.work.iter_mut().for_each(|work| work.push(request.clone()));
    }
}

/// Whether a file has a stale secret. If a file has replaced that password, this is a rollback of its deployment instead.
fn restores_password_replaced_by_hand(Edit { before, after, .. }: &Edit<'_, Account>) -> bool {
    before.is_some_and(|before| {
        before.is_replaced_by_hand
            && before.former_password.is_some()
            && before.former_password == after.password
    })
}

/// A broker would ignore an unknown word.
fn set_word(field: &mut String, name: &str, word: Option<&str>, allowed: [&str; 2]) -> Result<(), String> {
    let Some(word) = word else { return Ok(()) };
    let found = allowed.into_iter().find(|one| one.eq_ignore_ascii_case(word));
    *field =
        found.ok_or_else(|| format!("{name} must be {}, got {word:?}", allowed.join(" or ")))?.to_owned();
    Ok(())
}

fn named(name: &str) -> UserInfo {
    UserInfo { username: name.to_owned(), ..UserInfo::default() }
}

/// The request that creates a user. A former password that it has at other broker names expires here as it does there.
fn creation(user: UserInfo, account: &Account) -> RemotingCommand {
    let mut user = UserInfo { former_password: account.former_password.clone(), ..user };
    if let Expiry::At(expiry_ms) = account.expiry {
        user.former_password_expiry_ms = Some(expiry_ms);
    }
    let creation = request(RequestCode::AuthCreateUser, &user);
    if account.expiry == Expiry::AfterTtl { with_ttl(creation) } else { creation }
}

fn info(name: &str, fields: &UserFields) -> UserInfo {
    let UserFields { password, user_type, user_status, .. } = fields.clone();
    UserInfo { password, user_type, user_status, ..named(name) }
}

/// The name in a subject such as `User:shop`.
pub(crate) fn user_of(subject: &str) -> Option<&str> {
    subject
        .split_once(':')
        .filter(|(kind, name)| kind.eq_ignore_ascii_case("User") && !name.is_empty())
        .map(|(_, name)| name)
}

/// A request about a user.
pub(crate) fn request(code: RequestCode, user: &UserInfo) -> RemotingCommand {
    let header = UserRequestHeader { username: Some((&*user.username).into()) };
    RemotingCommand::request_with(code, &header).with_body(user.encode())
}

/// A request that sets the entries of an ACL.
pub(crate) fn acl_request(code: RequestCode, acl: &AclInfo) -> RemotingCommand {
    let subject = Some(acl.subject.as_deref().unwrap_or_default().into());
    let header = AclRequestHeader { subject, policy_type: None, resource: None };
    RemotingCommand::request_with(code, &header).with_body(acl.encode())
}
