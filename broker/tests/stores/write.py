"""Has a broker write a small store, and packs it into one file. See README.md."""
import atexit
import base64
import ctypes
import hmac
import json
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
import zlib
from collections.abc import Callable

PORT, RAFT_PORT = 27110, 27119
LARGE_BYTES = 3_000_000
CLONE_NEWNET = 0x40000000
ADMIN, ADMIN_PASSWORD = "admin", "admin-secret"
SECURED = """authenticationEnabled=true
authorizationEnabled=true
initAuthenticationUser={"username":"admin","password":"admin-secret"}
innerClientAuthenticationCredentials={"accessKey":"broker","secretKey":"broker-secret"}
raftGroupVersionMax=7
"""


class Client:
    """One connection that speaks RocketMQ's remoting protocol. A broker without users ignores its signatures."""

    def __init__(self, address=("127.0.0.1", PORT)):
        self.socket, self.asked = socket.create_connection(address, 10), 0

    def read(self, count):
        found = b""
        while len(found) < count:
            found += self.socket.recv(count - len(found)) or sys.exit("the broker closed the connection")
        return found

    def ask(self, code, fields, body=b"", may_fail=False):
        self.asked += 1
        fields = {name: str(value) for name, value in dict(fields, AccessKey=ADMIN).items()}
        signed = "".join(value for _, value in sorted(fields.items())).encode() + body
        fields["Signature"] = base64.b64encode(hmac.digest(ADMIN_PASSWORD.encode(), signed, "sha1")).decode()
        head = dict(code=code, language="JAVA", version=435, opaque=self.asked, flag=0, serializeTypeCurrentRPC="JSON")
        head = json.dumps(dict(head, extFields=fields)).encode()
        self.socket.sendall(struct.pack(">ii", 4 + len(head) + len(body), len(head)) + head + body)
        while True:
            frame = self.read(struct.unpack(">i", self.read(4))[0])
            head_bytes = struct.unpack(">i", frame[:4])[0] & 0xFFFFFF
            answer = json.loads(frame[4 : 4 + head_bytes])
            if answer["opaque"] == self.asked and answer["flag"] & 1:
                break
        if answer["code"] != 0 and not may_fail:
            sys.exit(f"request {code}: {answer}")
        return dict(answer, body=frame[4 + head_bytes :])

    def topic(self, name, queues, **more):
        fields = dict(topic=name, defaultTopic="TBW102", readQueueNums=queues, writeQueueNums=queues, perm=6)
        self.ask(17, dict(fields, topicFilterType="SINGLE_TAG", topicSysFlag=0, order="false", **more))

    def group(self, name, retries):
        config = dict(groupName=name, consumeEnable=True, consumeFromMinEnable=True, consumeBroadcastEnable=True)
        config.update(retryQueueNums=1, retryMaxTimes=retries, brokerId=0, whichBrokerWhenConsumeSlowly=1)
        self.ask(200, {}, json.dumps(config).encode())

    def send(self, topic, queue, body, properties=None, system=0, may_fail=False):
        text = "".join(f"{name}\1{value}\2" for name, value in (properties or {}).items())
        fields = dict(a="PG", b=topic, c="TBW102", d=4, e=queue, f=system, g=1700000000000, h=0, i=text, j=0, k="false", m="false")
        return self.ask(310, fields, body.encode(), may_fail)

    def commit(self, group, topic, queue, offset):
        self.ask(15, dict(consumerGroup=group, topic=topic, queueId=queue, commitOffset=offset))

    def half(self, body, decision):
        properties = dict(TRAN_MSG="true", PGROUP="PG", UNIQ_KEY=body)
        sent = self.send("Notes", 0, body, properties, system=4)["extFields"]
        if decision:
            fields = dict(producerGroup="PG", tranStateTableOffset=sent["queueOffset"], msgId=sent["msgId"])
            position = int(sent["msgId"][-16:], 16)
            self.ask(37, dict(fields, commitLogOffset=position, commitOrRollback=decision, fromTransactionCheck="false"))


