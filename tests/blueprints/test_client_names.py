"""Agents and services of a tenant cannot share a name."""

from __future__ import annotations

import pytest
from sqlalchemy import update

from restante.errors import ValidationFailed
from restante.models.accounts import Client
from tests.support.world import Caller, World, verbs


@pytest.mark.usefixtures("alice", "ci")
def test_name_of_the_other_kind_is_refused(world: World) -> None:
    with pytest.raises(ValidationFailed) as refused:
        world.agent("acme", "ci", verbs("main"))
    assert "a service named 'ci'" in refused.value.members["errors"][0]["detail"]
    with pytest.raises(ValidationFailed) as refused:
        world.service("acme", "alice", ["tenant:events:publish"])
    assert "an agent named 'alice'" in refused.value.members["errors"][0]["detail"]


def test_existing_pair_keeps_working(world: World, alice: Caller, ci: Caller) -> None:
    world.state.database.run(lambda s: s.execute(update(Client).values(name="twin")))
    world.narrowed(ci, ["tenant:events:publish"]).publish(recipients=["twin"])
    assert len(world.narrowed(alice, verbs("main")).claim()) == 1
