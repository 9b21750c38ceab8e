"""The package on the oldest Python that it supports. shop.yaml is the file in examples/resources."""

import platform
from datetime import timedelta

import pytest
from trireme_testkit import Group, Topic, Trireme, TriremeError


@pytest.mark.trireme(replicas=3, resources="shop.yaml", topics=["Orders"], groups=["audit"])
def test_every_command_works(trireme: Trireme) -> None:
    assert platform.python_version().startswith("3.9.")
    assert trireme.password("shop")
    trireme.create_topic(Topic("Reminders", "DELAY"))
    trireme.create_group(Group("mail"))
    trireme.advance_clock(timedelta(minutes=30))
    trireme.kill_leader()
    with pytest.raises(TriremeError, match="no spaces"):
        trireme.create_group("no spaces")
