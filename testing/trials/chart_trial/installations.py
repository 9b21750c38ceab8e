"""The steps that install releases of their own."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from . import release
from .images import REGISTRY
from .release import ARCHIVE, ON_ONE_NODE, UPGRADE, follow
from .shell import ROOT, expect, expect_refusal, run, wait_for
from .traffic import Traffic

INSTALL = f"helm install mq {ARCHIVE} {ON_ONE_NODE} --set image.registry={REGISTRY}"
RELEASE_0_3_0 = "85c06fc0"
RELEASE_0_6_0 = "2ea79392"
RELEASE_0_7_0 = "4e5d3c29"


def chart_of(commit: str) -> Path:
    run(f"mkdir -p {commit}; git -C {ROOT} archive {commit}:deploy/helm | tar -x -C {commit}")
    return Path(commit, "trireme")


def first_installations() -> None:
    """Each installation follows the last at once, so DNS may still have the former pods' addresses."""
    for number in range(1, 11):
        release.install()
        for name, pod in release.objects("pods").items():
            expect(pod["status"]["containerStatuses"][0]["restartCount"] == 0, f"{name} has restarted")
        print(f"  installation {number} has three voters", flush=True)


@contextmanager
def upgraded_from_previous(chart: str, values: str, has_tls: bool) -> Iterator[Traffic]:
    """Installs the previous images with this commit's chart. Upgrades the chart, and then the images.

    The clients run until the block ends.
    """
    release.package("previous", chart_of(chart))
    run(f"{INSTALL} {values}")
    release.wait_until_healthy()
    traffic = Traffic()
    try:
        traffic.start(has_tls)
        release.package("current")
        with traffic.without_failed_send():
            run(f"{UPGRADE} --set image.tag=previous --wait --timeout 15m")
        with traffic.without_failed_send():
            run(f"{UPGRADE} --set image.tag= --wait --timeout 15m")
        follow("Test the release")
        yield traffic
    finally:
        traffic.stop()
    print(f"  {traffic}")


def previous_release() -> None:
    """Upgrades a release with default values, and then turns on TLS and authentication."""
    release.prepare()
    with upgraded_from_previous(RELEASE_0_7_0, "", has_tls=False) as traffic:
        expect_refusal(f"{UPGRADE} --set tls.existingSecret=mq-tls", "adds tls.existingSecret")
    follow("Secure an existing release")
    release.wait_until_healthy()
    follow("Test the release")
    expect_refusal(f"{UPGRADE} --set tls.existingSecret=", "removes tls.existingSecret")
    for flow in traffic.flows:
        flow.check_stored()


def previous_production() -> None:
    """Upgrades a release with the production values and Secrets of 0.6.0, whose brokers needed tls.config.file."""
    release.prepare(run(f"git -C {ROOT} show {RELEASE_0_6_0}:docs/kubernetes.md"))
    values = f"-f {chart_of(RELEASE_0_6_0)}/values-production.yaml"
    tls_file = r"--set 'broker.config.tls\.config\.file=/etc/rocketmq/tls.properties'"
    with upgraded_from_previous(RELEASE_0_6_0, f"{values} {tls_file}", has_tls=True) as traffic:
        expect_refusal(f"helm upgrade mq {ARCHIVE} -f {release.CHART}/values-production.yaml", "needs the keys tls.crt")
        with traffic.without_failed_send():
            follow("Convert the Secrets of 0.6.0", (ROOT / "CHANGELOG.md").read_text())
    follow("Test the release")


def oldest_chart() -> None:
    """The API server accepts an upgrade and a rollback. No image has this tag, so no server starts."""
    release.prepare()
    old = chart_of(RELEASE_0_3_0)
    run(f"helm install mq {old} --set groups=2,metrics.enabled=true,image.tag=none,image.pullPolicy=Never")
    before = release.uids("statefulsets")
    expect_refusal(f"{UPGRADE} --set groups=1", "would stop broker-1")
    run(f"{UPGRADE}; helm upgrade mq {ARCHIVE} -f {old}/values.yaml --set groups=2,image.pullPolicy=Never")
    run("helm rollback mq 1")
    expect(release.uids("statefulsets") == before, "a StatefulSet was replaced")


def other_values() -> None:
    """The API server admits the objects of values that no other step has. A missing Secret keeps the servers down."""
    extra = {
        "extraEnv": [{"name": "NAMESRV_ADDR", "value": "other:9876"}],
        "extraVolumes": [{"name": "more", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
        "configSecret": "missing",
    }
    values = {
        "serviceAccount": {"create": True, "annotations": {"example.com/role": "mq"}},
        "networkPolicy": {"enabled": True, "clients": [{"namespaceSelector": {"matchLabels": {"team": "shop"}}}]},
        "external": {"host": "mq.example.com"},
    } | dict.fromkeys(["broker", "nameServer", "console"], extra)
    release.prepare()
    run(f"{INSTALL} --set singleNode=false,broker.resources=null -f -", json.dumps(values))
    wait_for("six pods", lambda: len(release.objects("pods")) == 6)
    wait_for("the scheduler to keep the replicas apart", lambda: "anti-affinity" in json.dumps(release.objects("pods")))


STEPS = {
    "previous-release": previous_release,
    "previous-production": previous_production,
    "oldest-chart": oldest_chart,
    "other-values": other_values,
    "first-installations": first_installations,
}
