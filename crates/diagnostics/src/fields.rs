//! The ext fields that Trireme adds to the requests and responses of name servers.

/// A GET_BROKER_CLUSTER_INFO field, returned if the request has it: each [`LostBroker`](crate::LostBroker) by name, as
/// JSON. In GET_ROUTEINFO_BY_TOPIC it requests the lost brokers that had the topic, even if the topic has no route.
pub const LOST_BROKERS: &str = "lostBrokers";

/// Cluster info response: each [`DepartedBroker`](crate::DepartedBroker) by address, as JSON.
pub const DEPARTED_BROKERS: &str = "departedBrokers";

/// Cluster info response: the Raft groups that the name server knows, by broker name, as JSON.
pub const KNOWN_GROUPS: &str = "knownRaftGroups";

/// The Raft addresses of a group's standbys (replicas that never vote), as JSON. A replica sends them with its claim to a broker
/// name; a name server returns them with the group it knows.
pub const GROUP_STANDBYS: &str = "raftGroupStandbys";

/// The code of a name server's [`Refusal`](crate::Refusal) for the leader of a second Raft group under one broker name.
pub const SECOND_GROUP: &str = "SECOND_GROUP";

/// Cluster info response: the connected processes whose broker id another process has taken. JSON, from address to
/// broker name.
pub const DISPLACED_BROKERS: &str = "displacedBrokers";

/// Cluster info response: the name server's recent [`Refusal`](crate::Refusal)s, as JSON.
pub const REFUSALS: &str = "refusals";

/// Cluster info response: the [`NameServerFacts`](crate::NameServerFacts), as JSON.
pub const NAME_SERVER_FACTS: &str = "nameServerFacts";

/// Cluster info response: the [`GROUP_VIEW`] of each replica that is waiting to start, as a JSON list of strings.
pub const WAITING_REPLICAS: &str = "waitingReplicas";

/// How a replica sees its Raft group, as JSON. Sent in QUERY_DATA_VERSION while the replica waits to start, and
/// returned by a RAFT_STATUS request that has this field.
pub const GROUP_VIEW: &str = "raftGroupView";

/// The bytes that each RESERVE_BULK_READ request takes from the read budget of backups, backlogs and replica catch-up.
pub const BULK_READ_BYTES: usize = 1 << 20;
