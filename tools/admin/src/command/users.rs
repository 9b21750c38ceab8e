//! Users: `createUser`, `updateUser`, `deleteUser`, `getUser`, `listUser`, `copyUser`.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use protocol::body::{LastSignature, PasswordKind, UserInfo};
use protocol::header::{ListUsersRequestHeader, UserRequestHeader};
use protocol::json::Json;
use protocol::{RemotingCommand, RequestCode, Secret};

use crate::call::{Call, Command};
use crate::change::former_password::expiry_text;
use crate::change::user::{Account, request};
use crate::change::{Change, Mode, UserFields, Wanted};
use crate::doctor::words::span;
use crate::options::{Given, Opt};
use crate::output::Shown;
use crate::{signatures, warn};

const BROKER: Opt = Opt::broker("b", "brokerAddr", "at this broker").one_of();
const CLUSTER: Opt = Opt::value("c", "clusterName", "at every master of this cluster").one_of();
const NAME: Opt = Opt::value("u", "username", "name of the user").required();
const KIND: Opt = Opt::value("t", "userType", "Super or Normal");
const SHOW_PASSWORDS: Opt =
    Opt::flag("", "showPasswords", "print the passwords, which only a super user gets");
const FORCE: Opt = Opt::flag("", "force", "although it ends a password that may be in use");
/// Stands for a password that is not shown.
const HIDDEN: &str = "******";

pub(crate) const CREATE: Command = Command {
    name: "createUser",
    about: "Create a user.",
    options: &[
        BROKER,
        CLUSTER.or_only_cluster(),
        NAME,
        Opt::value("p", "password", "password, or - to read it from standard input").required(),
        KIND,
    ],
    run: |call| Box::pin(create(call)),
};

pub(crate) const UPDATE: Command = Command {
    name: "updateUser",
    about: "Change a user's password, type or status.",
    options: &[
        BROKER,
        CLUSTER.or_only_cluster(),
        NAME,
        Opt::value("p", "password", "new password, or - to read it from standard input"),
        KIND,
        Opt::value("s", "userStatus", "enable or disable"),
        Opt::flag("", "keepFormerPassword", "with -p: the present password stays valid until it is dropped"),
        Opt::flag("", "dropFormerPassword", "end the former password, unless it is in use"),
        FORCE,
    ],
    run: |call| Box::pin(update(call)),
};

pub(crate) const DELETE: Command = Command {
    name: "deleteUser",
    about: "Delete a user and their ACL, unless the user is in use.",
    options: &[BROKER, CLUSTER, NAME, Opt::flag("", "force", "delete the user although it may be in use")],
    run: |call| Box::pin(delete(call)),
};

pub(crate) const GET: Command = Command {
    name: "getUser",
    about: "Show a user, and when each of its passwords last signed.",
    options: &[BROKER, CLUSTER.or_only_cluster(), NAME, SHOW_PASSWORDS],
    run: |call| Box::pin(show(call)),
};

pub(crate) const LIST: Command = Command {
    name: "listUser",
    about: "Show all users, and when they last signed.",
    options: &[
        BROKER,
        CLUSTER.or_only_cluster(),
        Opt::value("f", "filter", "only those with this in their names"),
        SHOW_PASSWORDS,
    ],
    run: |call| Box::pin(show(call)),
};

pub(crate) const COPY: Command = Command {
    name: "copyUser",
    about: "Copy users from one broker to another.",
    options: &[
        Opt::broker("f", "fromBroker", "the source broker").required(),
        Opt::broker("t", "toBroker", "the target broker").required(),
        Opt::value("u", "usernames", "user names, separated by commas [default: all]"),
        FORCE,
    ],
    run: |call| Box::pin(copy(call)),
};

async fn create(mut call: Call<'_>) -> anyhow::Result<()> {
    let change = Change::User(Wanted::new(call.given.need("u"), Mode::Create, fields(call.given)?));
    call.change(&[change], |address| format!("create user to {address} success.")).await
}

async fn update(mut call: Call<'_>) -> anyhow::Result<()> {
    let (given, user) = (call.given, call.given.need("u").to_owned());
    let changes_rights = given.has("t") || given.has("s");
    let change = if given.has("dropFormerPassword") {
        ensure!(
            !given.has("p") && !changes_rights && !given.has("keepFormerPassword"),
            "--dropFormerPassword changes nothing else: leave out -p, -t, -s and --keepFormerPassword"
        );
        Change::DropFormerPassword { user }
    } else if given.has("keepFormerPassword") {
        let password = fields(given)?.password.filter(|_| !changes_rights);
        let password = password.context("--keepFormerPassword needs -p, and takes neither -t nor -s")?;
        Change::AddPassword { user, password }
    } else {
        let fields = UserFields { is_only_password: given.has("p"), ..fields(given)? };
        Change::User(Wanted::new(user, Mode::Update, fields))
    };
    call.change(&[change], |address| format!("update user to {address} success.")).await
}

async fn delete(mut call: Call<'_>) -> anyhow::Result<()> {
    let change = Change::DeleteUser { name: call.given.need("u").to_owned() };
    call.change(&[change], |address| format!("delete user to {address} success.")).await
}

fn fields(given: &Given) -> anyhow::Result<UserFields> {
    let text = |key| given.value(key).map(str::to_owned);
    let password = text("p").map(password).transpose()?.map(Secret::new);
    Ok(UserFields { password, user_type: text("t"), user_status: text("s"), ..UserFields::default() })
}

