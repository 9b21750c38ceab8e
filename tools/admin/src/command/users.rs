//! Users: `createUser`, `updateUser`, `deleteUser`, `getUser`, `listUser`, `copyUser`.

use anyhow::bail;
use protocol::body::UserInfo;
use protocol::header::{ListUsersRequestHeader, UserRequestHeader};
use protocol::json::Json;
use protocol::{RemotingCommand, RequestCode, Secret};

use crate::call::{Call, Command};
use crate::options::Opt;
use crate::output::Shown;
use crate::warn;

const BROKER: Opt = Opt::broker("b", "brokerAddr", "at this broker").one_of();
const CLUSTER: Opt = Opt::value("c", "clusterName", "at every master of this cluster").one_of();
const NAME: Opt = Opt::value("u", "username", "name of the user").required();
const KIND: Opt = Opt::value("t", "userType", "Super or Normal");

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
    run: |call| Box::pin(change(call, RequestCode::AuthCreateUser, "create")),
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
    ],
    run: |call| Box::pin(change(call, RequestCode::AuthUpdateUser, "update")),
};

pub(crate) const DELETE: Command = Command {
    name: "deleteUser",
    about: "Delete a user and their ACL.",
    options: &[BROKER, CLUSTER, NAME],
    run: |call| Box::pin(change(call, RequestCode::AuthDeleteUser, "delete")),
};

pub(crate) const GET: Command = Command {
    name: "getUser",
    about: "Show a user.",
    options: &[BROKER, CLUSTER.or_only_cluster(), NAME],
    run: |call| Box::pin(show(call)),
};

pub(crate) const LIST: Command = Command {
    name: "listUser",
    about: "Show all users.",
    options: &[
        BROKER,
        CLUSTER.or_only_cluster(),
        Opt::value("f", "filter", "only those with this in their names"),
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
    ],
    run: |call| Box::pin(copy(call)),
};

async fn change(call: Call<'_>, code: RequestCode, word: &str) -> anyhow::Result<()> {
    let text = |key| call.given.value(key).map(str::to_owned);
    let user = UserInfo {
        username: call.given.need("u").to_owned(),
        password: text("p").map(password).transpose()?.map(Secret::new),
        user_type: text("t"),
        user_status: text("s"),
    };
    for address in call.masters().await? {
        if code == RequestCode::AuthDeleteUser
            && matches!(get(&call, &address, &user.username).await, Ok(None))
        {
            warn(&format!("user {} does not exist on {address}", user.username));
        }
        let response = call.session.ask(&address, request(code, &user)).await?;
        if let Some(remark) = response.remark.filter(|text| !text.is_empty()) {
            warn(&format!("{address}: {remark}"));
        }
        writeln!(call.out, "{word} user to {address} success.")?;
    }
    Ok(())
}

pub(crate) fn request(code: RequestCode, user: &UserInfo) -> RemotingCommand {
    let header = UserRequestHeader { username: Some((&*user.username).into()) };
    RemotingCommand::request_with(code, &header).with_body(user.to_json())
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
    for address in call.masters().await? {
        let users = match call.given.value("u") {
            Some(name) => get(&call, &address, name).await?.into_iter().collect(),
            None => list(&call, &address, call.given.value("f")).await?,
        };
        call.out.heading(&row(["#UserName", "#Password", "#UserType", "#UserStatus"]))?;
        for user in users {
            let password = user.password.as_ref().map_or("******", Secret::reveal);
            let (kind, status) = (user.user_type.as_deref(), user.user_status.as_deref());
            let text = row([&user.username, password, kind.unwrap_or_default(), status.unwrap_or_default()]);
            call.out.show(&text, Shown::body(&user))?;
        }
    }
    Ok(())
}

fn row([name, password, kind, status]: [&str; 4]) -> String {
    format!("{name:<16}  {password:<22}  {kind:<22}  {status:<22}\n")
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
    for user in users {
        if user.password.is_none() {
            bail!("{from} returns passwords only to a super user: put its credentials in tools.yml");
        }
        let is_there = get(&call, to, &user.username).await?.is_some();
        let code = if is_there { RequestCode::AuthUpdateUser } else { RequestCode::AuthCreateUser };
        call.session.ask(to, request(code, &user)).await?;
        writeln!(call.out, "copy user of {} from {from} to {to} success.", user.username)?;
    }
    Ok(())
}
