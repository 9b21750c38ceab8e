//! What users may do: `createAcl`, `updateAcl`, `deleteAcl`, `getAcl`, `listAcl`, `copyAcl`.

use auth::{Acl, Decision, PolicyType, Resource};
use protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo};
use protocol::header::{AclRequestHeader, ListAclsRequestHeader};
use protocol::json::Json;
use protocol::{RemotingCommand, RequestCode};

use crate::call::{Call, Command};
use crate::options::Opt;
use crate::output::{Output, Shown};
use crate::warn;

const BROKER: Opt = Opt::broker("b", "brokerAddr", "at this broker").one_of();
const CLUSTER: Opt = Opt::value("c", "clusterName", "at every master of this cluster").one_of();
const SUBJECT: Opt = Opt::value("s", "subject", "the user, as User:name").required();
const OPTIONS: &[Opt] = &[
    BROKER,
    CLUSTER.or_only_cluster(),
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
    run: |call| Box::pin(change(call, RequestCode::AuthCreateAcl, "create")),
};

pub(crate) const UPDATE: Command = Command {
    name: "updateAcl",
    about: "Update a user's ACL.",
    options: OPTIONS,
    run: |call| Box::pin(change(call, RequestCode::AuthUpdateAcl, "update")),
};

pub(crate) const DELETE: Command = Command {
    name: "deleteAcl",
    about: "Delete a user's ACL, or its entry for one resource.",
    options: &[BROKER, CLUSTER, SUBJECT, Opt::value("r", "resources", "the resource [default: all]")],
    run: |call| Box::pin(delete(call)),
};

pub(crate) const GET: Command = Command {
    name: "getAcl",
    about: "Show a user's ACL.",
    options: &[BROKER, CLUSTER.or_only_cluster(), SUBJECT],
    run: |call| Box::pin(get(call)),
};

pub(crate) const LIST: Command = Command {
    name: "listAcl",
    about: "List all ACLs.",
    options: &[
        BROKER,
        CLUSTER.or_only_cluster(),
        Opt::value("s", "subject", "only users with this in their names"),
        Opt::value("r", "resource", "only resources with this in their names"),
    ],
    run: |call| Box::pin(list(call)),
};

pub(crate) const COPY: Command = Command {
    name: "copyAcl",
    about: "Copy ACLs from one broker to another.",
    options: &[
        Opt::broker("f", "fromBroker", "the source broker").required(),
        Opt::broker("t", "toBroker", "the target broker").required(),
        Opt::value("s", "subjects", "the users, separated by commas [default: all]"),
    ],
    run: |call| Box::pin(copy(call)),
};

async fn change(call: Call<'_>, code: RequestCode, word: &str) -> anyhow::Result<()> {
    let words = |key| call.given.value(key).map(split);
    let entry = |resource: String| PolicyEntryInfo {
        actions: words("a").unwrap_or_default(),
        decision: call.given.value("d").map(str::to_owned),
        resource: Some(resource),
        source_ips: words("i"),
    };
    let entries = words("r").unwrap_or_default().into_iter().map(entry).collect();
    let policies = vec![PolicyInfo { entries, policy_type: Some("Custom".to_owned()) }];
    let acl = AclInfo { policies, subject: Some(call.given.need("s").to_owned()) };
    for address in call.masters().await? {
        call.session.ask(&address, request(code, &acl)).await?;
        writeln!(call.out, "{word} acl to {address} success.")?;
    }
    Ok(())
}

