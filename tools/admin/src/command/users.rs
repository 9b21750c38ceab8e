//! The commands for users: `createUser`, `updateUser`, `deleteUser`, `getUser`, `listUser`, `copyUser`.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use protocol::body::{LastSignature, PasswordKind, UserInfo};
use protocol::header::{ListUsersRequestHeader, UserRequestHeader};
use protocol::json::Json;
use protocol::{RemotingCommand, RequestCode, Secret};

use crate::change::former_password::expiry_text;
use crate::change::user::{UserAccount, user_request};
use crate::change::{ResourceChange, ResourceSpec, UserFields, WriteMode};
use crate::command_context::{Command, CommandContext};
use crate::doctor::formatting::format_duration;
use crate::options::{Opt, ParsedArgs};
use crate::output::JsonObject;
use crate::{signatures, warn};

const BROKER: Opt = Opt::broker("b", "brokerAddr", "at this broker").required_unless_alternative();
const CLUSTER: Opt =
    Opt::value("c", "clusterName", "at every master of this cluster").required_unless_alternative();
const NAME: Opt = Opt::value("u", "username", "name of the user").required();
const KIND: Opt = Opt::value("t", "userType", "Super or Normal");
const SHOW_PASSWORDS: Opt =
    Opt::flag("", "showPasswords", "print the passwords, which only a super user gets");
const FORCE: Opt = Opt::flag("", "force", "even if it revokes a password that may be in use");
const HIDDEN: &str = "******";

pub(crate) const CREATE: Command = Command {
    name: "createUser",
    about: "Create a user.",
    options: &[
        BROKER,
        CLUSTER.default_to_only_cluster(),
        NAME,
        Opt::value("p", "password", "password, or - to read it from standard input").required(),
        KIND,
    ],
    run: |ctx| Box::pin(create(ctx)),
};

pub(crate) const UPDATE: Command = Command {
    name: "updateUser",
    about: "Change a user's password, type or status.",
    options: &[
        BROKER,
        CLUSTER.default_to_only_cluster(),
        NAME,
        Opt::value("p", "password", "new password, or - to read it from standard input"),
        KIND,
        Opt::value("s", "userStatus", "enable or disable"),
        Opt::flag("", "keepFormerPassword", "with -p: the current password stays valid until it is dropped"),
        Opt::flag("", "dropFormerPassword", "revoke the former password, unless it is in use"),
        FORCE,
    ],
    run: |ctx| Box::pin(update(ctx)),
};

pub(crate) const DELETE: Command = Command {
    name: "deleteUser",
    about: "Delete a user and their ACL, unless the user is in use.",
    options: &[BROKER, CLUSTER, NAME, Opt::flag("", "force", "delete the user even if it may be in use")],
    run: |ctx| Box::pin(delete(ctx)),
};

pub(crate) const GET: Command = Command {
    name: "getUser",
    about: "Show a user, and when each of its passwords was last used.",
    options: &[BROKER, CLUSTER.default_to_only_cluster(), NAME, SHOW_PASSWORDS],
    run: |ctx| Box::pin(show(ctx)),
};

pub(crate) const LIST: Command = Command {
    name: "listUser",
    about: "Show all users, and when they last signed a request.",
    options: &[
        BROKER,
        CLUSTER.default_to_only_cluster(),
        Opt::value("f", "filter", "only users with this text in their names"),
        SHOW_PASSWORDS,
    ],
    run: |ctx| Box::pin(show(ctx)),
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
    run: |ctx| Box::pin(copy(ctx)),
};

async fn create(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let change =
        ResourceChange::User(ResourceSpec::new(ctx.args.required("u"), WriteMode::Create, fields(ctx.args)?));
    ctx.apply_changes(&[change], |address| format!("create user to {address} success.")).await
}

async fn update(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (args, user) = (ctx.args, ctx.args.required("u").to_owned());
    let changes_permissions = args.has("t") || args.has("s");
    let change = if args.has("dropFormerPassword") {
        ensure!(
            !args.has("p") && !changes_permissions && !args.has("keepFormerPassword"),
            "--dropFormerPassword cannot be combined with -p, -t, -s or --keepFormerPassword"
        );
        ResourceChange::DropFormerPassword { user }
    } else if args.has("keepFormerPassword") {
        let password = fields(args)?.password.filter(|_| !changes_permissions);
        let password = password.context("--keepFormerPassword needs -p, and takes neither -t nor -s")?;
        ResourceChange::AddPassword { user, password }
    } else {
        let fields = UserFields { is_only_password: args.has("p"), ..fields(args)? };
        ResourceChange::User(ResourceSpec::new(user, WriteMode::Update, fields))
    };
    ctx.apply_changes(&[change], |address| format!("update user to {address} success.")).await
}

async fn delete(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let change = ResourceChange::DeleteUser { name: ctx.args.required("u").to_owned() };
    ctx.apply_changes(&[change], |address| format!("delete user to {address} success.")).await
}

