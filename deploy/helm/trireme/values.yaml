# Images are REGISTRY/broker, REGISTRY/namesrv and REGISTRY/console; a release has them as OCI archives.
image:
  # No public registry has them. The default is their name in the archives, for nodes that have loaded those.
  registry: localhost/trireme
  # The chart's appVersion unless given.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

clusterName: DefaultCluster

# Each group has three replicas and one broker name. More groups take more messages. A hook gives a new group the cluster's topics,
# consumer groups and users, and opens it.
groups: 1
# Under Argo CD, the chart cannot tell which groups are new, so list them here, for instance [broker-1]. They can stay in the list.
addGroups: []
# An upgrade that lowers `groups` fails unless this names the broker names that it stops, for instance [broker-2]. Drain them first.
removeGroups: []

# Topics, consumer groups, users and rules, as in docs/reference/resources.md. A hook applies them after each install and upgrade.
# Give a file with --set-file resources=shop.yaml, or write its sections here.
resources:
applyResources:
  # The Secrets with the users' passwords. `passwordEnv` and `passwordFile` name one of their keys.
  secrets: []
  # true deletes what `resources` does not list.
  prune: false
  # true confirms a change that hides unread messages, moves ordered keys or ends what is in use. Set it for one upgrade only.
  force: false

# For kind and minikube: replicas may share a node, and pods request no processor time or memory. Not for production.
singleNode: false

# TLS on every port of brokers, name servers and the console. See "Production settings" in docs/kubernetes.md.
tls:
  # A Secret with the keys tls.crt, tls.key and ca.crt. The servers read a renewed certificate without a restart.
  existingSecret: ""
  # true also serves clients without TLS, such as Go's remoting client. The Raft ports still require a certificate.
  allowPlainClients: false

# Authentication and authorization. The console, `helm test` and mqadmin in the pods sign as the administrator.
auth:
  # A Secret with the keys users.conf and admin.conf. A server that has a `configSecret` reads that file instead, which then needs the
  # same lines.
  existingSecret: ""

# true installs servers without users: every client that reaches them may read messages and delete topics. The chart needs either this
# or `auth.existingSecret`.
openToAll: false

backup:
  # A ReadWriteMany claim, which every broker mounts at /backup.
  existingClaim: ""
  # When a CronJob backs up each group into that claim, for instance "30 2 * * *". Empty: never.
  schedule: ""
  # How many backups of each group stay.
  keep: 7
  # With metrics.rules: the age at which a group's last backup raises an alert.
  staleAfterHours: 30

# The account of all pods. No pod calls the Kubernetes API, so none gets a token.
serviceAccount:
  create: false
  # Unless given: RELEASE with `create`, else the namespace's default account.
  name: ""
  annotations: {}

# Only the replicas of a group may connect to its Raft port. The ports for clients and metrics stay open.
networkPolicy:
  enabled: false
  # Who may connect to those beside this release's pods, as in a NetworkPolicy's `from`. Empty: every client, even in a namespace
  # whose other policies deny that.
  clients: []

nameServer:
  replicas: 2
  # Every key of a name server's configuration.
  config: {}
  # A secret with a key `namesrv.conf`, a configuration file: for passwords, which arguments would show.
  configSecret: ""
  storage:
    size: 1Gi
    # The cluster's default class unless given.
    className: ""
  resources:
    requests: { cpu: 50m, memory: 64Mi }
  # Added to the container's `env`, the pod's `volumes` and the container's `volumeMounts`. Brokers and the console have them too.
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  # Brokers and the console have the following too.
  podLabels: {}
  podAnnotations: {}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  # Each field of these three replaces the chart's, and null removes it: OpenShift needs that for runAsUser, runAsGroup and fsGroup.
  # The chart's only affinity is the podAntiAffinity that keeps replicas, and name servers, on different nodes.
  affinity: {}
  podSecurityContext: {}
  securityContext: {}

broker:
  # Every key of a broker's configuration, for instance maxMessageSize: 1048576. Put a retention in quotes: fileReservedTime: "+96".
  config:
    flushDiskType: SYNC_FLUSH
  # A secret with a key `broker.conf`, a configuration file: for users and passwords, which arguments would show. Keys above go before it.
  configSecret: ""
  # Routes name the Service RELEASE-group-N, so that remoting clients reach the next leader at once. false: they name the leader's
  # pod, and a failover takes up to 30 s. Clients that reach pods but no Service need that.
  groupAddress: true
  # An upgrade fails if it would restart one of only two ready replicas. true accepts that their group pauses.
  upgradeWhileDegraded: false
  storage:
    # An upgrade alone cannot change it: see "Grow the disks" in docs/kubernetes.md.
    size: 50Gi
    # The cluster's default class unless given.
    className: ""
  resources:
    requests: { cpu: 500m, memory: 1Gi }
  # Replicas of a group are spread over what this label tells apart. With DoNotSchedule a replica rather waits than shares a zone.
  # Name servers are spread by the same label, and never wait.
  zoneLabel: topology.kubernetes.io/zone
  whenZonesAreMissing: ScheduleAnyway
  # 0: what the longest stop takes with handOverWaitTimeSeconds and shutdownWaitTimeSeconds of `config`, 150 s by default. Give it if
  # you raise those in `configSecret` or with updateBrokerConfig.
  terminationGracePeriodSeconds: 0
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  podLabels: {}
  podAnnotations: {}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podSecurityContext: {}
  securityContext: {}

