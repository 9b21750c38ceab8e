"""Each feature through each interface, with small and large inputs."""

from beside import zones
from beside.features import client, grpc, lone_producer, remoting, tools
from beside.rocketmq import RocketMQ
from beside.run import Case

CASES = [
    Case("features/remoting", 320, remoting.measure, fetches=[RocketMQ.fetch], compares=["mqbroker"]),
    Case("features/grpc", 150, grpc.measure),
    Case("features/lone-producer", 25, lone_producer.measure, compares=["mqbroker"], is_published=False),
    Case("features/client", 220, client.measure, is_published=False),
]
if zones.ARE_POSSIBLE:
    CASES.append(Case("features/tools", 500, tools.measure, compares=["mqadmin", "mqconsole"], is_published=False))