def start(program, directory, mode, is_first=False, more=""):
    segment = 65536 if mode == "classic" else 5246976
    keys = f"""brokerClusterName=DefaultCluster
brokerName=broker-a
listenPort={PORT}
bindAddress=127.0.0.1
brokerIP1=127.0.0.1
storePathRootDir={directory}/store
mappedFileSizeCommitLog={segment}
mappedFileSizeConsumeQueue=2000
diskMaxUsedSpaceRatio=95
{more}"""
    if mode == "raft" or mode == "founded" and not is_first:
        keys += f"enableDLegerCommitLog=true\ndLegerGroup=broker-a\ndLegerPeers=n0-127.0.0.1:{RAFT_PORT}\ndLegerSelfId=n0\n"
    with open(f"{directory}/conf", "w") as file:
        file.write(keys)
    log = open(f"{directory}/log", "a")
    process = subprocess.Popen([program, "-c", f"{directory}/conf"], cwd=directory, stdout=log, stderr=log)
    for _ in range(600):
        time.sleep(0.1)
        try:
            client = Client()
            if client.send("Ready", 0, "ready", may_fail=True)["code"] == 0:
                return process, client
        except OSError:
            pass
    process.kill()
    sys.exit(f"the broker does not serve: {open(f'{directory}/log').read()[-2000:]}")


def stop(process, how=signal.SIGTERM):
    process.send_signal(how)
    process.wait()


def crowd(client):
    """So many topics that their table has a journal, and so many queues that the checkpoint holds their units."""
    for number in range(400):
        client.topic(f"Crowd{number}", 1)
    for number in range(20):
        client.send(f"Crowd{number}", 0, f"crowd {number}")
    time.sleep(8)
    client.topic("Newer", 2)
    time.sleep(3)
    client.topic("Newest", 2)


def write(program, directory, mode, has_transactions, is_crowded, is_finalized):
    process, client = start(program, directory, mode, is_first=True)
    if is_finalized:
        client.ask(10108, {})
        client.ask(25, {}, b"fileReservedTime=720")
    client.topic("Orders", 3)
    client.topic("Notes", 1)
    client.topic("Gone", 1)
    client.group("Billing", 7)
    client.group("Audit", 3)
    for number in range(90):
        client.send("Orders", number % 3, f"order {number} {'.' * 800}", dict(KEYS=f"key-{number}", TAGS="new"))
    client.send("Notes", 0, "soon", dict(DELAY=1))
    for body in ("later 0", "later 1"):
        client.send("Notes", 0, body, dict(DELAY=18))
    client.send("Gone", 0, "gone")
    client.ask(215, dict(topic="Gone"))
    if mode != "classic":
        for number in range(2):
            client.send("Large", 0, str(number) * LARGE_BYTES)
    time.sleep(3)
    stop(process)
    process, client = start(program, directory, mode)
    for queue in range(3):
        client.commit("Billing", "Orders", queue, 10 + queue)
    client.commit("Audit", "Notes", 0, 1)
    client.topic("Gone", 1)
    client.send("Gone", 0, "here again")
    if has_transactions:
        client.half("open", 0)
        client.half("committed", 8)
        client.half("rolled back", 12)
    time.sleep(6)
    stop(process)
    process, client = start(program, directory, mode, more="flushConsumeQueuesPerCheckpoint=1\n" if is_crowded else "")
    client.send("Notes", 0, "last")
    client.commit("Audit", "Notes", 0, 2)
    time.sleep(6)
    if is_crowded:
        crowd(client)
    # A replica that is killed has entries that its saved tables do not contain.
    if mode != "classic":
        client.group("Late", 5)
        client.send("Notes", 0, "last of all")
    stop(process, signal.SIGTERM if mode == "classic" and not is_crowded else signal.SIGKILL)


