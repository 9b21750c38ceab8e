//! The keys for the broker's identity and for serving clients. Source: RocketMQ 5.3.3 `BrokerConfig`, `NettyServerConfig`.
//! Flags: `important`, printed by `-m`; `live`, needs no restart; `local`, set only by the file.

use daemon::{ByteCount, Millis, Seconds};
use net::TrustedProxies;

use crate::SendLimits;

daemon::settings! {
    /// Identity, network, topics and groups, consumption, protection.
    pub struct BrokerKeys {
        /// Name of the broker's cluster.
        cluster_name: String = String::from("DefaultCluster"), "brokerClusterName", important;
        /// Broker name, shared by a master and its slaves or by the replicas of a Raft group. If empty, the name recorded in the
        /// store, or the host name for a new store.
        broker_name: String = String::new(), "brokerName", important;
        /// Broker ID: 0 for a master, a positive number for a slave, which also needs `brokerRole=SLAVE`.
        broker_id: i64 = 0, "brokerId" in -1..=i64::MAX, important;
        /// Address or host name advertised to clients, and recorded as the store host of messages. If empty, the IP address of
        /// the default network interface. Until a restart, a change affects only topic routes.
        broker_ip1: String = String::new(), "brokerIP1", important, live;
        /// `host:port` advertised to clients that use a name server's externalListenPort. It must forward to listenPort. Not a
        /// key of RocketMQ.
        external_address: String = String::new(), "externalAddress", live;
        /// Zone of the broker, for clients in zone mode. If not set, the environment variable ROCKETMQ_ZONE.
        zone: String = String::new(), "rocketmq.zone", live;
        /// Address or host name advertised to slaves for replication. If empty, brokerIP1.
        broker_ip2: String = String::new(), "brokerIP2";
        /// IP address to listen on; 0.0.0.0 means all interfaces.
        bind_address: String = String::from("0.0.0.0"), "bindAddress";
        /// TCP port for remoting clients; 0 picks a free port. The fast port (VIP channel) is listenPort - 2. Until a restart, a
        /// change affects only topic routes.
        listen_port: u16 = 10911, "listenPort", important, live;
        /// TCP port for gRPC (RocketMQ 5.x) clients; 0 disables gRPC. If the port is in use, the broker starts without it. If
        /// listenPort is 0, this is a free port too.
        grpc_server_port: u16 = 8081, "grpcServerPort", important;
        /// Whether startup fails if the fast port (listenPort - 2) is in use. Otherwise the broker starts without it.
        fast_port_required: bool = false, "fastPortRequired";
        /// Comma-separated IP addresses and networks of load balancers whose PROXY protocol header is trusted for the client
        /// address. A header from any other peer can get its connection refused, but never grants access. Not a key of RocketMQ.
        trusted_proxies: TrustedProxies = TrustedProxies::default(), "proxyProtocolTrustedPeers", local;
        /// Semicolon-separated name server addresses.
        namesrv_addr: String = String::new(), "namesrvAddr", important, live, semicolons;
        /// Whether each IP address of a host in namesrvAddr is a separate name server, as with a headless Service. DNS is queried
        /// every 10 s.
        name_servers_by_dns: bool = false, "fetchNameSrvAddrByDnsLookup";
        /// Permission bits of the whole broker: 4 read, 2 write, 6 both.
        broker_permission: i32 = 6, "brokerPermission" in 0..=7, live;
        /// Region ID reported in messages and send responses.
        region_id: String = String::from("DefaultRegion"), "regionId", live;
        /// Interval between registrations with the name servers, in milliseconds. Clamped to 10000..60000, as in RocketMQ.
        register_period: Millis = Millis(30_000), "registerNameServerPeriod" in 0..=86_400_000;
        /// Timeout of a registration with one name server, in milliseconds.
        register_timeout: Millis = Millis(24_000), "registerBrokerTimeoutMills" in 100..=60_000, live;
        /// Time without a heartbeat after which a client is unregistered, in milliseconds.
        channel_expired_timeout: Millis = Millis(120_000), "channelExpiredTimeout" in 1_000..=3_600_000;
        /// Semicolon-separated keys that admin requests cannot change.
        config_black_list: String = String::from("configBlackList;brokerConfigPath"), "configBlackList", semicolons;

        /// Number of queues of the default topic TBW102, and so the maximum for an auto-created topic.
        default_topic_queue_nums: u32 = 8, "defaultTopicQueueNums" in 1..=1024, live;
        /// Whether a send to an unknown topic creates it.
        auto_create_topic: bool = true, "autoCreateTopicEnable", important, live;
        /// Whether the system topic named after the cluster is readable and writable, with 16 queues.
        cluster_topic: bool = true, "clusterTopicEnable";
        /// Whether the system topic named after the broker is readable and writable.
        broker_topic: bool = true, "brokerTopicEnable";
        /// Whether an unknown consumer group is created on first use.
        auto_create_group: bool = true, "autoCreateSubscriptionGroup", important, live;
        /// Whether admin requests that modify a system topic are rejected.
        validate_system_topic: bool = true, "validateSystemTopicWhenUpdateTopic", live;
        /// Whether the message trace topic is created.
        trace_topic: bool = false, "traceTopicEnable";
        /// Name of the message trace topic.
        trace_topic_name: String = String::from("RMQ_SYS_TRACE_TOPIC"), "msgTraceTopicName";
        /// Trace flag in messages and send responses. If false, clients record no message traces.
        trace_on: bool = true, "traceOn", live;
        /// Whether producers can recall scheduled messages that are not due yet. RocketMQ's default is false.
        recall: bool = true, "recallMessageEnable", live;
        /// Whether scheduled messages can be recalled while brokerPermission forbids writes.
        recall_when_read_only: bool = true, "allowRecallWhenBrokerNotWriteable", live;
        /// Whether consumers are told to rebalance as soon as their consumer group changes.
        notify_consumer_ids: bool = true, "notifyConsumerIdsChangedEnable", live;
        /// Whether a message sent over gRPC must match the message.type attribute of its topic.
        check_message_type: bool = true, "enableTopicMessageTypeCheck", live;
        /// Maximum delay of a scheduled message sent over gRPC, in milliseconds. If 0, only timerMaxDelaySec applies.
        grpc_delay_max: Millis = Millis(0), "maxDelayTimeMills" in 0..=366 * 86_400_000, live;
        /// Whether a higher value means a higher message priority. If false, 0 is the highest priority.
        is_priority_ascending: bool = true, "priorityOrderAsc", live;
        /// Message type that topics without a message.type attribute accept over gRPC: `NORMAL` as in RocketMQ 5, or
        /// `MIXED` for all types, as in RocketMQ 4.
        default_message_type: DefaultMessageType = DefaultMessageType::Normal, "defaultTopicMessageType", live;
        /// Whether a topic can be given message.type=MIXED. RocketMQ's default is false.
        mixed_message_type: bool = true, "enableMixedMessageType", live;
        /// Whether recognized producer retries are deduplicated. Does not affect topics with dedup.window.
        merge_repeated_sends: bool = true, "mergeRepeatedSends", live;
        /// Whether transactional messages are rejected.
        reject_transaction: bool = false, "rejectTransactionMessage", live;
        /// Delay between storing a half message and the first transaction check, in milliseconds.
        transaction_timeout: Millis = Millis(6_000), "transactionTimeOut" in 0..=86_400_000, live;
        /// Maximum number of checks per transaction. After that the half message is moved to
        /// TRANS_CHECK_MAX_TIME_TOPIC.
        transaction_check_max: u32 = 15, "transactionCheckMax" in 1..=10_000, live;
        /// Interval between checks of an unresolved transaction, in milliseconds.
        transaction_check_interval: Millis = Millis(30_000), "transactionCheckInterval" in 100..=86_400_000, live;
        /// Maximum size of a transaction op message, in bytes. Op messages list resolved transactions, so that a Java
        /// broker can open the store.
        transaction_op_bytes_max: usize = 4_096, "transactionOpMsgMaxSize" in 20..=1_048_576, live;
        /// Interval between writes of transaction op messages, in milliseconds.
        transaction_op_interval: Millis = Millis(3_000), "transactionOpBatchInterval" in 0..=60_000, live;
        /// Whether replies to request messages are also stored in the cluster's reply topic.
        store_replies: bool = true, "storeReplyMessageEnable", live;
        /// Maximum number of topics.
        topics_max: usize = 100_000, "topicsMax" in 100..=10_000_000;
        /// Maximum number of consumer groups. Also limits the groups with registered clients.
        groups_max: usize = 100_000, "groupsMax" in 100..=10_000_000;

        /// Whether a pull that finds no messages is held for as long as the client requests. If false, shortPollingTimeMills
        /// applies.
        long_polling: bool = true, "longPollingEnable", live;
        /// How long a pull that finds no messages is held if longPollingEnable is false, in milliseconds.
        short_polling: Millis = Millis(1_000), "shortPollingTimeMills" in 1..=60_000, live;
        /// Maximum number of held pulls, and of held POP requests. Further ones return immediately.
        held_pulls_max: usize = 100_000, "heldPullsMax" in 1..=10_000_000;
        /// Interval between writes of consumer offsets to disk, in milliseconds.
        flush_consumer_offset: Millis = Millis(5_000), "flushConsumerOffsetInterval" in 100..=600_000;
        /// Size of a metadata file at which changes are appended to a journal instead of rewriting the file, in bytes.
        table_journal_min: ByteCount = ByteCount(64 << 10), "tableJournalMinBytes" in 0..=1 << 40;
        /// Whether consumers with a large lag are redirected to a slave.
        slave_read: bool = false, "slaveReadEnable", live;
        /// Whether lite pull consumers are served.
        lite_pull: bool = true, "litePullMessageEnable", live;
        /// Whether consumers can filter by SQL92 expressions on message properties. RocketMQ's default is false.
        property_filter: bool = true, "enablePropertyFilter", live;
        /// Whether retried messages are filtered again, by the group's subscription to their original topic.
        filter_retries: bool = false, "filterSupportRetry", live;
        /// While a consumer group's members have different filters, each waits at a message that only another's filter matches.
        /// Maximum wait before it skips the message, in seconds: 0 as in RocketMQ, empty for no limit. Not a key of RocketMQ.
        filter_change_wait: Seconds = Seconds::UNLIMITED, "filterChangeWaitSeconds" in 0..=86_400, live;
        /// Mode of consumers that use server-side rebalancing: `PULL` or `POP`. mqadmin setConsumeMode overrides it.
        default_request_mode: RequestMode = RequestMode::Pull, "defaultMessageRequestMode", live;
        /// Number of other group members whose queues a POP consumer also reads; 0 or less for all queues. mqadmin setConsumeMode
        /// overrides it.
        default_pop_shared_by: i32 = -1, "defaultPopShareQueueNum", live;
        /// Whether server-side rebalancing divides the queues among a group's members. If false, each gets all queues.
        server_load_balancer: bool = true, "serverLoadBalancerEnable", live;
        /// Whether a new POP consumer group starts at a queue's first message if that is recent, even if it requests the last
        /// offset.
        pop_young_from_start: bool = true, "initPopOffsetByCheckMsgInMem", live;
        /// Whether offset resets are applied by the broker instead of by the clients.
        server_side_reset: bool = true, "useServerSideResetOffset", live;
        /// Number of threads for cold reads: pulls far from the end of the log, which may have to wait for the disk.
        cold_read_threads: usize = 2, "pullMessageThreadPoolNums" in 1..=256;
        /// Maximum number of pulls queued for a cold-read thread. Further ones are told to retry.
        cold_reads_max: usize = 10_000, "pullThreadPoolQueueCapacity" in 1..=1_000_000;

        /// Whether light queues (LMQ) and lite topics are served. Requires enableMultiDispatch.
        lmq: bool = false, "enableLmq", live;
        /// Whether a message can also be dispatched to light queues. Requires enableLmq.
        multi_dispatch: bool = false, "enableMultiDispatch", live;
        /// Whether maxLmqConsumeQueueNum applies.
        lmq_quota: bool = false, "enableLmqQuota", live;
        /// Maximum number of light queues and lite topics. If enableLmqQuota is false, the limit is 10000000.
        light_queues_max: usize = 20_000, "maxLmqConsumeQueueNum" in 0..=2_147_483_647, live;
        /// Maximum number of lite topic subscriptions, summed over all clients. RocketMQ's default is 100000.
        lite_subscriptions_max: usize = 2_000_000, "maxLiteSubscriptionCount" in 0..=2_147_483_647, live;
        /// Time without a request after which a lite consumer loses its subscriptions, in milliseconds.
        lite_subscription_timeout: Millis = Millis(180_000), "liteSubscriptionCheckTimeoutMills" in 100..=86_400_000, live;
        /// Interval between checks for expired lite subscriptions, in milliseconds.
        lite_subscription_check: Millis = Millis(120_000), "liteSubscriptionCheckInterval" in 100..=86_400_000, live;
        /// Minimum time between the last message of a lite topic and its expiry, in milliseconds. Expiry also pauses this long
        /// after a restart or leader change.
        lite_ttl_min: Millis = Millis(900_000), "minLiteTTl" in 0..=30 * 86_400_000, live;
        /// Interval between checks for expired lite topics, in milliseconds.
        lite_ttl_check: Millis = Millis(120_000), "liteTtlCheckInterval" in 100..=86_400_000, live;

        /// Sends are rejected before this time, in milliseconds since the Unix epoch.
        accept_sends_after: i64 = 0, "startAcceptSendRequestTimeStamp", live;
        /// Rate limits per topic or user on this broker name, in messages and bytes per second. mqadmin updateSendLimit changes
        /// one limit. Not a key of RocketMQ.
        send_limits: SendLimits = SendLimits::default(), "sendLimits", live;
        /// Time after which an idle client connection is closed, in seconds.
        idle_max: Seconds = Seconds(120), "serverChannelMaxIdleTimeSeconds" in 1..=86_400;
        /// Maximum number of client connections. Replicas and slaves are exempt.
        connections_max: usize = 20_000, "connectionsMax" in 1..=1_000_000;
        /// Maximum time that a graceful shutdown waits for in-flight requests, in seconds.
        shutdown_wait: Seconds = Seconds(30), "shutdownWaitTimeSeconds" in 0..=3_600;
        /// Directory of the log file. If empty, logs go to stderr.
        log_directory: String = String::new(), "logDirectory", local, path;
        /// `PROM` serves Prometheus metrics over HTTP; `DISABLE` turns the endpoint off.
        metrics_exporter: MetricsExporter = MetricsExporter::Disable, "metricsExporterType";
        /// TCP port of the Prometheus metrics endpoint.
        metrics_port: u16 = 5557, "metricsPromExporterPort";
        /// Maximum number of time series per metric. Above it, the series with the highest values are exported.
        metrics_lines_max: usize = 50_000, "metricsOtelCardinalityLimit" in 1..=1_000_000, live;
        /// Whether the lag of a consumer group with a tag filter is an estimate of the matching messages. If false, all count.
        estimates_lag: bool = true, "estimateAccumulation", live;
        /// IP address of the Prometheus metrics endpoint. If empty, bindAddress.
        metrics_host: String = String::new(), "metricsPromExporterHost";
    }
}

daemon::setting_words! {
    /// The message type of topics without a message.type attribute.
    pub enum DefaultMessageType {
        /// Ordinary messages.
        Normal = "NORMAL",
        /// All message types.
        Mixed = "MIXED",
    }
}

daemon::setting_words! {
    /// How consumers get messages.
    pub enum RequestMode {
        /// Each consumer pulls from its assigned queues.
        Pull = "PULL",
        /// Consumers pop messages, and acknowledge each one.
        Pop = "POP",
    }
}

daemon::setting_words! {
    /// How metrics are exported.
    pub enum MetricsExporter {
        /// No export.
        Disable = "DISABLE",
        /// An HTTP endpoint that Prometheus scrapes.
        Prom = "PROM",
    }
}
