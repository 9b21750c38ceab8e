//! The commands for users' ACLs: `createAcl`, `updateAcl`, `deleteAcl`, `getAcl`, `listAcl`, `copyAcl`.

use anyhow::Context;
use protocol::body::AclInfo;
use protocol::header::{AclRequestHeader, ListAclsRequestHeader};
use protocol::json::Json;
use protocol::{RemotingCommand, RequestCode};

use crate::change::user::{acl_request, username_in_subject};
use crate::change::{AclRule, ResourceChange, ResourceSpec, UserFields, WriteMode};
use crate::command_context::{Command, CommandContext};
use crate::options::{Opt, ParsedArgs};
use crate::output::{JsonObject, Output};

const BROKER: Opt = Opt::broker("b", "brokerAddr", "at this broker").required_unless_alternative();
const CLUSTER: Opt =
    Opt::value("c", "clusterName", "at every master of this cluster").required_unless_alternative();
const SUBJECT: Opt = Opt::value("s", "subject", "the user, as User:name").required();
const OPTIONS: &[Opt] = &[
    BROKER,
    CLUSTER.default_to_only_cluster(),
    SUBJECT,
    Opt::value("r", "resources", "such as Topic:orders,Group:billing* or *").required(),
    Opt::value("a", "actions", "such as Pub,Sub,Get or All").required(),
    Opt::value("d", "decision", "Allow or Deny").required(),
    Opt::value("i", "sourceIp", "source addresses or networks, separated by commas [default: any]"),
];

pub(crate) const CREATE: Command = Command {
    name: "createAcl",
    about: "Create a user's ACL.",
    options: OPTIONS,
    run: |ctx| Box::pin(put_rules(ctx, WriteMode::Create, "create")),
};

pub(crate) const UPDATE: Command = Command {
    name: "updateAcl",
    about: "Update a user's ACL.",
    options: OPTIONS,
    run: |ctx| Box::pin(put_rules(ctx, WriteMode::Update, "update")),
};

pub(crate) const DELETE: Command = Command {
    name: "deleteAcl",
    about: "Delete a user's ACL, or its entry for one resource.",
    options: &[BROKER, CLUSTER, SUBJECT, Opt::value("r", "resources", "the resource [default: all]")],
    run: |ctx| Box::pin(delete(ctx)),
};

pub(crate) const GET: Command = Command {
    name: "getAcl",
    about: "Show a user's ACL.",
    options: &[BROKER, CLUSTER.default_to_only_cluster(), SUBJECT],
    run: |ctx| Box::pin(get(ctx)),
};

pub(crate) const LIST: Command = Command {
    name: "listAcl",
    about: "List all ACLs.",
    options: &[
        BROKER,
        CLUSTER.default_to_only_cluster(),
        Opt::value("s", "subject", "only users with this text in their names"),
        Opt::value("r", "resource", "only resources with this text in their names"),
    ],
    run: |ctx| Box::pin(list(ctx)),
};

pub(crate) const COPY: Command = Command {
    name: "copyAcl",
    about: "Copy ACLs from one broker to another.",
    options: &[
        Opt::broker("f", "fromBroker", "the source broker").required(),
        Opt::broker("t", "toBroker", "the target broker").required(),
        Opt::value("s", "subjects", "the users, separated by commas [default: all]"),
    ],
    run: |ctx| Box::pin(copy(ctx)),
};

/// Adds rules to a user; `createAcl` and `updateAcl` both do that.
async fn put_rules(mut ctx: CommandContext<'_>, mode: WriteMode, verb: &str) -> anyhow::Result<()> {
    let words = |key| ctx.args.value(key).map(split).unwrap_or_default();
    let rule = |resource| AclRule {
        resource,
        actions: words("a"),
        decision: ctx.args.required("d").to_owned(),
        source_ips: words("i"),
        policy_type: None,
    };
    let fields =
        UserFields { rules: Some(words("r").into_iter().map(rule).collect()), ..UserFields::default() };
    let change = ResourceChange::User(ResourceSpec::new(username(ctx.args)?, mode, fields));
    ctx.apply_changes(&[change], |address| format!("{verb} acl to {address} success.")).await
}

