"""The trials in which a generated cluster gets more Raft groups or a second site."""

import re

from .checks import FIRST_MESSAGE, JAVA, SERVERS, eventually, healthy, refused
from .generated import BEGIN_SENDS, CONSUME, END_SENDS, application, installation
from .manual import Step, follow
from .monitoring import monitoring
from .operating import BACKUP, scheduled_backup

BROKERS = "operate/brokers.md"
SECOND_SITE = "second-site.md"
TAKE_OVER = "operate/take-over.md"

RETIRED = eventually(
    ". /etc/default/trireme; for port in $PORTS; do mqadmin raftStatus -b $HOSTNAME:$port | grep 'is retired' || exit; done"
)
SEND_MORE = f"""
. cluster/application/env
seq -f "$(date +%s)-%g" 40 | tee -a sent | {JAVA} Send
"""
NEW_GROUP_SERVES = [
    Step("the application sends", "workstation", SEND_MORE),
    Step("the new group has messages", "mq0", "mqadmin tail Greetings --exit --json | grep -c broker-b"),
    Step("a consumer gets every message", "workstation", CONSUME),
]
SAMPLE_RETURNS = """
dpkg-deb --fsys-tarfile trireme_*.deb | tar -xO ./etc/trireme/namesrv.conf > /etc/trireme/namesrv.conf
~/mq1/install
grep -x authenticationEnabled=true /etc/trireme/namesrv.conf
"""
EDIT_OPTIONS = """sed -i '/^MQBROKER_OPTIONS=/s/"$/ --set regionId=DefaultRegion"/' /etc/default/mqbroker"""
MERGE_BY_HAND = f"""
grep regionId /etc/default/mqbroker
mv /etc/default/mqbroker.new /etc/default/mqbroker
{EDIT_OPTIONS}
"""


def same_machines() -> list[Step]:
    [add_group] = follow(BROKERS, "Add a Raft group on the same machines")
    conflict = refused(f"\n{add_group.commands}", "delete it: /etc/default/mqbroker.new")
    return [
        *installation(),
        *application(),
        Step("install secures the package's sample again", "mq1", SAMPLE_RETURNS),
        *follow(BROKERS, "Add queues"),
        Step("the operator adds a line", "mq1", "echo TRIREME_LOG=info,openraft=off >> /etc/default/mqbroker"),
        Step("the operator edits a line that has to change", "mq2", EDIT_OPTIONS),
        Step("apply fails until the operator has merged the file", "workstation", conflict * 2),
        Step("the operator merges it", "mq2", MERGE_BY_HAND),
        add_group._replace(where="workstation, under load"),
        Step("the edits are kept", "mq1 and mq2", "grep -E 'TRIREME_LOG|regionId' /etc/default/mqbroker"),
        *monitoring(brokers=6, machines=3),
        *NEW_GROUP_SERVES,
        *(step._replace(where=f"{step.where}, under load") for step in follow(BROKERS, "Remove brokers")),
        Step("the first message is kept", "mq0", FIRST_MESSAGE),
        healthy(),
    ]


def new_machines() -> list[Step]:
    return [
        *installation(),
        *application(),
        *follow(BROKERS, "Add a Raft group on new machines"),
        *NEW_GROUP_SERVES,
        *scheduled_backup("mq1", "broker-a"),
        *scheduled_backup("mq4", "broker-b"),
        healthy(),
        *follow(BROKERS, "Remove brokers"),
        Step("the machines keep their stores", "mq3", "test ! -e /run/mqbroker.pid -a -d /var/lib/trireme/broker-b"),
    ]


def second_site() -> list[Step]:
    names, *blocks = follow(SECOND_SITE, "Move to the other site", "Record the new roles")
    exchanged = re.sub(r"\b(old|new)(?=_\w+=)", lambda found: "new" if found[1] == "old" else "old", names.commands)
    moves = [
        Step(block.title, "workstation, under load", variables + block.commands)
        for variables in (names.commands, exchanged)
        for block in blocks
    ]
    return [
        *installation(),
        *application(),
        *follow("operations.md", "Change a setting"),
        *follow(SECOND_SITE, "Add standbys"),
        Step("the changed setting is kept", SERVERS, "grep -x fileReservedTime=+96 /etc/trireme/broker-a.conf"),
        Step("a standby reports its lag", "mq0", "mqadmin raftStatus -b mq3:10911 | grep '^#Lag'"),
        *monitoring(brokers=6, machines=6),
        *follow(BACKUP, "Back up"),
        Step("the standbys stop", "mq3, mq4 and mq5", "systemctl stop mqbroker"),
        *follow(BACKUP, "Restore", "Add the standbys again"),
        Step("there are three standbys", "mq0", "mqadmin raftStatus -b mq0:10911 | grep -c ' standby ' | grep -x 3"),
        *follow(SECOND_SITE, "Rehearse a take-over"),
        Step("a producer begins", "workstation", BEGIN_SENDS),
        *moves,
        Step("the producer ends", "workstation", END_SENDS),
        Step("the standby catches up", "mq3", "mqadmin waitForReplica -b mq3:10911"),
        *follow(TAKE_OVER, "Disaster recovery: take over at the second site", "Begin new Raft groups"),
        Step("the other standbys retire", "mq4 and mq5", RETIRED),
        *follow(TAKE_OVER, "Add the other replicas"),
        Step("the application sends to the second site", "workstation", SEND_MORE),
        Step("a consumer gets every message", "workstation", CONSUME),
        Step("the old site returns, and retires", SERVERS, f"systemctl start mqnamesrv mqbroker{RETIRED}"),
        *follow(TAKE_OVER, "Rescue what only the old site has"),
        Step("messages are rescued", SERVERS, "grep first-order rescued.json"),
        *follow(TAKE_OVER, "Make the old site the standby"),
        healthy("mq3"),
    ]