fn fields(args: &ParsedArgs) -> anyhow::Result<UserFields> {
    let text = |key| args.value(key).map(str::to_owned);
    let password = text("p").map(read_password).transpose()?.map(Secret::new);
    Ok(UserFields { password, user_type: text("t"), user_status: text("s"), ..UserFields::default() })
}

/// Reads the password from standard input for `-`, since other users can see a command line.
fn read_password(input: String) -> anyhow::Result<String> {
    if input != "-" {
        return Ok(input);
    }
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    if line.trim().is_empty() {
        bail!("-p - found no password: write it to the first line of standard input");
    }
    Ok(line.trim().to_owned())
}

async fn show(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let name = ctx.args.value("u");
    for address in ctx.masters().await? {
        let users = match name {
            Some(name) => get(&ctx, &address, name).await?.into_iter().collect(),
            None => list(&ctx, &address, ctx.args.value("f")).await?,
        };
        let report = signatures::fetch_last_signatures(ctx.session, &address, name).await?;
        if !report.missing_brokers.is_empty() {
            warn(&format!("#LastSigned is missing the clients of {}", report.missing_brokers.join(", ")));
        }
        let mut by_user = BTreeMap::<String, Vec<LastSignature>>::new();
        for signature in report.signatures {
            by_user.entry(signature.username.clone()).or_default().push(signature);
        }
        ctx.out.heading(&row(["#UserName", "#Password", "#UserType", "#UserStatus", "#LastSigned"]))?;
        for mut user in users {
            if !ctx.args.has("showPasswords") {
                user.password = None;
                user.former_password = None;
            }
            let signatures = by_user.remove(&user.username).unwrap_or_default();
            // The user with which brokers call each other has its former (replaced) password in their files, not in the table.
            let has_former = report.with_former_password.contains(&user.username)
                || signatures::last_signature(&signatures, &[PasswordKind::Former]).is_some();
            let last =
                PasswordKind::ALL.iter().filter_map(|kind| signatures::last_signature(&signatures, &[*kind]));
            let json = JsonObject::from_body(&user).value("hasFormerPassword", &has_former);
            ctx.out.show(
                &rows(&user, &signatures, has_former),
                json.list("lastSignatures", last.map(JsonObject::from_body)),
            )?;
        }
    }
    Ok(())
}

/// The row of a user. With two passwords, a row for each follows.
fn rows(user: &UserInfo, signatures: &[LastSignature], has_former: bool) -> String {
    let signed = |passwords: &[PasswordKind]| match signatures::last_signature(signatures, passwords) {
        Some(last) => format!("{} ago from {}", format_duration(last.age_ms), last.client),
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

async fn get(ctx: &CommandContext<'_>, address: &str, name: &str) -> anyhow::Result<Option<UserInfo>> {
    let header = UserRequestHeader { username: Some(name.into()) };
    let response =
        ctx.session.call(address, RemotingCommand::request_with(RequestCode::AuthGetUser, &header)).await?;
    Ok(if response.body.is_empty() { None } else { Some(UserInfo::from_json(&response.body)?) })
}

async fn list(
    ctx: &CommandContext<'_>,
    address: &str,
    filter: Option<&str>,
) -> anyhow::Result<Vec<UserInfo>> {
    let header = ListUsersRequestHeader { filter: filter.map(Into::into) };
    let response =
        ctx.session.call(address, RemotingCommand::request_with(RequestCode::AuthListUser, &header)).await?;
    Ok(if response.body.is_empty() { Vec::new() } else { Vec::from_json(&response.body)? })
}

/// Copies users from one broker to another, and updates those that exist there.
async fn copy(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (from, to) = (ctx.args.required("f"), ctx.args.required("t"));
    let mut users = list(&ctx, from, None).await?;
    if let Some(names) = ctx.args.value("u") {
        users.retain(|user| names.split(',').any(|name| name.trim() == user.username));
    }
    let mut copies = Vec::new();
    for user in users {
        if user.password.is_none() {
            bail!("{from} returns passwords only to a super user: put its credentials in tools.yml");
        }
        let existing = get(&ctx, to, &user.username).await?.map(UserAccount::from_info);
        if let Some(revoked) = existing
            .as_ref()
            .and_then(|existing| existing.revocation_for_change(&UserAccount::from_info(user.clone())))
            && !ctx.args.has("force")
            && let Some(impact) = signatures::credentials_in_use_reason(
                ctx.session,
                &[to.to_owned()],
                &[],
                &user.username,
                revoked,
            )
            .await
        {
            bail!("{impact}. Nothing was changed: give --force to do it anyway");
        }
        copies.push((existing.map_or(RequestCode::AuthCreateUser, |_| RequestCode::AuthUpdateUser), user));
    }
    for (code, user) in copies {
        ctx.session.call(to, user_request(code, &user)).await?;
        writeln!(ctx.out, "copy user of {} from {from} to {to} success.", user.username)?;
    }
    Ok(())
}