/// Other users of a machine can see a command line, but not standard input.
fn password(typed: String) -> anyhow::Result<String> {
    if typed != "-" {
        return Ok(typed);
    }
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    if line.trim().is_empty() {
        bail!("-p - found no password: write it to the first line of standard input");
    }
    Ok(line.trim().to_owned())
}

async fn show(call: Call<'_>) -> anyhow::Result<()> {
    let name = call.given.value("u");
    for address in call.masters().await? {
        let users = match name {
            Some(name) => get(&call, &address, name).await?.into_iter().collect(),
            None => list(&call, &address, call.given.value("f")).await?,
        };
        let all = signatures::of_broker(call.session, &address, name).await?;
        if !all.unasked.is_empty() {
            warn(&format!("#LastSigned lacks the clients of {}", all.unasked.join(", ")));
        }
        let mut by_user = BTreeMap::<String, Vec<LastSignature>>::new();
        for signature in all.signatures {
            by_user.entry(signature.username.clone()).or_default().push(signature);
        }
        call.out.heading(&row(["#UserName", "#Password", "#UserType", "#UserStatus", "#LastSigned"]))?;
        for mut user in users {
            if !call.given.has("showPasswords") {
                user.password = None;
                user.former_password = None;
            }
            let signatures = by_user.remove(&user.username).unwrap_or_default();
            // The former password of the brokers' user is in their files, and not in the table.
            let has_former = all.with_former_password.contains(&user.username)
                || signatures::last(&signatures, &[PasswordKind::Former]).is_some();
            let last = PasswordKind::ALL.iter().filter_map(|kind| signatures::last(&signatures, &[*kind]));
            let shown = Shown::body(&user).value("hasFormerPassword", &has_former);
            call.out.show(
                &rows(&user, &signatures, has_former),
                shown.list("lastSignatures", last.map(Shown::body)),
            )?;
        }
    }
    Ok(())
}

/// The row of a user. With two passwords, a row for each follows.
fn rows(user: &UserInfo, signatures: &[LastSignature], has_former: bool) -> String {
    let signed = |passwords: &[PasswordKind]| match signatures::last(signatures, passwords) {
        Some(last) => format!("{} ago from {}", span(last.age_ms), last.client),
        None => "-".to_owned(),
    };
    let password = user.password.as_ref().map_or(HIDDEN, Secret::reveal);
    let kind = user.user_type.as_deref().unwrap_or_default();
    let status = user.user_status.as_deref().unwrap_or_default();
    let mut text = row([&user.username, password, kind, status, &signed(PasswordKind::ALL)]);
    if has_former {
        let former = user.former_password.as_ref().map_or(HIDDEN, Secret::reveal);
        text += &row(["  (current)", password, "", "", &signed(&[PasswordKind::Current])]);
        let expiry = user.former_password_expiry_ms.map(expiry_text);
        let (label, time) = expiry.as_deref().map_or(("", ""), |time| ("expires at", time));
        text += &row(["  (former)", former, label, time, &signed(&[PasswordKind::Former])]);
    }
    text
}

fn row([name, password, kind, status, signed]: [&str; 5]) -> String {
    format!("{name:<16}  {password:<22}  {kind:<22}  {status:<22}  {signed}\n")
}

async fn get(call: &Call<'_>, address: &str, name: &str) -> anyhow::Result<Option<UserInfo>> {
    let header = UserRequestHeader { username: Some(name.into()) };
    let answer =
        call.session.ask(address, RemotingCommand::request_with(RequestCode::AuthGetUser, &header)).await?;
    Ok(if answer.body.is_empty() { None } else { Some(UserInfo::from_json(&answer.body)?) })
}

async fn list(call: &Call<'_>, address: &str, filter: Option<&str>) -> anyhow::Result<Vec<UserInfo>> {
    let header = ListUsersRequestHeader { filter: filter.map(Into::into) };
    let answer =
        call.session.ask(address, RemotingCommand::request_with(RequestCode::AuthListUser, &header)).await?;
    Ok(if answer.body.is_empty() { Vec::new() } else { Vec::from_json(&answer.body)? })
}

/// Copies users from one broker to another, and updates those that exist there.
async fn copy(call: Call<'_>) -> anyhow::Result<()> {
    let (from, to) = (call.given.need("f"), call.given.need("t"));
    let mut users = list(&call, from, None).await?;
    if let Some(names) = call.given.value("u") {
        users.retain(|user| names.split(',').any(|name| name.trim() == user.username));
    }
    let mut copies = Vec::new();
    for user in users {
        if user.password.is_none() {
            bail!("{from} returns passwords only to a super user: put its credentials in tools.yml");
        }
        let known = get(&call, to, &user.username).await?.map(Account::of);
        if let Some(ended) = known.as_ref().and_then(|known| known.ended_by(&Account::of(user.clone())))
            && !call.given.has("force")
            && let Some(harm) =
                signatures::use_of(call.session, &[to.to_owned()], &[], &user.username, ended).await
        {
            bail!("{harm}. Nothing was changed: give --force to do it anyway");
        }
        copies.push((known.map_or(RequestCode::AuthCreateUser, |_| RequestCode::AuthUpdateUser), user));
    }
    for (code, user) in copies {
        call.session.ask(to, request(code, &user)).await?;
        writeln!(call.out, "copy user of {} from {from} to {to} success.", user.username)?;
    }
    Ok(())
}