def write_lite(program, directory, mode):
    keys = "enableLmq=true\nenableMultiDispatch=true\n"
    process, client = start(program, directory, mode, more=keys)
    client.topic("P", 1, attributes="+message.type=LITE")
    client.ask(200, {}, json.dumps(dict(groupName="L", attributes={"+lite.bind.topic": "P"})).encode())
    subscription = dict(action="PARTIAL_ADD", clientId="x", group="L", topic="P", liteTopicSet=["a", "b"])
    client.ask(200071, {}, json.dumps(dict(subscriptionSet=[subscription])).encode())
    for body in ("a0", "a1", "b0"):
        client.send("P", 0, body, {"__LITE_TOPIC": body[0]})
    fields = dict(clientId="x", consumerGroup="L", topic="P", maxMsgNum=2, invisibleTime=1000, pollTime=0)
    popped = client.ask(200070, fields)["extFields"]["popTime"]
    client.ask(200051, dict(consumerGroup="L", topic="P", queueId=0, offset=0, liteTopic="a", extraInfo=f"0 {popped}"))
    client.send("Ready", 0, "sealed", dict(INNER_MULTI_DISPATCH="%LMQ%m"))
    for number in range(2 if mode == "raft" else 0):
        client.send("Large", 0, str(number) * LARGE_BYTES)
    time.sleep(3)
    stop(process)
    process, client = start(program, directory, mode, more=keys)
    client.send("Ready", 0, "unsealed", dict(INNER_MULTI_DISPATCH="%LMQ%m"))
    time.sleep(6)
    stop(process, signal.SIGKILL)


def write_tiered(program: str, directory: str, mode: str, is_paged: bool) -> None:
    keys = f"""messageStorePlugIn=org.apache.rocketmq.tieredstore.TieredMessageStore
tieredBackendServiceProvider=org.apache.rocketmq.tieredstore.provider.PosixFileSegment
tieredStoreFilePath={directory}/store/bucket
fileReservedTime=0
enableLmq=true
enableMultiDispatch=true
"""
    process, client = start(program, directory, mode, more=keys)
    client.topic("Orders", 3)
    client.group("Billing", 7)
    for number in range(30):
        client.send("Orders", number % 3, f"order {number}", dict(KEYS=f"key-{number}", TAGS="new"))
    client.send("Ready", 0, "uploaded", dict(INNER_MULTI_DISPATCH="%LMQ%m"))
    client.commit("Billing", "Orders", 0, 7)
    time.sleep(6)
    for number in range(1_284 if is_paged else 2):
        client.send("Large", 0, str(number % 2) * (LARGE_BYTES if mode == "raft" else 40_000))
    for _ in range(600):
        time.sleep(1)
        client.ask(329, {})
        segments = os.listdir(f"{directory}/store/commitlog")
        if f"{0:020}" not in segments and len(segments) <= 3:
            break
    else:
        process.kill()
        sys.exit("the first segment is not uploaded and deleted")
    client.send("Orders", 0, "order 30")
    time.sleep(6)
    stop(process, signal.SIGKILL)


def write_expired(program: str, directory: str, mode: str) -> None:
    process, client = start(program, directory, mode, more="fileReservedTime=0\n")
    client.topic("Orders", 1)
    client.send("Orders", 0, "expired")
    for number in range(2):
        client.send("Large", 0, str(number) * LARGE_BYTES)
    client.send("Orders", 0, "kept")
    time.sleep(6)
    client.ask(329, {})
    time.sleep(6)
    stop(process, signal.SIGKILL)
    if os.path.exists(f"{directory}/store/commitlog/{0:020}"):
        sys.exit("the first segment is not deleted")


