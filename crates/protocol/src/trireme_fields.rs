//! Extension fields that only Trireme's own brokers, name servers and clients know. Others ignore them.

/// In a request: the broker that forwards it to its leader.
pub const FORWARDED_BY: &str = "forwardedBy";
/// In a slave's request: the slave proves its password on the replication port, so its host needs no trust. The master also
/// accepts its connection beyond the limit.
pub const PROVES_PASSWORD: &str = "provesItself";
/// In a forwarded request: the address of the client that sent it.
pub const BORN_HOST: &str = "bornHost";
/// In a request that another broker forwards, or that waited for a leader: its client may have sent a newer one to another
/// broker since.
pub const MAY_BE_STALE: &str = "mayBeOld";
/// In a forwarded request: when it was sent, in milliseconds since the sender's process began.
pub const SENT_AT: &str = "sentAt";
/// In a forwarded request that the leader may long-poll: its number on this connection. The follower cancels it by that number.
pub const HELD_CALL: &str = "heldCall";
/// In an answer to a forwarded request: this broker does not lead after all, and nothing was done.
pub const NOT_LEADER: &str = "notLeader";
/// In a request that the log rejected without storing any of it: the time until which it is retried, in milliseconds since
/// 1970.
pub const RETRY_DEADLINE: &str = "triedUntil";
/// In an answer: the leader that gave it. Our own clients look for their route again.
pub const FORWARDED_TO: &str = "forwardedTo";
/// In a successful answer to a consumer's answer for a popped message: it had no effect, because the message was delivered again
/// since, or never. RocketMQ does not say so.
pub const WITHOUT_EFFECT: &str = "withoutEffect";
/// In AUTH_GET_USER: a leader asks which configuration key of this replica would create the user. In the response: that key, or an
/// empty text.
pub const CONFIGURED_BY: &str = "configuredBy";
/// In an answer to a pop: it has a message that was delivered before, although its count is 0. That delivery was no attempt.
pub const REDELIVERED: &str = "redelivered";
/// In an empty answer to a pop: its attempt id has had its delivery, so the receive takes nothing at any broker name.
pub const ATTEMPT_FINISHED: &str = "attemptOver";
/// In a consumer's answer for a popped message: it has no effect when the invisible time is over. RocketMQ's brokers take such answers, and
/// its proxy does not.
pub const EXPIRES: &str = "expires";
/// In a send: its client makes a new unique key for each send of the application, so that an equal key always means a retry.
pub const ID_PER_SEND: &str = "idPerSend";
/// In a send: the number of the gRPC call that had this message among others. A send limit admits all of them or none.
pub const SEND_CALL: &str = "sendCall";
/// In a request for connected clients: another replica of the group collects the clients of all, and wants those that are connected
/// to the receiver.
pub const LOCAL_CLIENTS_ONLY: &str = "ownClients";
/// In a slave's request for the progress of the delay levels: it would delete its log before this position, were it not for waiting
/// messages.
pub const PINNED_BEFORE: &str = "heldBackBefore";
/// In a master's answer with a table: the text continues. The slave's next request has the same field.
pub const NEXT_PAGE: &str = "nextPage";
/// In a registration: the broker is a replica of a Raft group, so that another one may stand in for id 0.
pub const RAFT_GROUP: &str = "raftGroup";
/// In a registration and in QUERY_DATA_VERSION: what the replica says of its group, as JSON; `null` before it belongs to one.
pub const GROUP_CLAIM: &str = "raftGroupClaim";
/// In the answer to such a query: the group that has the broker name, as JSON; `null` if there is none.
pub const KNOWN_GROUP: &str = "knownRaftGroup";
/// In the registration of a classic master: the number that its store has drawn; never 0. In the response: the name
/// server keeps the broker name for that store.
pub const STORE_ID: &str = "storeId";
/// In such a registration: the store is a copy, such as a backup, so its original may be running with the same id.
pub const COPIED_STORE: &str = "copiedStore";
/// In such a registration: the store was a slave's until this start, and has not had the broker name yet.
pub const PROMOTED: &str = "promoted";
/// In such a registration: some name server keeps the broker name for this store.
pub const OWNS_BROKER_NAME: &str = "hasName";
/// In such a registration: the store has never had a message.
pub const EMPTY_STORE: &str = "emptyStore";
/// In such a registration: the end of the commit log. The master registers again as soon as it has stored the first message since its start.
pub const LOG_END: &str = "logEnd";
/// In such a registration: the store was a slave's until this start, and has stored no message since.
pub const INHERITED_LOG: &str = "inheritedLog";
/// Beside [`COPIED_STORE`]: an operator has restored the store in the place of a later one.
pub const RESTORED_STORE: &str = "restoredStore";
/// In the response to such a registration: it was not applied, because this other store or group had messages under the name last; 0
/// if that named no id. In the next registration: the master has protected its consumers.
pub const PREVIOUS_STORE: &str = "previousStore";
/// In a refusal of a registration: the broker name is kept for another broker. In a registration, and in the response to
/// a name server's probe: the master refuses sends for that reason.
pub const NAME_TAKEN: &str = "nameTaken";
/// In a registration: the broker would like to register only the topics that change from now on. In the answer: it may.
pub const SUPPORTS_INCREMENTAL: &str = "takesChanges";
/// In a registration: it has only the topics that changed since the last one.
pub const IS_INCREMENTAL: &str = "onlyChanges";
/// In ADD_PASSWORD and AUTH_CREATE_USER: the former password expires after so many milliseconds, counted by the broker's clock.
pub const FORMER_PASSWORD_TTL: &str = "formerPasswordTtlMillis";

