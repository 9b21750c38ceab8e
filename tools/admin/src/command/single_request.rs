//! Commands that send one request to one or more servers, and print one line if all succeed.

use protocol::header::{
    CloneGroupOffsetRequestHeader, DeleteKVConfigRequestHeader, GetKVConfigRequestHeader,
    PutKVConfigRequestHeader, RaftAddReplicaRequestHeader, RaftRemoveReplicaRequestHeader,
    RaftTransferLeaderRequestHeader, RaftUpdateReplicaRequestHeader,
};
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use crate::command_context::{Command, CommandContext, CommandFuture};
use crate::options::Opt;

enum Destination {
    /// The broker that `-b` names. A replica forwards requests about its Raft group to the leader.
    Broker,
    /// The broker that `-b` names, the masters of the cluster that `-c` names, or every master.
    Masters,
    /// Like `Masters`, plus their slaves or followers.
    Replicas,
    /// The masters of the brokers that have the topic `-t`.
    BrokersOfTopic,
    NameServers,
}

fn send(
    ctx: CommandContext<'_>,
    destination: Destination,
    request: RemotingCommand,
    success_line: impl Into<String>,
) -> CommandFuture<'_> {
    let success_line = success_line.into();
    Box::pin(async move {
        let (session, args) = (ctx.session, ctx.args);
        let addresses = match destination {
            Destination::Broker => vec![args.required("b").to_owned()],
            Destination::Masters if args.has("b") => ctx.masters().await?,
            Destination::Masters => session.masters(args.value("c")).await?,
            Destination::Replicas if args.has("b") => ctx.brokers().await?,
            Destination::Replicas => session.replicas(args.value("c")).await?,
            Destination::BrokersOfTopic => {
                let brokers = session.route(args.required("t")).await?.broker_datas;
                brokers.iter().filter_map(|broker| session.master_address(broker)).collect()
            }
            Destination::NameServers => session.name_servers()?.to_vec(),
        };
        // Continue after a failure, so that every server gets the request.
        let mut outcome = Ok(());
        for address in &addresses {
            outcome = outcome.and(session.call(address, request.clone()).await.map(drop));
        }
        outcome?;
        session.absent_brokers.ensure_none_absent()?;
        writeln!(ctx.out, "{success_line}")?;
        Ok(())
    })
}

/// Sends the request to the broker that `-b` names, and also prints the remark of its response.
fn send_with_remark(
    ctx: CommandContext<'_>,
    request: RemotingCommand,
    success_line: String,
) -> CommandFuture<'_> {
    Box::pin(async move {
        let response = ctx.session.call(ctx.args.required("b"), request).await?;
        writeln!(ctx.out, "{success_line}")?;
        if let Some(remark) = response.remark.filter(|remark| !remark.is_empty()) {
            writeln!(ctx.out, "{remark}")?;
        }
        Ok(())
    })
}

/// Trireme only.
pub(crate) const ADD_REPLICA: Command = Command {
    name: "addReplica",
    about: "Add a replica to a Raft group; it votes when it has caught up.",
    options: &[
        Opt::broker("b", "brokerAddr", "the group, or any replica").required(),
        Opt::value("i", "node", "name of the new replica, such as n3").required(),
        Opt::value("a", "raftAddr", "host:port of its Raft transport").required(),
        Opt::flag("", "standby", "as a standby, which copies the log but never votes, as at a second site"),
    ],
    run: |ctx| {
        let [group, node, address] = ["b", "i", "a"].map(|option| ctx.args.required(option));
        if ctx.args.has("standby") {
            let success_line = format!("standby {node} at {address} added to the group of {group}.");
            return send(ctx, Destination::Broker, update_replica(node, Some(address), true), success_line);
        }
        let header = RaftAddReplicaRequestHeader { node: node.into(), address: address.into() };
        let request = RemotingCommand::request_with(RequestCode::RaftAddReplica, &header);
        send(
            ctx,
            Destination::Broker,
            request,
            format!("replica {node} at {address} added to the group of {group}."),
        )
    },
};

