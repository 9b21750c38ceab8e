"""The trials of the clusters that `mqadmin initCluster` writes."""

from . import operating
from .checks import FIRST_MESSAGE, JAVA, SERVERS, eventually, healthy
from .machines import SUBNET, VIRTUAL_IP
from .manual import Step, follow, on

INSTALL = "deploy/install.md"
OPTIONS = "deploy/generated-files.md"
COMMANDS_MAX = 4

HAS_ADDRESS = f"ip -4 address | grep -w {VIRTUAL_IP}"
REFUSALS = """
refused() { if ROCKETMQ_HOME=stranger mqadmin "${@:2}" &> said; then exit 1; fi; cat said; grep -E "$1" said; }
. cluster/application/env
cp -r cluster/admin stranger
rm stranger/conf/tools.yml
refused 'username cannot be null' sendMessage -t Greetings -p unsigned
printf 'accessKey: example\nsecretKey: wrong\n' > stranger/conf/tools.yml
refused signature sendMessage -t Greetings -p wrong
sed -i "s/wrong/$MQ_PASSWORD/" stranger/conf/tools.yml
refused 'no permission' sendMessage -t orders -p forbidden
ROCKETMQ_HOME=stranger mqadmin sendMessage -t Greetings -p allowed
sed -i /^caFile/d stranger/conf/mqadmin.properties
refused 'closed|reset' sendMessage -t Greetings -p plain
"""
# The producer ends with 0 only if every line was acknowledged.
BEGIN_SENDS = f"""
. cluster/application/env
numbers() {{ for ((n = 0; ; n++)); do echo $n; [ ! -e enough ] || break; sleep 0.05; done; echo last; }}
(set +e; numbers | tee sent | {JAVA} Send; echo $? > status) &> sends.log < /dev/null &
ROCKETMQ_HOME=cluster/admin timeout 120 sh -c 'until mqadmin tail Greetings --exit | grep -x 100; do sleep 1; done'
"""
END_SENDS = """
touch enough
timeout 180 sh -c 'until [ -s status ]; do sleep 1; done' || true
cat sends.log
grep -x 0 status
"""
CONSUME = f"""
. cluster/application/env
echo hello >> sent
touch received
{JAVA} Consume > received 2> consumer.log &
trap "kill $!" EXIT
timeout 180 sh -c 'while grep -qvxFf received sent; do sleep 1; done'
wc -l sent received
"""
NO_RESCUE_USER = """
for name in broker-a broker-b broker-c; do mqadmin listUser -b $name; done > users
! grep rescue users
"""
PATIENT = """
printf '%s\\n' mappedFileSizeCommitLog=8388608 raftElectionTimeoutMin=4000 raftElectionTimeoutMax=8000 preferredLeaderIds= |
    tee -a cluster/*/etc/trireme/broker-a.conf
"""
UPGRADE_FROM_ARCHIVE = """
mkdir next && tar -xzf trireme-*.tar.gz -C next
echo next >> next/*/lib/trireme/mqlocal
tar -C next -I 'gzip -1' -cf next.tar.gz $(ls next)
cluster/apply --package next.tar.gz
"""
ALL_STORED = """
ROCKETMQ_HOME=cluster/admin mqadmin tail Greetings --exit > stored
! grep -vxFf stored sent
"""


def consoles() -> list[Step]:
    """Users from the directory and from two machines reach every console, and outlast a machine."""
    users = "/etc/trireme/console-users.properties"
    names = f"sed -n 's/^\\([a-z]*\\) *=.*/\\1/p' {users} | sort | xargs | grep -x 'ann bob operator support'"
    return [
        Step("the operator adds a user", "mq0", f"echo 'ann = first' >> {users}"),
        Step("the operator adds another", "mq2", f"echo bob=second,1 >> {users}"),
        Step("the operator stops a console", "mq1", "systemctl disable --now mqconsole"),
        *follow("operate/console.md", "Add a user"),
        Step("that console stays stopped", "mq1", "! systemctl is-active mqconsole"),
        Step("the machine has all users", "mq1", names),
        Step("the first machine is lost", "mq0", "", loses_machine=True),
        *on("mq0", follow(OPTIONS, "Install from the archive")[:1]),
        Step("the others forget its network card", "workstation, mq1 and mq2", "ip neigh flush all"),
        Step("it is replaced", "workstation", "mqadmin initCluster --out cluster\ncluster/apply --yes --archive /opt/trireme"),
        Step("the console runs with all users", "mq0 and mq2", f"mqconsole -c /etc/trireme/console.conf --health\n{names}"),
    ]


def refused_installation(edit: str, reason: str) -> Step:
    """The script of mq1, with other values than this machine needs."""
    commands = f"sed '{edit}' ~/mq1/install > ~/mq1/wrong\n(! bash ~/mq1/wrong 2>&1) | grep '{reason}'"
    return Step(f"the script refuses: {reason}", "mq1", commands)