/// Beside [`FORMER_PASSWORD_TTL`]: an operator replaces the password, and not a resource file.
pub const REPLACED_BY_HAND: &str = "replacedByHand";
/// In a request for the lag of groups: the tool wants their committed offsets, and subtracts what is acknowledged after these itself.
pub const COMMITTED_OFFSETS: &str = "committedOffsets";
/// In a registration: the replica's id while it does not lead.
pub const REPLICA_ID: &str = "replicaId";
/// In a registration: the address that leads to any replica of the group.
pub const GROUP_ADDRESS: &str = "raftGroupAddress";
/// In a registration: the broker's address for clients outside.
pub const EXTERNAL_ADDRESS: &str = "externalAddress";
/// In a registration: the group's address for clients outside.
pub const GROUP_EXTERNAL_ADDRESS: &str = "raftGroupExternalAddress";
/// In a request for a route: id 0 is to be the leader itself, and not its group's address.
pub const REAL_LEADER: &str = "realLeader";
/// In a request for a route. The response has it too if `mqadmin forgetBroker` has given up any broker names: a JSON list of them.
pub const FORGOTTEN_BROKERS: &str = "forgottenBrokers";
/// In a request for a route. The response has it too while broker names of an ordered topic are down: their write queues, such as
/// `broker-b:4;broker-c:8`.
pub const DOWN_BROKERS: &str = "downBrokers";
/// In a successful answer to READY: [`LEADER`] or [`FOLLOWER`]. Load balancers match its text.
pub const ROLE: &str = "role";
/// The [`ROLE`] of a leader or a master.
pub const LEADER: &str = "leader";
/// The [`ROLE`] of a follower or a slave.
pub const FOLLOWER: &str = "follower";
/// In GET_BROKER_RUNTIME_INFO: asks for the broker's last midnight under this key. The table otherwise has only RocketMQ's keys.
pub const MIDNIGHT: &str = "todayMorningTimestamp";
/// In READY: a follower offers to pass its clients' signatures on. In the response: the leader will check them.
pub const FORWARDS_SIGNATURES: &str = "passesSignatures";
