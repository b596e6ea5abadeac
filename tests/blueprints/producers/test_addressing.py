"""Test agent names as recipients, and the list of projects that a producer may publish in."""

from __future__ import annotations

from typing import Any

import pytest

from restante.errors import RecipientRefused
from tests.support.databases.per_worker import TestDatabase
from tests.support.world import Caller, World, verbs

ONCE = {"Idempotency-Key": "once"}


@pytest.fixture(autouse=True)
def tenants(world: World, database: TestDatabase) -> None:
    world.tenant("shop", "main", "other")
    world.tenant("rival", "main")


@pytest.fixture
def mailer(world: World) -> Caller:
    return world.agent("shop", "mailer", verbs("main"))


def message(*recipients: str, **fields: Any) -> dict[str, Any]:
    return {"recipients": recipients, "project": "main", "type": "t", "payload": {}, **fields}


def test_names_resolve_to_ids_in_recipients_and_reply_to(world: World, mailer: Caller) -> None:
    long_name = "é" * 190
    other = world.agent("shop", long_name, verbs("main"))
    response = mailer.post("events", message(long_name, mailer.id, reply_to="mailer"))
    assert [event["recipient_id"] for event in response.json["events"]] == [other.id, mailer.id]
    assert other.claim()[0]["reply_to"] == mailer.id


def test_turn_publishes_to_a_name(mailer: Caller) -> None:
    response = mailer.post("A/inbox/turn", {"publish": [message("mailer")]}, headers=ONCE)
    assert response.json["publish"][0]["recipient_id"] == mailer.id


@pytest.mark.parametrize("name", ["unknown", "hidden", "foreign", "service", "Mailer", "mailer "])
def test_unreachable_names_get_the_same_error_without_an_id(
    world: World, mailer: Caller, name: str
) -> None:
    world.agent("shop", "hidden", verbs("other"))
    world.agent("rival", "foreign", verbs("main"))
    world.service("shop", "service", ["tenant:events:publish"])
    response = mailer.post("events", message("mailer", name))
    assert (response.status_code, response.json["recipients"]) == (422, [name])
    assert response.json["detail"] == RecipientRefused.default_detail()
    assert "agt_" not in response.text
    turn = mailer.post("A/inbox/turn", {"publish": [message(name)]}, headers=ONCE)
    assert turn.json["failures"][0]["problem"]["recipients"] == [name]
    assert mailer.claim() == []


def test_missing_scope_is_reported_before_an_unknown_name(mailer: Caller) -> None:
    assert mailer.post("events", message("unknown", project="other")).status_code == 403


def test_name_and_id_of_one_agent_count_as_a_duplicate(mailer: Caller) -> None:
    response = mailer.post("events", message("mailer", mailer.id))
    assert (response.status_code, response.json["errors"][0]["pointer"]) == (422, "/recipients")


def test_publishable_projects_follow_the_grants(world: World, mailer: Caller) -> None:
    def projects(caller: Caller) -> list[str]:
        return list(caller.get("publishable-projects").json["projects"])

    assert projects(world.narrowed(mailer, ["agent:main:read"])) == ["main"]
    assert projects(world.agent("shop", "reader", ["agent:main:read"])) == []
    assert projects(world.service("shop", "all", ["tenant:events:publish"])) == ["main", "other"]
