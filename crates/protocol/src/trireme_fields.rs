//! Trireme's own ext fields. RocketMQ ignores them.

/// In a request: the broker that forwards it to its leader.
pub const FORWARDED_BY: &str = "forwardedBy";
/// In a slave's request: the slave authenticates on the replication port, so its host need not be trusted. The master also
/// exempts it from `connectionsMax`.
pub const PROVES_PASSWORD: &str = "provesItself";
/// In a forwarded request: the address of the client that sent it.
pub const BORN_HOST: &str = "bornHost";
/// In a request that was forwarded or waited for a leader: its client may since have sent a newer one to another
/// broker.
pub const MAY_BE_STALE: &str = "mayBeOld";
/// In a forwarded request: when it was sent, in milliseconds since the sender's process started.
pub const SENT_AT_MS: &str = "sentAt";
/// In a forwarded long poll: its id on this connection, by which the follower can cancel it.
pub const LONG_POLL_ID: &str = "heldCall";
/// In the response to a forwarded request: this broker is not the leader, and did nothing.
pub const NOT_LEADER: &str = "notLeader";
/// In a request that the log rejected without storing any of it: the time until which it is retried, in milliseconds since
/// 1970.
pub const RETRY_DEADLINE: &str = "triedUntil";
/// In a response: the leader that handled the request. Trireme's clients then refresh their route.
pub const FORWARDED_TO: &str = "forwardedTo";
/// In a successful response to a POP ack: the ack had no effect, because the message has been redelivered or was never
/// delivered. RocketMQ does not report this.
pub const WITHOUT_EFFECT: &str = "withoutEffect";
/// In AUTH_GET_USER: requests the configuration key that would create the user at this broker. In the response: that key, or an
/// empty text.
pub const CONFIGURED_BY: &str = "configuredBy";
/// In a pop response: it includes a redelivered message whose count is 0, because the earlier delivery did not count as
/// an attempt.
pub const REDELIVERED: &str = "redelivered";
/// In an empty pop response: this attempt id has already been served, so the gRPC receive call must not pop from another broker
/// name.
pub const ATTEMPT_FINISHED: &str = "attemptOver";
/// In a POP ack: ignore it if the invisible time has expired. RocketMQ's brokers accept late acks, but its proxy does
/// not.
pub const IGNORE_IF_EXPIRED: &str = "expires";
/// In a send: its client makes a new unique key for each send of the application, so that an equal key always means a retry.
pub const ID_PER_SEND: &str = "idPerSend";
/// In a send: the id of the gRPC call that carried several messages. A send limit admits all of them or none.
pub const SEND_CALL_ID: &str = "sendCall";
/// In a request for connected clients: return only those connected to this replica, because another replica merges the
/// lists.
pub const LOCAL_CLIENTS_ONLY: &str = "ownClients";
/// In a slave's request for the delay offsets: only undelivered delayed messages keep it from deleting its log before this
/// position. The master can move them to the log's end.
pub const PINNED_BEFORE: &str = "heldBackBefore";
/// In a master's metadata response: more pages follow. The slave echoes the field in its next request.
pub const NEXT_PAGE: &str = "nextPage";
/// In a registration: the broker is a Raft replica, so another replica may substitute for id 0.
pub const RAFT_GROUP: &str = "raftGroup";
/// In a registration and in QUERY_DATA_VERSION: what the replica reports about its Raft group (a `GroupClaim`), as JSON; `null`
/// before it has joined one.
pub const GROUP_CLAIM: &str = "raftGroupClaim";
/// In the response to QUERY_DATA_VERSION: the Raft group that owns the broker name, as JSON; `null` if none does.
pub const KNOWN_GROUP: &str = "knownRaftGroup";
/// In the registration of a master (not a Raft leader): its store's random id, never 0. In the response: the name server reserves
/// the broker name for that store.
pub const STORE_ID: &str = "storeId";
/// With [`STORE_ID`]: the store is a copy, such as a backup, so its original may be running with the same id.
pub const COPIED_STORE: &str = "copiedStore";
/// With [`STORE_ID`]: the store was a slave's until this start, and has not owned the broker name yet.
pub const PROMOTED: &str = "promoted";
/// With [`STORE_ID`]: some name server reserves the broker name for this store.
pub const OWNS_BROKER_NAME: &str = "hasName";
/// With [`STORE_ID`]: the store has never had a message.
pub const EMPTY_STORE: &str = "emptyStore";
/// With [`STORE_ID`]: the end of the commit log. The master registers again after storing its first message since
/// startup.
pub const LOG_END: &str = "logEnd";
/// With [`STORE_ID`]: the store was a slave's until this start, and has stored no message since.
pub const INHERITED_LOG: &str = "inheritedLog";
/// With [`COPIED_STORE`]: an operator has restored the store to replace a newer one.
pub const RESTORED_STORE: &str = "restoredStore";
/// In the response to a master's registration: it was not applied, because the store or Raft group with this id (0 if unknown)
/// last had messages under the broker name. The master echoes it once it has guarded against consumer offsets from that log.
pub const PREVIOUS_STORE: &str = "previousStore";
/// In a rejection of a registration: the broker name is reserved for another broker. In a registration, or the response
/// to a name server's probe: the master rejects sends for that reason.
pub const NAME_TAKEN: &str = "nameTaken";
/// In a registration: the broker offers to register only changed topics from now on. In the response: the name server
/// agrees.
pub const SUPPORTS_INCREMENTAL: &str = "takesChanges";
/// In a registration: it has only the topics that changed since the last one.
pub const IS_INCREMENTAL: &str = "onlyChanges";
/// In ADD_PASSWORD and AUTH_CREATE_USER: the former password expires after this many milliseconds on the broker's clock.
pub const FORMER_PASSWORD_TTL: &str = "formerPasswordTtlMillis";

