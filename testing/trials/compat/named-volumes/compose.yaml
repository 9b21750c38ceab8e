# Named volumes keep the messages. The services run as a user that the image does not know.
x-trial: { namesrv: "namesrv:9876", recreate: true }

services:
  namesrv:
    image: apache/rocketmq:5.2.0
    command: sh mqnamesrv
    user: "1000:1000"
    volumes: ["namesrv-logs:/home/rocketmq/logs"]
    healthcheck:
      test: grep -q "boot success" ~/logs/rocketmqlogs/namesrv.log
      interval: 2s
  broker:
    image: apache/rocketmq:5.2.0
    command: sh mqbroker -n namesrv:9876
    user: "1000:1000"
    volumes: ["broker-logs:/home/rocketmq/logs", "broker-store:/home/rocketmq/store"]
    healthcheck:
      test: grep -q "boot success" ~/logs/rocketmqlogs/broker.log
      interval: 2s

volumes:
  namesrv-logs:
  broker-logs:
  broker-store:
