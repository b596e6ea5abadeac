"""An error message states each cause once, and ends with the problem type."""

from __future__ import annotations

import pytest

from restante_agent._internal.http import Request, parse_json_body
from restante_agent.errors import (
    ApiError,
    Problem,
    RecipientRefused,
    StaleClaim,
    TurnConflict,
    ValidationFailed,
)
from restante_agent.resources.base import Call
from tests.sdk.python.real_server import SdkServer


@pytest.mark.parametrize(
    ("kind", "fields", "message"),
    [
        (StaleClaim, {"reason": "reclaimed", "current_generation": 2}, "No. [slug]"),
        (
            RecipientRefused,
            {"recipients": ["agt_1", "agt_2"]},
            "No. Recipients: agt_1, agt_2. [slug]",
        ),
        (ValidationFailed, {}, "No. [slug]"),
        (
            ValidationFailed,
            {
                "errors": [
                    {"pointer": "/a", "detail": "is required"},
                    {"pointer": "/b", "detail": "is too long."},
                ]
            },
            "No. /a is required. /b is too long. [slug]",
        ),
        (
            TurnConflict,
            {"failures": [{"part": "memory", "index": 0, "problem": {"detail": "It changed."}}]},
            "No. memory[0]: It changed. [slug]",
        ),
    ],
)
def test_message_adds_only_causes_that_the_detail_lacks(
    kind: type[ApiError], fields: dict[str, object], message: str
) -> None:
    assert str(kind(Problem("slug", 409, detail="No.", fields=fields))) == message


@pytest.mark.slow
@pytest.mark.parametrize(("query", "body"), [("", {"later": 1}), ("?later=1", {})])
def test_unknown_field_names_the_order_of_upgrades(
    real_server: SdkServer, query: str, body: dict[str, int]
) -> None:
    request = Request(method="POST", path=f"/api/v1/agents/me/inbox/claim{query}", body=body)
    with real_server.agent().client() as client, pytest.raises(ValidationFailed) as caught:
        client.perform(Call(request, parse_json_body))
    assert "the server is older than this SDK. Upgrade the server first" in str(caught.value)
    assert "spelling" not in str(caught.value)
