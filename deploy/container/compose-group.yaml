# A name server, a group of three replicas that elect their leader, a balancer as the group's address, and the console:
#
#   docker compose -f deploy/container/compose-group.yaml up
#   docker compose -f deploy/container/compose-group.yaml kill n0      # the others go on
#
# Clients that speak gRPC use the balancer 127.0.0.1:10901, all others the name server 127.0.0.1:9876. Each replica also has a
# gRPC endpoint of its own, on the ports 8081 to 8083.
#
# One machine is no protection against its own loss; this is for trying and for tests. What is said of BROKER_IP, LISTEN_IP
# and the shared network in compose.yaml holds here too.
name: trireme-group

x-service: &service
  restart: unless-stopped
  # No registry has these images.
  pull_policy: never

x-build: &build
  context: ../..
  dockerfile: deploy/container/Containerfile

x-replica: &replica
  <<: *service
  image: localhost/trireme/broker
  network_mode: service:network
  depends_on: [namesrv]
  stop_grace_period: 150s

services:
  network:
    image: docker.io/library/busybox:1.38
    command: ["sleep", "infinity"]
    init: true
    restart: unless-stopped
    ports:
      - "${LISTEN_IP:-127.0.0.1}:9876:9876"
      - "${LISTEN_IP:-127.0.0.1}:10899:10899"
      - "${LISTEN_IP:-127.0.0.1}:10901:10901"
      - "${LISTEN_IP:-127.0.0.1}:10911:10911"
      - "${LISTEN_IP:-127.0.0.1}:10921:10921"
      - "${LISTEN_IP:-127.0.0.1}:10931:10931"
      - "${LISTEN_IP:-127.0.0.1}:8081:8081"
      - "${LISTEN_IP:-127.0.0.1}:8082:8082"
      - "${LISTEN_IP:-127.0.0.1}:8083:8083"
      - "127.0.0.1:8088:8088"

  namesrv:
    <<: *service
    image: localhost/trireme/namesrv
    build: { <<: *build, target: namesrv }
    network_mode: service:network
    command: ["--set", "openToAll=true"]
    volumes: ["namesrv:/data"]

  n0:
    <<: *replica
    # For all replicas: several builds of one tag at the same time fail.
    build: { <<: *build, target: broker }
    command: ["-c", "/group.conf", "--set", "dLegerSelfId=n0", "--set", "listenPort=10911", "--set", "grpcServerPort=8081", "--set", "brokerIP1=${BROKER_IP:-127.0.0.1}", "--set", "raftGroupAddress=${BROKER_IP:-127.0.0.1}:10901"]
    volumes: ["n0:/data", "./group.conf:/group.conf:ro"]

  n1:
    <<: *replica
    command: ["-c", "/group.conf", "--set", "dLegerSelfId=n1", "--set", "listenPort=10921", "--set", "grpcServerPort=8082", "--set", "brokerIP1=${BROKER_IP:-127.0.0.1}", "--set", "raftGroupAddress=${BROKER_IP:-127.0.0.1}:10901"]
    volumes: ["n1:/data", "./group.conf:/group.conf:ro"]
    healthcheck: { test: ["CMD", "/bin/mqadmin", "ready", "-a", "127.0.0.1:10921"] }

  n2:
    <<: *replica
    command: ["-c", "/group.conf", "--set", "dLegerSelfId=n2", "--set", "listenPort=10931", "--set", "grpcServerPort=8083", "--set", "brokerIP1=${BROKER_IP:-127.0.0.1}", "--set", "raftGroupAddress=${BROKER_IP:-127.0.0.1}:10901"]
    volumes: ["n2:/data", "./group.conf:/group.conf:ro"]
    healthcheck: { test: ["CMD", "/bin/mqadmin", "ready", "-a", "127.0.0.1:10931"] }

  balancer:
    image: docker.io/library/haproxy:3.4
    restart: unless-stopped
    network_mode: service:network
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]

  console:
    <<: *service
    image: localhost/trireme/console
    build: { <<: *build, target: console }
    network_mode: service:network
    depends_on: [namesrv]
    command: ["-n", "127.0.0.1:9876", "--set", "openToAll=true"]

volumes:
  namesrv:
  n0:
  n1:
  n2:
