apiVersion: v2
name: trireme
description: A message broker that speaks RocketMQ's protocol, in groups of three replicas that elect their leader
type: application
version: 0.12.0
appVersion: 0.12.0
# Pods know their number since then.
kubeVersion: ">=1.28.0-0"
keywords: [message-broker, rocketmq, raft]
