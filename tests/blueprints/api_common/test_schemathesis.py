"""Fuzz the API from its OpenAPI document and check that every response is documented."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, assume, given
from hypothesis import settings as hypothesis_settings
from hypothesis.errors import Unsatisfiable
from schemathesis import GenerationMode
from schemathesis.core import NotSet
from schemathesis.specs.openapi.checks import negative_data_rejection, positive_data_acceptance

from app import create_app
from blueprints.public.openapi import get_document
from restante.permissions.scopes import TenantScope
from restante_server.config import Settings
from tests.support.databases.per_worker import create_with_tables
from tests.support.serving import SECRET_KEY
from tests.support.world import Caller, World, open_world, verbs

pytestmark = pytest.mark.slow

_app = create_app(Settings(database_url="sqlite:////nowhere/none.db", secret_key=SECRET_KEY))
with _app.app_context():
    DOCUMENT = get_document(_app)
LABELS = [
    f"{method.upper()} {path}"
    for path, methods in DOCUMENT["paths"].items()
    for method in methods
    # Streams never end, so they are tested separately.
    if not path.endswith("/subscribe")
]


class SeededWorld(NamedTuple):
    """The application, callers and events under test."""

    world: World
    alice: Caller
    admin: Caller
    spare: Caller
    administered: Caller
    events: list[str]


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeededWorld]:
    """Create an agent with events in several states. Admin routes use a separate tenant."""
    url, engine = create_with_tables(
        "sqlite", "schemathesis", tmp_path_factory.mktemp("schemathesis")
    )
    with open_world(url, {}) as world:
        alice = world.agent("acme", "alice", verbs("main"))
        events = [alice.publish(alice)[0]["event_id"] for _ in range(20)]
        events.append(alice.publish(alice, delay_seconds=3600)[0]["event_id"])
        for event in alice.claim(limit=6)[:2]:
            alice.post(
                f"A/inbox/{event['event_id']}/ack", {"claim_generation": 1, "result": {"ok": True}}
            )
        world.tenant("staff", "main")
        admin = world.service("staff", "admin", list(TenantScope))
        spare = world.service("staff", "spare", [TenantScope.AUDIT_READ])
        administered = world.agent("staff", "administered", verbs("main"))
        yield SeededWorld(world, alice, admin, spare, administered, events)
    engine.dispose()


@pytest.fixture(scope="module")
def schema(served: SeededWorld) -> Any:
    return schemathesis.openapi.from_wsgi("/api/v1/openapi.json", served.world.app)


def choose_modes(label: str) -> list[GenerationMode]:
    """Leave out the long search for invalid input if the only input is free text in the path."""
    method, _, path = label.partition(" ")
    operation = DOCUMENT["paths"][path][method.lower()]
    can_be_invalid = "requestBody" in operation or any(
        parameter.get("in") != "path" or parameter["schema"] != {"type": "string"}
        for parameter in operation.get("parameters", [])
    )
    return list(GenerationMode) if can_be_invalid else [GenerationMode.POSITIVE]


@pytest.mark.long_simulation(reason="fuzzes every endpoint")
@pytest.mark.parametrize(
    ("label", "mode"), [(label, mode) for label in LABELS for mode in choose_modes(label)]
)
def test_every_response_is_documented(
    served: SeededWorld, schema: Any, label: str, mode: GenerationMode
) -> None:
    method, _, path = label.partition(" ")
    operation = schema[path][method]
    chance = random.Random(label)

    @hypothesis_settings(
        max_examples=12,
        deadline=None,
        derandomize=True,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(case=operation.as_strategy(generation_mode=mode))
    def check(case: Any) -> None:
        steer(case, served, chance)
        assume(not is_another_path(path, case.path_parameters))
        response = case.call()
        # Valid data can still be rejected because of server state (410, 422).
        case.validate_response(
            response, excluded_checks=[positive_data_acceptance, negative_data_rejection]
        )
        # Omitting an optional body is valid.
        is_wrong = mode is GenerationMode.NEGATIVE and not isinstance(case.body, NotSet)
        if is_wrong and path.startswith("/api/v1"):
            assert response.status_code not in (201, 202), response.text

    try:
        check()
    except Unsatisfiable:
        # The operation has no body or constrained parameter to make invalid.
        assert mode is GenerationMode.NEGATIVE
        assert "requestBody" not in operation.definition.raw


def is_another_path(path: str, parameters: dict[str, Any]) -> bool:
    """Tell whether a value spells a path of its own, which is matched first (OpenAPI 3.1, 4.8.8.1)."""
    spelt = {path.replace(f"{{{name}}}", str(value)) for name, value in parameters.items()}
    return any(one in DOCUMENT["paths"] for one in spelt - {path})


def test_is_another_path_matches_only_other_operations() -> None:
    path = "/api/v1/agents/{agent_id}/inbox/{event_id}"
    assert is_another_path(path, {"agent_id": "a", "event_id": "turn"})
    assert not is_another_path(path, {"agent_id": "turn", "event_id": "turned"})
    assert not is_another_path(f"{path}/ack", {"agent_id": "a", "event_id": "turn"})


def steer(case: Any, served: SeededWorld, chance: random.Random) -> None:
    """Use existing ids most of the time, to get past 404, and disable long polling."""
    if "agent_id" in case.path_parameters and chance.random() < 0.9:
        administered = case.path.startswith("/api/v1/admin/")
        agent = served.administered if administered else served.alice
        case.path_parameters["agent_id"] = agent.id
    if "service_id" in case.path_parameters and chance.random() < 0.8:
        case.path_parameters["service_id"] = served.spare.id
    if "slug" in case.path_parameters and chance.random() < 0.8:
        case.path_parameters["slug"] = "main"
    if "event_id" in case.path_parameters and chance.random() < 0.8:
        case.path_parameters["event_id"] = chance.choice(served.events)
    case.headers = dict(case.headers or {})
    if not case.path.startswith("/oauth"):
        caller = served.admin if case.path.startswith("/api/v1/admin/") else served.alice
        case.headers["Authorization"] = f"Bearer {caller.token}"
    for overrides in (case.query, case.body):
        if isinstance(overrides, dict) and type(overrides.get("wait_seconds")) in (int, float, str):
            overrides["wait_seconds"] = 0


def test_every_stream_error_is_documented(served: SeededWorld) -> None:
    """A stream that opens has no end, so requests are made by hand here."""
    world, alice = served.world, served.alice
    claimer = world.agent("acme", "claimer", verbs("main", "claim"))
    stranger = Caller(world.client, alice.id, "", claimer.token)
    world.state.hub.drain()
    responses = [
        world.client.get(alice.address("A/subscribe")),
        alice.get("A/subscribe?access_token=x"),
        claimer.get("A/subscribe"),
        stranger.get("A/subscribe"),
        alice.get("A/subscribe?after_cursor=-1"),
        alice.get("A/subscribe?ticket=x"),
        world.client.get(alice.address("A/subscribe?ticket=x")),
        alice.get("A/subscribe"),
    ]
    assert [response.status_code for response in responses] == [
        401,
        400,
        403,
        404,
        422,
        400,
        401,
        503,
    ]
    documented = DOCUMENT["paths"]["/api/v1/agents/{agent_id}/subscribe"]["get"]["responses"]
    for response in responses:
        name = documented[str(response.status_code)]["$ref"].rpartition("/")[2]
        content = DOCUMENT["components"]["responses"][name]["content"]
        examples = content["application/problem+json"]["examples"]
        assert response.json["type"].removeprefix("/problems/") in examples