/// With [`FORMER_PASSWORD_TTL`]: the password is replaced by an operator rather than by `mqadmin applyResources`.
pub const REPLACED_BY_HAND: &str = "replacedByHand";
/// In a lag request: return the committed offsets; the tool itself subtracts the acks beyond them.
pub const COMMITTED_OFFSETS: &str = "committedOffsets";
/// In a registration: the replica's broker id as a follower.
pub const REPLICA_ID: &str = "replicaId";
/// In a registration: the address, usually a load balancer's, that reaches any replica of the Raft group.
pub const GROUP_ADDRESS: &str = "raftGroupAddress";
/// In a registration: the broker's address for external clients.
pub const EXTERNAL_ADDRESS: &str = "externalAddress";
/// In a registration: the Raft group's address for external clients.
pub const GROUP_EXTERNAL_ADDRESS: &str = "raftGroupExternalAddress";
/// In a request for a route: list the leader itself as id 0, not the [`GROUP_ADDRESS`].
pub const REAL_LEADER: &str = "realLeader";
/// In a route request. The response returns it as a JSON list of the broker names that `mqadmin forgetBroker` has
/// removed, if any.
pub const FORGOTTEN_BROKERS: &str = "forgottenBrokers";
/// In a route request. While broker names of an ordered topic are down, the response returns their write queue counts,
/// such as `broker-b:4;broker-c:8`.
pub const DOWN_BROKERS: &str = "downBrokers";
/// In a successful response to READY: [`LEADER`] or [`FOLLOWER`]. Load balancers match its text.
pub const ROLE: &str = "role";
/// The [`ROLE`] of a leader or a master.
pub const LEADER: &str = "leader";
/// The [`ROLE`] of a follower or a slave.
pub const FOLLOWER: &str = "follower";
/// In GET_BROKER_RUNTIME_INFO: requests the time of the broker's last local midnight. The response otherwise has only RocketMQ's
/// keys.
pub const LAST_MIDNIGHT_MS: &str = "todayMorningTimestamp";
/// In READY: a follower offers to forward its clients' signatures. In the response: the leader will verify them.
pub const FORWARDS_SIGNATURES: &str = "passesSignatures";