fn split(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

pub(crate) fn request(code: RequestCode, acl: &AclInfo) -> RemotingCommand {
    about(code, acl.subject.as_deref().unwrap_or_default()).with_body(acl.to_json())
}

fn about(code: RequestCode, subject: &str) -> RemotingCommand {
    let header = AclRequestHeader { subject: Some(subject.into()), policy_type: None, resource: None };
    RemotingCommand::request_with(code, &header)
}

/// The type of the policy whose entry for this resource is deleted. The defaults of a migrated account have the type `Default`. A
/// `Deny` among them stays: it lies beside the account's named right, so a repeated command would grant the wider default.
fn type_of_entry(acl: &AclInfo, resource: &str) -> Option<PolicyType> {
    let acl = Acl::read(acl).ok()?;
    let resource = Resource::parse(resource)?;
    let decision =
        |kind| acl.entries(kind).find(|entry| entry.resource == resource).map(|entry| entry.decision);
    match (decision(PolicyType::Custom), decision(PolicyType::Default)) {
        (Some(_), _) => Some(PolicyType::Custom),
        (None, Some(Decision::Allow)) => Some(PolicyType::Default),
        (None, _) => None,
    }
}

async fn delete(call: Call<'_>) -> anyhow::Result<()> {
    let (subject, resource) = (call.given.need("s"), call.given.value("r"));
    for address in call.masters().await? {
        let before = acl_at(&call, &address, subject).await.ok();
        let kind = before.as_ref().and_then(|acl| type_of_entry(acl.as_ref()?, resource?));
        let header = AclRequestHeader {
            subject: Some(subject.into()),
            policy_type: kind.map(|kind| kind.name().into()),
            resource: resource.map(Into::into),
        };
        call.session
            .ask(&address, RemotingCommand::request_with(RequestCode::AuthDeleteAcl, &header))
            .await?;
        // Only the broker knows which spellings name the same resource.
        match (before, resource) {
            (Some(None), _) => warn(&format!("an ACL of {subject} does not exist on {address}")),
            (before @ Some(_), Some(resource)) if before == acl_at(&call, &address, subject).await.ok() => {
                warn(&format!("an entry for {resource} does not exist in the ACL of {subject} on {address}"));
            }
            _ => {}
        }
        writeln!(call.out, "delete acl to {address} success.")?;
    }
    Ok(())
}

async fn get(call: Call<'_>) -> anyhow::Result<()> {
    for address in call.masters().await? {
        let found = acl_at(&call, &address, call.given.need("s")).await?;
        print(call.out, found.as_slice())?;
    }
    Ok(())
}

async fn acl_at(call: &Call<'_>, address: &str, subject: &str) -> anyhow::Result<Option<AclInfo>> {
    let answer = call.session.ask(address, about(RequestCode::AuthGetAcl, subject)).await?;
    Ok(if answer.body.is_empty() { None } else { Some(AclInfo::from_json(&answer.body)?) })
}

async fn list(call: Call<'_>) -> anyhow::Result<()> {
    for address in call.masters().await? {
        let found = all(&call, &address).await?;
        print(call.out, &found)?;
    }
    Ok(())
}

async fn all(call: &Call<'_>, address: &str) -> anyhow::Result<Vec<AclInfo>> {
    let filter = |key| call.given.value(key).filter(|_| call.given.has("b") || call.given.has("c"));
    let header = ListAclsRequestHeader {
        subject_filter: filter("s").map(Into::into),
        resource_filter: filter("r").map(Into::into),
    };
    let answer =
        call.session.ask(address, RemotingCommand::request_with(RequestCode::AuthListAcl, &header)).await?;
    Ok(if answer.body.is_empty() { Vec::new() } else { Vec::from_json(&answer.body)? })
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
                out.show(&text, Shown::body(entry).text("policyType", kind).text("subject", subject))?;
            }
        }
    }
    Ok(())
}

fn row([subject, kind, resource, actions, host, decision]: [&str; 6]) -> String {
    format!("{subject:<16}  {kind:<10}  {resource:<22}  {actions:<20}  {host:<24}  {decision:<10}\n")
}

async fn copy(call: Call<'_>) -> anyhow::Result<()> {
    let (from, to) = (call.given.need("f"), call.given.need("t"));
    let mut acls = all(&call, from).await?;
    if let Some(subjects) = call.given.value("s") {
        acls.retain(|acl| split(subjects).iter().any(|subject| acl.subject.as_deref() == Some(subject)));
    }
    for acl in acls {
        call.session.ask(to, request(RequestCode::AuthUpdateAcl, &acl)).await?;
        writeln!(call.out, "copy acl of {} from {from} to {to} success.", acl.subject.unwrap_or_default())?;
    }
    Ok(())
}
