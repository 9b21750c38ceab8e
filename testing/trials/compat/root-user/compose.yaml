# The services run as root, with root's home in directories that Docker creates.
x-trial: { namesrv: "namesrv:9876", recreate: true }

services:
  namesrv:
    image: apache/rocketmq:4.9.4
    command: sh mqnamesrv
    user: root
    volumes: ["./data/namesrv/logs:/root/logs"]
    healthcheck:
      test: grep -q "boot success" ~/logs/rocketmqlogs/namesrv.log
      interval: 2s
  broker:
    image: apache/rocketmq:4.9.4
    command: sh mqbroker -n namesrv:9876 -c /home/rocketmq/rocketmq-4.9.4/conf/broker.conf
    user: root
    volumes: ["./data/broker/logs:/root/logs", "./data/broker/store:/root/store"]
    healthcheck:
      test: grep -q "boot success" /root/logs/rocketmqlogs/broker.log
      interval: 2s
