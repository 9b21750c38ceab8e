# The settings of `mqadmin initCluster`, for the chart. "Production settings" in docs/kubernetes.md creates the Secrets.
tls:
  existingSecret: mq-tls

auth:
  existingSecret: mq-auth

networkPolicy:
  enabled: true

metrics:
  enabled: true

console:
  probe: true

nameServer:
  replicas: 3

broker:
  config:
    autoCreateTopicEnable: false