def write_moved(program: str, directory: str, mode: str) -> None:
    if shutil.disk_usage(directory).total > 1 << 30:
        sys.exit(f"{directory} is on a disk of more than 1 GiB, which this would fill: set TMPDIR to a small one")
    process, client = start(program, directory, mode, more="cleanResourceInterval=500\n")
    client.topic("Orders", 1)
    client.group("Billing", 7)
    for body in ("failed", "done"):
        client.send("Orders", 0, body)
    queue = dict(consumerGroup="Billing", topic="Orders", queueId=0)
    fields = dict(queue, maxMsgNums=2, invisibleTime=60_000, pollTime=0, bornTime=int(time.time() * 1000), initMode=0)
    popped = client.ask(200050, fields)["extFields"]
    receipt = f"0 {popped['popTime']} 60000 {popped['reviveQid']} 0 broker-a 0"
    client.ask(200053, dict(queue, offset=0, extraInfo=f"{receipt} 0", invisibleTime=600_000))
    client.ask(200051, dict(queue, offset=1, extraInfo=f"{receipt} 1"))
    for number in range(2):
        client.send("Large", 0, str(number) * (LARGE_BYTES if mode == "raft" else 40_000))
    client.send("Orders", 0, "kept")
    time.sleep(6)
    # A retry moves only when the disk is short of space.
    disk = shutil.disk_usage(directory)
    with open(f"{directory}/ballast", "wb") as file:
        os.posix_fallocate(file.fileno(), 0, disk.total * 87 // 100 - disk.used)
    time.sleep(15)
    stop(process, signal.SIGKILL)
    if os.path.exists(f"{directory}/store/commitlog/{0:020}"):
        sys.exit("the first segment is not deleted")
    print("popped at", popped["popTime"])


def write_passwords(program: str, directory: str, mode: str) -> None:
    """Users with a former password, in the saved tables and in the log after them."""
    for users, how in ((["saved"], signal.SIGTERM), (["logged", "dropped"], signal.SIGKILL)):
        process, client = start(program, directory, mode)
        for user in users:
            client.ask(3001, dict(username=user), b'{"password":"old","userType":"Super"}')
            client.ask(10200, dict(username=user), b'{"password":"new"}')
            if user == "dropped":
                client.ask(10201, dict(username=user))
        stop(process, how)


def write_purged(program: str, directory: str, mode: str) -> None:
    """Topics that were purged and created again. One purge precedes a restart, and the others a kill."""
    for topics, how in ((["Notes"], signal.SIGTERM), (["Orders", "%DLQ%Billing"], signal.SIGKILL)):
        process, client = start(program, directory, mode)
        for topic in topics:
            for age in ("old", "new"):
                client.topic(topic, 1)
                client.send(topic, 0, age, dict(KEYS="order"))
                if topic != "%DLQ%Billing":
                    client.send(topic, 0, f"{age} level", dict(DELAY=18))
                    client.send(topic, 0, f"{age} timer", dict(TIMER_DELAY_SEC=7200, UNIQ_KEY=f"{topic}-{age}"))
                if topic == "Notes":
                    client.half(f"{age} half", 0)
                if age == "old":
                    client.ask(215, dict(topic=topic, purge="true"))
        stop(process, how)
    print("stopped at", int(time.time() * 1000))


def write_restored(program: str, directory: str, mode: str) -> None:
    """Two restores, each with two messages before and after it. A shutdown follows the first, and a kill the second."""

    def change_locks(code: int, owner: str, queues: list[int]) -> None:
        named = [dict(topic="TopicA", brokerName="broker-a", queueId=queue) for queue in queues]
        client.ask(code, {}, json.dumps(dict(consumerGroup="G", clientId=owner, mqSet=named)).encode())

    for run in range(3):
        process, client = start(program, directory, mode)
        for number in range(2):
            client.send("TopicA", 0, f"order {2 * run + number}")
        if run == 2:
            break
        stop(process)
        if mode == "raft":
            subprocess.run([program, "-c", f"{directory}/conf", "--beginNewGroup"], check=True, capture_output=True)
        else:
            with open(f"{directory}/store/origin", "w") as file:
                file.write("restored")
    change_locks(41, "first", [0, 1, 2])
    change_locks(42, "first", [0, 1])
    change_locks(41, "second", [1])
    stop(process, signal.SIGKILL)
    print("stopped at", int(time.time() * 1000))


def write_large(program: str, directory: str, mode: str) -> None:
    keys = "maxMessageSize=16777216\nmappedFileSizeCommitLog=20971520\n"
    process, client = start(program, directory, mode, more=keys)
    for body in ("before", "0" * (6 << 20), "between", "1" * ((16 << 20) - (64 << 10))):
        client.send("Large", 0, body)
    stop(process, signal.SIGKILL)


class Group:
    """Three replicas, at the addresses that they have in the simulated network of the tests."""

    HOSTS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]

    def __init__(self, program: str, directory: str, more: str) -> None:
        # The addresses exist only in a network namespace of this process.
        if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
            sys.exit("cannot create a network namespace: run this as root, or under unshare -r")
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        self.directory = directory
        self.processes: list[subprocess.Popen[bytes]] = []
        peers = ";".join(f"n{number}-{host}:40911" for number, host in enumerate(self.HOSTS))
        for number, host in enumerate(self.HOSTS):
            subprocess.run(["ip", "address", "add", host, "dev", "lo"], check=True)
            with open(f"{directory}/n{number}.conf", "w") as file:
                file.write(f"""brokerName=broker-a
bindAddress={host}
brokerIP1={host}
storePathRootDir={directory}/n{number}
mappedFileSizeCommitLog=5246976
mappedFileSizeConsumeQueue=2000
diskMaxUsedSpaceRatio=95
transactionCheckInterval=3600000
enableDLegerCommitLog=true
dLegerGroup=broker-a
dLegerPeers={peers}
dLegerSelfId=n{number}
preferredLeaderId=n1
{more}""")
            self.processes.append(subprocess.Popen([program, "-c", file.name], cwd=directory))
            atexit.register(self.processes[-1].kill)

    def client(self, number: int) -> Client:
        return Client((self.HOSTS[number], 10911))

    def status(self, number: int) -> dict[str, object]:
        try:
            return json.loads(self.client(number).ask(10101, {})["body"])
        except OSError:
            return {}

    def delete(self, number: int, segments: int) -> bool:
        """Lets the first segments of one replica expire. Returns whether they are deleted."""
        log = f"{self.directory}/n{number}/commitlog"
        expired = [f"{log}/{segment * 5246976:020}" for segment in range(segments)]
        for path in filter(os.path.exists, expired):
            os.utime(path, (0, time.time() - 100 * 3600))
        self.client(number).ask(329, {})
        return not any(map(os.path.exists, expired))


