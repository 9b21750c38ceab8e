//! The fields that Trireme adds to the requests and responses of name servers.

/// A field of GET_BROKER_CLUSTER_INFO. If the request has it, the response has it too: each [`LostBroker`](crate::LostBroker) by its name, as JSON.
/// In GET_ROUTEINFO_BY_TOPIC it asks for those that had the topic, also if the topic has no route.
pub const LOST_BROKERS: &str = "lostBrokers";

/// A field of the same response: each [`DepartedBroker`](crate::DepartedBroker) by its address, as JSON.
pub const DEPARTED_BROKERS: &str = "departedBrokers";

/// A field of the same response: the Raft groups that the name server knows, by broker name, as JSON.
pub const KNOWN_GROUPS: &str = "knownRaftGroups";

/// A field with `raft_rules::Standbys` as JSON: of a request with a replica's claim, and of a response with the known group.
pub const GROUP_STANDBYS: &str = "raftGroupStandbys";

/// The code of a name server's [`Refusal`](crate::Refusal) for the leader of a second Raft group under one broker name.
pub const SECOND_GROUP: &str = "SECOND_GROUP";

/// A field of the same response: the connected processes whose id another one has taken, as JSON: the broker name by address.
pub const DISPLACED_BROKERS: &str = "displacedBrokers";

/// A field of the same response: the name server's recent [`Refusal`](crate::Refusal)s, as JSON.
pub const REFUSALS: &str = "refusals";

/// A field of the same response: the [`NameServerFacts`](crate::NameServerFacts), as JSON.
pub const NAME_SERVER_FACTS: &str = "nameServerFacts";

/// A field of the same response: the [`GROUP_VIEW`] of each replica that waits, as a JSON list of texts.
pub const WAITING_REPLICAS: &str = "waitingReplicas";

/// A field with a replica's `raft_rules::GroupView` as JSON: of QUERY_DATA_VERSION while it waits, and of the response to a RAFT_STATUS
/// that has the field.
pub const GROUP_VIEW: &str = "raftGroupView";

/// Each RESERVE_BULK_READ takes so many bytes from the budget for bulk reads.
pub const BULK_READ_BYTES: usize = 1 << 20;
