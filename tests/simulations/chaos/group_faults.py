"""Cluster faults: kill, partition or replace a member, then bring it back."""

from __future__ import annotations

import random
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tests.simulations.chaos.proxy import NetworkFault
from tests.simulations.chaos.socket_owner import opened_by
from tests.simulations.chaos.system import SystemUnderTest
from tests.support.databases.group import Group
from tests.support.databases.servers import DatabaseServer
from tests.support.waiting import wait_until

CHOOSING_SECONDS = 60.0
MEMBERS = "SELECT 1 FROM performance_schema.replication_group_members"
Fault = Callable[[SystemUnderTest, random.Random], Iterator[None]]


def _group(system: SystemUnderTest) -> Group:
    assert system.storage.group is not None
    return system.storage.group


def primary_killed(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """Kill the primary, wait for an election, and rejoin it."""
    group = _group(system)
    member = group.primary()
    member.kill()
    yield
    group.primary()
    group.bring_back(member)


def primary_terminated(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """Stop the primary gracefully, as for an upgrade."""
    group = _group(system)
    member = group.primary()
    member.stop()
    yield
    group.primary()
    group.bring_back(member)


def primary_changed(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """Another is made primary by hand; the one before goes on, and takes no writes.

    The group waits for every open transaction, and with it for a snapshot that is held: it is let go.
    """
    system.snapshot.close()
    group = _group(system)
    ((name,),) = group.secondary().execute("SELECT @@server_uuid")
    group.primary().execute(f"SELECT group_replication_set_as_primary('{name}')")
    yield


def primary_stopped(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """Pause the primary for less than the failure detection timeout."""
    process = _group(system).primary().process
    process.signal(signal.SIGSTOP)
    yield
    process.signal(signal.SIGCONT)


def secondary_killed(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """Kill a secondary and rejoin it."""
    group = _group(system)
    member = group.secondary()
    member.kill()
    yield
    group.bring_back(member)


def primary_cut_off(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """Partition the primary until another is elected. Clients still reach all members."""
    group = _group(system)
    member = group.primary()
    with _apart(system, member):
        yield
        _until(lambda: group.has_primary_besides(member), "the other members to elect a primary")


def primary_briefly_cut_off(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """Partition the primary for less than the failure detection timeout."""
    with _apart(system, _group(system).primary()):
        yield


def secondary_cut_off(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """Partition a secondary until it is expelled."""
    group = _group(system)
    member = group.secondary()
    with _apart(system, member):
        yield
        _until(
            lambda: len(group.primary().execute(MEMBERS)) < len(group.members),
            "the cluster to expel the secondary",
        )


@contextmanager
def _apart(system: SystemUnderTest, member: DatabaseServer) -> Iterator[None]:
    """Block all traffic between this member and the others, then heal the cluster."""
    group = _group(system)
    from_it = opened_by(member.process.pid)
    for other, proxy in zip(group.members, system.storage.between, strict=True):
        if other is member:
            proxy.trouble(NetworkFault.PARTITION)
        else:
            proxy.trouble(NetworkFault.PARTITION, from_it)
    yield
    for proxy in system.storage.between:
        proxy.heal()
    group.wait_until_whole(rejoining=member)


def _until(is_so: Callable[[], bool], what: str) -> None:
    wait_until(is_so, what, timeout_seconds=CHOOSING_SECONDS)


IN_A_GROUP: dict[str, Fault] = {
    "primary killed": primary_killed,
    "primary terminated": primary_terminated,
    "primary changed": primary_changed,
    "primary stopped": primary_stopped,
    "secondary killed": secondary_killed,
    "primary cut off": primary_cut_off,
    "primary briefly cut off": primary_briefly_cut_off,
    "secondary cut off": secondary_cut_off,
}