def orders() -> list[Step]:
    return [
        *follow("deploy/users.md"),
        Step("the first order", "mq0", "mqadmin sendMessage -t orders -k order-1 -p first-order"),
    ]


def application() -> list[Step]:
    return [*follow(INSTALL, "Send a message from Java"), *orders()]


def installation() -> list[Step]:
    steps = follow(INSTALL, "Install the package", "Write the files", "Start the servers", "Check the cluster")
    count = sum(len(step.commands.splitlines()) for step in steps)
    assert count <= COMMANDS_MAX, f"the installation takes {count} commands"
    return steps


def power_cut() -> list[Step]:
    """The machine that leads and has the address is lost for good, while a Java producer sends."""
    return [
        Step("the others give the address up", "mq1 and mq2", "systemctl stop keepalived"),
        Step("the preferred leader gets the address", "mq0", eventually(HAS_ADDRESS)),
        Step("the others may take it again", "mq1 and mq2", "systemctl start keepalived"),
        Step("a producer begins", "workstation", BEGIN_SENDS),
        Step("the machine leads", "mq0", eventually("mqadmin raftStatus -b mq0:10911 | grep -i ^.Role.*leader")),
        Step("it has the address", "mq0", HAS_ADDRESS),
        Step("it loses power", "mq0", "", loses_machine=True),
        Step("the producer ends", "workstation", END_SENDS),
        Step("a consumer gets every message", "workstation", CONSUME),
    ]


def install() -> list[Step]:
    """The shortest installation. No step depends on how fast the machine is."""
    unpack, apply = follow(OPTIONS, "Install from the archive")
    send = "mqadmin sendMessage -t Greetings -p hello"
    return [
        *on(f"workstation, {SERVERS}", [unpack]),
        Step("mqadmin is in the path", "workstation", "ln -sf /opt/trireme/bin/mq* /usr/bin"),
        Step("the files are written", "workstation", "mqadmin initCluster --hosts mq0,mq1,mq2 --out cluster"),
        Step("the brokers bear a busy machine", "workstation", PATIENT),
        Step("the owner keeps a copy", "workstation", "cp -a cluster safe"),
        apply,
        Step("a message is sent", "mq1", eventually(send)),
        Step("it is stored", "mq2", eventually("mqadmin tail Greetings --exit | grep -x hello")),
        Step("the owner deletes a user", "mq0", "mqadmin deleteUser -b broker-a -u example"),
        Step("the copy renews the certificates", "workstation", "mqadmin initCluster --out safe\nsafe/apply --yes"),
        Step("the user stays deleted", "mq0", "mqadmin listUser -b broker-a > users\n! grep ^example users"),
        Step("the copy is the newest directory now", "workstation", "rm -r cluster\nmv safe cluster"),
        *consoles(),
    ]


def virtual_ip() -> list[Step]:
    return [
        *installation(),
        Step("eight ports are open beside SSH", SERVERS, "ss -Hltn; test $(ss -Hltn | wc -l) = 9"),
        refused_installation("s/^host=.*/host=mq0/", "this machine is mq1"),
        refused_installation("s/^identity=.*/identity=other/", "these files are for other"),
        refused_installation(f"s/{VIRTUAL_IP}/{SUBNET}.3/", "is the address of mq2"),
        *application(),
        *operating.consumer_groups(),
        *operating.settings_and_keys(),
        *power_cut(),
        *operating.same_name("mq0"),
        healthy(),
        *operating.restarts(),
        Step(
            "the backup gets offsets",
            "mq0",
            "mqadmin updateSubGroup -g billing\nmqadmin resetOffsetByTime -g billing -t orders -s end",
        ),
        *operating.backup_and_restore(),
        *operating.restore_drill(),
        *operating.lost_machines(),
        Step("every message is still stored", "workstation", ALL_STORED),
        Step("clients need a password, a permission and TLS", "workstation", REFUSALS),
    ]


def load_balancer() -> list[Step]:
    """The same commands must fit three Raft groups, the archive and another data directory."""
    return [
        *on("workstation", follow(INSTALL, "Install the package")),
        *follow(OPTIONS, "Use a load balancer", "Install from the archive"),
        *follow(INSTALL, "Check the cluster"),
        Step("the script can run again", "workstation", "cluster/admin/create-example"),
        *application(),
        *follow("deploy/balancer.md", "Reload it"),
        Step("another archive is installed", "workstation, under load", UPGRADE_FROM_ARCHIVE),
        Step("the broker runs its program", SERVERS, "tail -c 5 /proc/$(cat /run/mqbroker.pid)/exe | grep -x next"),
        *operating.backup_and_restore(changes_passwords=True),
        Step("the temporary user is gone", "mq0", NO_RESCUE_USER),
        Step("the stores are marked", "mq2", "touch /data/mq/broker-{a,b,c}/mark"),
        *follow(operating.REPLACE, "A lost disk"),
        Step("the stores are new", "mq2", "! compgen -G '/data/mq/*/mark'"),
        Step("the first message is kept", "mq2", FIRST_MESSAGE),
    ]