/// Trireme only.
pub(crate) const UPDATE_REPLICA: Command = Command {
    name: "updateReplica",
    about: "Make a replica of a Raft group a standby, or a voter.",
    options: &[
        Opt::broker("b", "brokerAddr", "the group, or any replica").required(),
        Opt::value("i", "node", "name of the replica, such as n3").required(),
        Opt::value("", "standby", "true makes it a standby; false makes it a voter once it has caught up")
            .required(),
    ],
    run: |ctx| {
        let [group, node, standby] = ["b", "i", "standby"].map(|option| ctx.args.required(option));
        let Ok(is_standby) = standby.parse() else {
            return Box::pin(async move { anyhow::bail!("--standby must be true or false, got {standby}") });
        };
        let success_line = format!(
            "replica {node} of the group of {group} {}.",
            if is_standby { "is a standby" } else { "votes" }
        );
        send(ctx, Destination::Broker, update_replica(node, None, is_standby), success_line)
    },
};

fn update_replica(node: &str, address: Option<&str>, standby: bool) -> RemotingCommand {
    let header =
        RaftUpdateReplicaRequestHeader { node: node.into(), address: address.map(Into::into), standby };
    RemotingCommand::request_with(RequestCode::RaftUpdateReplica, &header)
}

/// Trireme only.
pub(crate) const REMOVE_REPLICA: Command = Command {
    name: "removeReplica",
    about: "Remove a replica from a Raft group.",
    options: &[
        Opt::broker("b", "brokerAddr", "the group, or any replica").required(),
        Opt::value("i", "node", "name of the replica, such as n1").required(),
    ],
    run: |ctx| {
        let [group, node] = ["b", "i"].map(|option| ctx.args.required(option));
        let header = RaftRemoveReplicaRequestHeader { node: node.into() };
        let request = RemotingCommand::request_with(RequestCode::RaftRemoveReplica, &header);
        let success_line = format!("replica {node} removed from the group of {group}.");
        send(ctx, Destination::Broker, request, success_line)
    },
};

/// Trireme only.
pub(crate) const TRANSFER_LEADER: Command = Command {
    name: "transferLeader",
    about: "Transfer the leadership of a Raft group.",
    options: &[
        Opt::broker("b", "brokerAddr", "the group, or any replica").required(),
        Opt::value("i", "node", "name of the new leader; by default the most suitable replica"),
    ],
    run: |ctx| {
        let (group, node) = (ctx.args.required("b"), ctx.args.value("i"));
        let header = RaftTransferLeaderRequestHeader { node: node.map(Into::into) };
        let request = RemotingCommand::request_with(RequestCode::RaftTransferLeader, &header);
        let node = node.unwrap_or("the nearest replica");
        let success_line = format!("leadership of the group of {group} transferred to {node}.");
        send_with_remark(ctx, request, success_line)
    },
};

/// Trireme only. The request goes to the replica whose disk lost acknowledged messages, not to the leader.
pub(crate) const TRUST_REPLICA: Command = Command {
    name: "trustReplica",
    about: "Let a replica vote although it may be missing entries, when the others are gone for good. Entries that only they had are lost.",
    options: &[Opt::process("b", "brokerAddr", "address of the replica").required()],
    run: |ctx| {
        let request = RemotingCommand::request(RequestCode::RaftTrustReplica);
        let success_line = format!("replica {} votes again.", ctx.args.required("b"));
        send(ctx, Destination::Broker, request, success_line)
    },
};

/// Trireme only.
pub(crate) const FINALIZE_UPGRADE: Command = Command {
    name: "finalizeUpgrade",
    about: "Raise the version of Raft groups after every replica is upgraded. This enables new features, and makes a rollback impossible.",
    options: &[
        Opt::broker("b", "brokerAddr", "the Raft group of this replica").required_unless_alternative(),
        Opt::value("c", "clusterName", "every Raft group of this cluster").required_unless_alternative(),
    ],
    run: |ctx| {
        let request = RemotingCommand::request(RequestCode::RaftFinalizeUpgrade);
        send(ctx, Destination::Masters, request, "upgrade finalized: the group version is the latest.")
    },
};

const MASTERS: &[Opt] = &[
    Opt::broker("b", "brokerAddr", "at this broker"),
    Opt::value("c", "cluster", "at every master of this cluster [default: all clusters]"),
];

