"""A call with a claim ID restores only a lease that ended because its consumer exited."""

from __future__ import annotations

import pytest

from restante.context import MAX_CLAIM_SECONDS
from tests.blueprints.support.mcp_model import ToolCaller
from tests.support.world import Caller, World

pytestmark = pytest.mark.usefixtures("database")

NEXT_PROXY = f"consumer=second&claim_id={'c' * 16}"


@pytest.mark.parametrize(
    ("held_seconds", "released_seconds", "expires_in_seconds", "reason"),
    [
        (0, 3600, None, None),
        (0, 3600, 600, "(expired)"),
        (3600, 3600, None, "(lease_expired)"),
        (0, MAX_CLAIM_SECONDS, None, "(released)"),
    ],
)
def test_deadlines_limit_the_restoration(
    world: World,
    alice: Caller,
    *,
    held_seconds: int,
    released_seconds: int,
    expires_in_seconds: int | None,
    reason: str | None,
) -> None:
    alice.publish(alice, expires_in_seconds=expires_in_seconds, ordering_key="k")
    lease = ToolCaller(alice, "consumer=first").claim()["lease"]
    world.pass_time(held_seconds)
    alice.signed_in("granted").post("A/inbox/release", {"consumer": "first"})
    world.pass_time(released_seconds)
    result = ToolCaller(alice.signed_in("granted"), NEXT_PROXY).call("ack", lease=lease)
    assert result.get("error") == (reason and f"The lease has ended {reason}.")


def test_assignment_completes_after_a_restoration(alice: Caller, bob: Caller) -> None:
    assignment = bob.post("assignments", {"candidates": [alice.id], "payload": {}}).json
    lease = ToolCaller(alice, "consumer=first").claim()["lease"]
    alice.post("A/inbox/release", {"consumer": "first"})
    ToolCaller(alice, NEXT_PROXY).ok("ack", lease=lease)
    assert bob.get(f"assignments/{assignment['assignment_id']}").json["state"] == "completed"