def until(what: str, holds: Callable[[], object]) -> None:
    for _ in range(120):
        if holds():
            return
        time.sleep(1)
    sys.exit(f"timed out waiting until {what}")


def write_group(program: str, directory: str, is_tiered: bool, is_secured: bool) -> None:
    tiered = f"""messageStorePlugIn=org.apache.rocketmq.tieredstore.TieredMessageStore
tieredBackendServiceProvider=org.apache.rocketmq.tieredstore.provider.PosixFileSegment
tieredStoreFilePath={directory}/archive
tieredStoreFileReservedTime=8760
"""
    group = Group(program, directory, (tiered if is_tiered else "") + (SECURED if is_secured else ""))
    until("n1 leads", lambda: group.status(1).get("ready"))
    if is_tiered:
        until("the group has version 4", lambda: group.status(1).get("groupVersion") == 4)
    client = group.client(1)
    if is_secured:
        until("the group has version 7", lambda: group.status(1).get("groupVersion") == 7)
        until("the administrator exists", lambda: client.ask(3004, dict(username=ADMIN), may_fail=True)["code"] == 0)
        client.ask(3001, dict(username="shop"), b'{"password":"shop-secret"}')
        rule = dict(resource="Topic:Shop", actions=["Pub"], decision="Allow")
        acl = dict(subject="User:shop", policies=[dict(policyType="Custom", entries=[rule])])
        client.ask(3006, dict(subject="User:shop"), json.dumps(acl).encode())
    for topic, queues in [("Orders", 3), ("Notes", 1), ("Large", 1), ("Timers", 1)]:
        client.topic(topic, queues)
    client.group("Billing", 7)
    client.group("Audit", 3)
    for segment in range(4):
        client.send("Large", 0, str(segment) * LARGE_BYTES)
        for number in range(segment * 6, segment * 6 + 6):
            client.send("Orders", number % 3, f"order {number}", dict(KEYS=f"key-{number}", TAGS="new"))
        if segment > 0:
            client.send("Timers", 0, f"timer {segment}", dict(TIMER_DELAY_SEC=3600, UNIQ_KEY=f"timer-{segment}"))
            client.send("Timers", 0, f"delayed {segment}", dict(DELAY=18))
            client.half(f"open {segment}", 0)
    client.send("Timers", 0, "delivered", dict(TIMER_DELAY_SEC=2, UNIQ_KEY="delivered"))
    client.half("committed", 8)
    client.half("rolled back", 12)
    client.commit("Audit", "Orders", 0, 1)
    client.commit("Billing", "Orders", 0, 1)
    time.sleep(8)
    for number, segments in enumerate([] if is_secured else [1, 1, 1] if is_tiered else [0, 1, 2]):
        until(f"n{number} has deleted {segments} segments", lambda: group.delete(number, segments))
    if is_tiered:
        objects = f"{directory}/archive/DefaultCluster/broker-a"
        until("three segments are uploaded", lambda: len(os.listdir(f"{objects}/segments")) == 3)
        time.sleep(6)

    # The first replica misses the end of the log.
    how = signal.SIGKILL if is_tiered or is_secured else signal.SIGTERM
    stop(group.processes[0], how)
    for queue in range(3):
        client.commit("Billing", "Orders", queue, 2 + queue)
    client.group("Late", 5)
    client.send("Notes", 0, "last")
    time.sleep(6)
    for number in (2, 1):
        stop(group.processes[number], how)
    if is_tiered:
        os.rename(objects, f"{directory}/bucket")
    with open("/proc/sys/kernel/random/boot_id") as file:
        print("stopped at", int(time.time() * 1000), "with the boot id", file.read().strip())