async fn delete(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    // RocketMQ's tool deletes all rules for an empty resource too.
    let resource = ctx.args.value("r").filter(|resource| !resource.is_empty()).map(str::to_owned);
    let change = ResourceChange::DeleteRule { user: username(ctx.args)?, resource, policy_type: None };
    ctx.apply_changes(&[change], |address| format!("delete acl to {address} success.")).await
}

fn username(args: &ParsedArgs) -> anyhow::Result<String> {
    let subject = args.required("s");
    username_in_subject(subject)
        .map(str::to_owned)
        .with_context(|| format!("the subject must be User:name, got {subject:?}"))
}

fn split(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

async fn get(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    for address in ctx.masters().await? {
        let found = fetch_acl(&ctx, &address, ctx.args.required("s")).await?;
        print(ctx.out, found.as_slice())?;
    }
    Ok(())
}

async fn fetch_acl(
    ctx: &CommandContext<'_>,
    address: &str,
    subject: &str,
) -> anyhow::Result<Option<AclInfo>> {
    let header = AclRequestHeader { subject: Some(subject.into()), policy_type: None, resource: None };
    let response =
        ctx.session.call(address, RemotingCommand::request_with(RequestCode::AuthGetAcl, &header)).await?;
    Ok(if response.body.is_empty() { None } else { Some(AclInfo::from_json(&response.body)?) })
}

async fn list(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    for address in ctx.masters().await? {
        let found = fetch_acls(&ctx, &address).await?;
        print(ctx.out, &found)?;
    }
    Ok(())
}

async fn fetch_acls(ctx: &CommandContext<'_>, address: &str) -> anyhow::Result<Vec<AclInfo>> {
    let filter = |key| ctx.args.value(key).filter(|_| ctx.args.has("b") || ctx.args.has("c"));
    let header = ListAclsRequestHeader {
        subject_filter: filter("s").map(Into::into),
        resource_filter: filter("r").map(Into::into),
    };
    let response =
        ctx.session.call(address, RemotingCommand::request_with(RequestCode::AuthListAcl, &header)).await?;
    Ok(if response.body.is_empty() { Vec::new() } else { Vec::from_json(&response.body)? })
}

fn print(out: &mut dyn Output, acls: &[AclInfo]) -> anyhow::Result<()> {
    out.heading(&row(["#Subject", "#PolicyType", "#Resource", "#Actions", "#SourceIp", "#Decision"]))?;
    for acl in acls {
        let subject = acl.subject.as_deref().unwrap_or_default();
        for policy in &acl.policies {
            for entry in &policy.entries {
                let kind = policy.policy_type.as_deref().unwrap_or_default();
                let text = row([
                    subject,
                    kind,
                    entry.resource.as_deref().unwrap_or_default(),
                    &entry.actions.join(","),
                    &entry.source_ips.as_ref().map(|hosts| hosts.join(",")).unwrap_or_default(),
                    entry.decision.as_deref().unwrap_or_default(),
                ]);
                out.show(
                    &text,
                    JsonObject::from_body(entry).text("policyType", kind).text("subject", subject),
                )?;
            }
        }
    }
    Ok(())
}

fn row([subject, kind, resource, actions, host, decision]: [&str; 6]) -> String {
    format!("{subject:<16}  {kind:<10}  {resource:<22}  {actions:<20}  {host:<24}  {decision:<10}\n")
}

async fn copy(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (from, to) = (ctx.args.required("f"), ctx.args.required("t"));
    let mut acls = fetch_acls(&ctx, from).await?;
    if let Some(subjects) = ctx.args.value("s") {
        acls.retain(|acl| split(subjects).iter().any(|subject| acl.subject.as_deref() == Some(subject)));
    }
    for acl in acls {
        ctx.session.call(to, acl_request(RequestCode::AuthUpdateAcl, &acl)).await?;
        writeln!(ctx.out, "copy acl of {} from {from} to {to} success.", acl.subject.unwrap_or_default())?;
    }
    Ok(())
}