pub(crate) const CLEAN_EXPIRED_CQ: Command = Command {
    name: "cleanExpiredCQ",
    about: "Delete consume queues whose messages have expired.",
    options: MASTERS,
    run: |ctx| clean(ctx, RequestCode::CleanExpiredConsumeQueue),
};

pub(crate) const CLEAN_UNUSED_TOPIC: Command = Command {
    name: "cleanUnusedTopic",
    about: "Delete the queues of topics that no longer exist.",
    options: MASTERS,
    run: |ctx| clean(ctx, RequestCode::CleanUnusedTopic),
};

pub(crate) const DELETE_EXPIRED_COMMIT_LOG: Command = Command {
    name: "deleteExpiredCommitLog",
    about: "Delete expired commit log segments now.",
    options: &[
        Opt::broker("b", "brokerAddr", "at this broker"),
        Opt::value("c", "cluster", "at every broker of this cluster [default: all clusters]"),
    ],
    run: |ctx| {
        send(
            ctx,
            Destination::Replicas,
            RemotingCommand::request(RequestCode::DeleteExpiredCommitLog),
            "success",
        )
    },
};

fn clean(ctx: CommandContext<'_>, code: RequestCode) -> CommandFuture<'_> {
    send(ctx, Destination::Masters, RemotingCommand::request(code), "success")
}

pub(crate) const CLONE_GROUP_OFFSET: Command = Command {
    name: "cloneGroupOffset",
    about: "Copy the offsets of one consumer group to another.",
    options: &[
        Opt::value("s", "srcGroup", "source group").required(),
        Opt::value("d", "destGroup", "target group").required(),
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::boolean("o", "offline", "whether the source group may be offline (true|false)"),
    ],
    run: |ctx| {
        let [from, to, topic] = ["s", "d", "t"].map(|option| ctx.args.required(option));
        let header = CloneGroupOffsetRequestHeader {
            src_group: from.into(),
            dest_group: to.into(),
            topic: Some(topic.into()),
            offline: ctx.args.boolean("o").unwrap_or_default(),
        };
        let request = RemotingCommand::request_with(RequestCode::CloneGroupOffset, &header);
        let success_line =
            format!("clone group offset success. srcGroup[{from}], destGroup=[{to}], topic[{topic}]");
        send(ctx, Destination::BrokersOfTopic, request, success_line)
    },
};

pub(crate) const UPDATE_KV_CONFIG: Command = Command {
    name: "updateKvConfig",
    about: "Set a key-value entry on the name servers.",
    options: &[
        Opt::value("s", "namespace", "its namespace").required(),
        Opt::value("k", "key", "its key").required(),
        Opt::value("v", "value", "the value").required(),
    ],
    run: |ctx| {
        let [namespace, key, value] = ["s", "k", "v"].map(|option| ctx.args.required(option).into());
        let header = PutKVConfigRequestHeader { namespace, key, value };
        let request = RemotingCommand::request_with(RequestCode::PutKvConfig, &header);
        send(ctx, Destination::NameServers, request, "create or update kv config to namespace success.")
    },
};

pub(crate) const DELETE_KV_CONFIG: Command = Command {
    name: "deleteKvConfig",
    about: "Delete a key-value entry on the name servers.",
    options: &[
        Opt::value("s", "namespace", "its namespace").required(),
        Opt::value("k", "key", "its key").required(),
    ],
    run: |ctx| Box::pin(delete_kv_config(ctx)),
};

async fn delete_kv_config(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let [namespace, key] = ["s", "k"].map(|option| ctx.args.required(option));
    let header = GetKVConfigRequestHeader { namespace: namespace.into(), key: key.into() };
    let mut is_missing = true;
    for address in ctx.session.name_servers()? {
        let value =
            ctx.session.call(address, RemotingCommand::request_with(RequestCode::GetKvConfig, &header));
        is_missing =
            is_missing && value.await.is_err_and(|error| error.has_code(ResponseCode::QueryNotFound));
    }
    if is_missing {
        crate::warn(&format!("key {key} does not exist in namespace {namespace}"));
    }
    let header = DeleteKVConfigRequestHeader { namespace: namespace.into(), key: key.into() };
    let request = RemotingCommand::request_with(RequestCode::DeleteKvConfig, &header);
    send(ctx, Destination::NameServers, request, "delete kv config from namespace success.").await
}
