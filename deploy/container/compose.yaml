# A name server, one broker and the console:
#
#   docker compose -f deploy/container/compose.yaml up
#
# Clients that speak gRPC use the endpoint 127.0.0.1:8081, all others the name server 127.0.0.1:9876.
#
# The name server gives BROKER_IP to clients, and they connect to exactly that: 127.0.0.1 serves clients on this machine, and no other
# machine reaches the ports. The servers have openToAll=true, because this machine is another one to a container. To serve others,
# without a password, name the address of this machine and open the ports:
#
#   BROKER_IP=10.0.0.7 LISTEN_IP=0.0.0.0 docker compose -f deploy/container/compose.yaml up
#
# The services share one network, so that the address that works outside works for the console too. A service of its own holds that
# network: each of the others can be restarted alone. No `depends_on` names that service, because Docker Compose would then restart
# both at once, and leave the dependent one without a network. It comes first, because podman-compose follows the order of this file.
#
# The `start` and `restart` of podman-compose follow no order, so use its `down` and `up`. If you name services there, name `network` too.
name: trireme

x-service: &service
  restart: unless-stopped
  # No registry has these images.
  pull_policy: never
  build: &build
    context: ../..
    dockerfile: deploy/container/Containerfile

services:
  network:
    image: docker.io/library/busybox:1.38
    command: ["sleep", "infinity"]
    init: true
    restart: unless-stopped
    # The ports of all services; the console is only for this machine.
    ports:
      - "${LISTEN_IP:-127.0.0.1}:9876:9876"
      - "${LISTEN_IP:-127.0.0.1}:10911:10911"
      - "${LISTEN_IP:-127.0.0.1}:10909:10909"
      - "${LISTEN_IP:-127.0.0.1}:8081:8081"
      - "127.0.0.1:8088:8088"

  namesrv:
    <<: *service
    image: localhost/trireme/namesrv
    build: { <<: *build, target: namesrv }
    network_mode: service:network
    command: ["--set", "openToAll=true"]
    volumes: ["namesrv:/data"]

  broker:
    <<: *service
    image: localhost/trireme/broker
    build: { <<: *build, target: broker }
    network_mode: service:network
    depends_on: [namesrv]
    stop_grace_period: 150s
    command: ["-n", "127.0.0.1:9876", "--set", "brokerName=broker-a", "--set", "brokerIP1=${BROKER_IP:-127.0.0.1}", "--set", "openToAll=true"]
    volumes: ["broker:/data"]

  console:
    <<: *service
    image: localhost/trireme/console
    build: { <<: *build, target: console }
    network_mode: service:network
    depends_on: [namesrv]
    command: ["-n", "127.0.0.1:9876", "--set", "openToAll=true"]

volumes:
  namesrv:
  broker:
