"""Each feature through each interface, with small and large inputs."""

from beside import zones
from beside.features import client, grpc, lone_producer, remoting, tools
from beside.rocketmq import RocketMQ
from beside.run import Case

CASES = [
    Case("features/remoting", 200, remoting.measure, RocketMQ.fetch, compares=["mqbroker"]),
    Case("features/lone-producer", 15, lone_producer.measure, compares=["mqbroker"]),
    Case("features/grpc", 30, grpc.measure),
    Case("features/client", 25, client.measure),
    *([Case("features/tools", 150, tools.measure, compares=["mqadmin", "mqconsole"])] if zones.ARE_POSSIBLE else []),
]