def blocks(content, size=512):
    """The parts of a file that are not zero."""
    found = []
    for at in range(0, len(content), size):
        part = content[at : at + size]
        if part.strip(b"\0"):
            if found and found[-1][0] + len(found[-1][1]) == at:
                found[-1][1].extend(part)
            else:
                found.append((at, bytearray(part)))
    return found


def pack(root):
    packed = bytearray()
    for directory, _, names in sorted(os.walk(root)):
        for name in sorted(names):
            path = os.path.join(directory, name)
            with open(path, "rb") as file:
                content = file.read()
            found, path = blocks(content), os.path.relpath(path, root).encode()
            packed += struct.pack(">H", len(path)) + path + struct.pack(">QI", len(content), len(found))
            for at, part in found:
                packed += struct.pack(">QI", at, len(part)) + part
    return zlib.compress(bytes(packed), 9)


def main():
    program, mode, out, *more = sys.argv[1:]
    with tempfile.TemporaryDirectory() as directory:
        if mode == "group":
            write_group(os.path.abspath(program), directory, "tiered" in more, "secured" in more)
            os.mkdir(out)
            for part in ["n0", "n1", "n2"] + (["bucket"] if "tiered" in more else []):
                with open(f"{out}/{part}", "wb") as file:
                    file.write(pack(f"{directory}/{part}"))
            return
        if "lite" in more:
            write_lite(os.path.abspath(program), directory, mode)
        elif "tiered" in more:
            write_tiered(os.path.abspath(program), directory, mode, "paged" in more)
        elif "expired" in more:
            write_expired(os.path.abspath(program), directory, mode)
        elif "large" in more:
            write_large(os.path.abspath(program), directory, mode)
        elif "passwords" in more:
            write_passwords(os.path.abspath(program), directory, mode)
        elif "purged" in more:
            write_purged(os.path.abspath(program), directory, mode)
        elif "restored" in more:
            write_restored(os.path.abspath(program), directory, mode)
        elif "moved" in more:
            write_moved(os.path.abspath(program), directory, mode)
        else:
            write(os.path.abspath(program), directory, mode, "transactions" in more, "crowded" in more, "finalized" in more)
        packed = pack(f"{directory}/store")
    with open(out, "wb") as file:
        file.write(packed)
    print(out, len(packed), "bytes")


main()