# mqproxy on every node. The Service RELEASE-grpc then leads to the proxy of the client's node, so gRPC clients outlast a lost node.
proxy:
  enabled: false
  # Every key of mqproxy. It also has those of broker.config and broker.configSecret that concern gRPC, such as maxMessageSize.
  config: {}
  # A client on a node without a proxy cannot connect. Unless you give `nodeSelector` and `tolerations`, every Linux node has one.
  # Unless you give `resources`, it requests 50m and 64Mi. It also takes the other settings of a pod that name servers have.
  priorityClassName: ""

# The Service RELEASE-grpc, for RocketMQ's 5.x clients.
grpc:
  # LoadBalancer or NodePort serve clients outside of Kubernetes. Turn on users first: docs/reference/security.md.
  serviceType: ClusterIP
  # With NodePort or LoadBalancer: the port on every node. 0: Kubernetes picks one.
  nodePort: 0
  # With NodePort or LoadBalancer: Local keeps the clients' addresses, and only nodes with a ready broker or proxy answer.
  externalTrafficPolicy: ""
  # With LoadBalancer: the networks that may connect, for instance [10.0.0.0/8].
  loadBalancerSourceRanges: []
  # If these turn on the load balancer's PROXY protocol, list its addresses in broker.config.proxyProtocolTrustedPeers.
  annotations: {}

# Remoting clients outside of Kubernetes. The name servers, each group and each replica get a Service RELEASE-NAME-external, and
# `helm install` prints their addresses. Turn on users first: docs/reference/security.md.
external:
  # With LoadBalancer: a domain, in which NAME.HOST must lead to each Service. ExternalDNS finds these names in an annotation.
  # With NodePort: a name or IPv4 address that leads to a node. Empty: no such Services.
  host: ""
  # LoadBalancer or NodePort.
  serviceType: LoadBalancer
  # With NodePort: the name servers' port, a multiple of 10. The first group has 30910 to 30913, the next 30920 to 30923.
  firstNodePort: 30900
  # With LoadBalancer: the networks that may connect, for instance [10.0.0.0/8].
  loadBalancerSourceRanges: []
  annotations: {}

# Brokers, name servers and the console serve metrics, behind the Services RELEASE-COMPONENT-metrics. They ask for no user.
metrics:
  enabled: false
  # The alerts of deploy/monitoring as a PrometheusRule, with the labels of serviceMonitor. It turns the metrics on as well. The alerts
  # cover all releases, so set it in one release for each Prometheus.
  rules: false
  # For the Prometheus Operator, which must be installed. It turns the metrics on as well.
  serviceMonitor:
    enabled: false
    # The labels by which your Prometheus selects monitors, for instance release: kube-prometheus-stack.
    labels: {}
    # More fields of the monitor's endpoint. With tls.existingSecret, the chart adds `scheme: https` and a `tlsConfig`.
    endpoint:
      interval: 15s

console:
  enabled: true
  # A secret with a key `users.properties`. Without it the chart generates the user `admin`, in the Secret RELEASE-console. Argo CD
  # and `helm template` cannot keep that Secret, so there each new pod generates a password. Its log says how to read it.
  usersSecret: ""
  # A secret with a key `console.conf`, a configuration file: for `accessKey` and `secretKey`, where brokers ask for a user.
  configSecret: ""
  # Names under which browsers call the console, for instance through an ingress.
  hostNames: []
  readOnly: false
  # Whether the console measures availability, with one message a second to each broker name over remoting and gRPC.
  probe: false
  # false measures only remoting, for a cluster whose applications use no gRPC.
  probeGrpc: true
  resources:
    # The console needs about 200 MiB at 10,000 topics.
    requests: { cpu: 20m, memory: 256Mi }
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  podLabels: {}
  podAnnotations: {}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podSecurityContext: {}
  securityContext: {}
  ingress:
    enabled: false
    className: ""
    host: ""
    tlsSecret: ""
