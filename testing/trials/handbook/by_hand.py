"""The trial of a cluster that is configured by hand."""

import re

from .checks import FIRST_MESSAGE, NEW_CERTIFICATE, SERVERS, refused
from .growth import RETIRED, TAKE_OVER
from .manual import Step, follow, on

PAGE = "deploy/by-hand.md"


def serves(title: str, host: str) -> Step:
    commands = f"""
for port in 10911 10921 10931; do mqadmin waitForReplica -b {host}:$port; done
for name in broker-a broker-b broker-c; do mqadmin sendMessage -t orders -b $name -i 0 -p after | grep SEND_OK; done
{FIRST_MESSAGE}
"""
    return Step(title, "mq5", commands)


def at_other_site(step: Step) -> Step:
    """The step with the machines and replicas of the two sites exchanged."""

    def exchanged(text: str) -> str:
        return re.sub(r"\b(mq|n)([0-5])\b", lambda found: f"{found[1]}{(int(found[2]) + 3) % 6}", text)

    return Step(f"{step.title}, at the other site", exchanged(step.where), exchanged(step.commands))


def second_site() -> list[Step]:
    standbys = "mq3, mq4 and mq5"
    issue, install = map(at_other_site, follow(PAGE, "Issue certificates"))
    return [
        *on(standbys, follow(PAGE, "Install the package")),
        issue._replace(where="mq0"),
        install._replace(where=standbys),
        *follow(PAGE, "Add a second site"),
        *follow(TAKE_OVER, "Disaster recovery: take over at the second site", "Begin new Raft groups"),
        *follow(PAGE, "Switch the balancer"),
        Step("the other standbys retire", "mq4 and mq5", RETIRED),
        *follow(TAKE_OVER, "Add the other replicas"),
        serves("the second site serves", "lb"),
        *follow(PAGE, "Make the old site the standby", "Grow to five voters"),
        Step("one of three sites is lost", "mq3 and mq4", "ip link set eth0 down"),
        serves("the other two serve", "lb"),
        Step("the site returns", "mq3 and mq4", "ip link set eth0 up"),
    ]


def by_hand() -> list[Step]:
    unsigned = refused("ROCKETMQ_HOME=/nonexistent mqadmin sendMessage -t orders -p x", "username cannot be null")
    plain = refused("JAVA_OPT=-Dtls.config.file= mqadmin clusterList", "closed|reset")
    return [
        *follow(PAGE, "Install the package", "Configure", "Start", "Start the balancer", "Sign requests"),
        *follow("deploy/users.md"),
        *follow(PAGE, "Refuse requests without a user"),
        Step("a send without a user is refused", "mq0", unsigned),
        *follow(PAGE, "Create a certificate authority", "Issue certificates"),
        *follow(PAGE, "Connect with TLS", "Refuse plain connections"),
        Step("a client without TLS is refused", "mq0", plain),
        Step("a health check needs no TLS settings", "mq0", "JAVA_OPT=-Dtls.config.file= mqadmin ready -a mq0:10911"),
        *follow("operate/console.md", "Configure the console by hand"),
        Step("the console is healthy", "mq0", "mqconsole -c /etc/trireme/console.conf --health"),
        *follow(PAGE, "Issue certificates"),
        Step("the new certificate is in use", "mq0, then on mq1, then on mq2", NEW_CERTIFICATE),
        *follow("operate/replace-a-machine.md", "A lost disk"),
        Step("the first message is kept", SERVERS, FIRST_MESSAGE),
        *second_site(),
    ]
