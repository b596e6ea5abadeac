"""The JSON-RPC and HTTP layers of `POST /mcp`."""

from __future__ import annotations

import pytest
from mcp_types.methods import validate_server_result

from tests.blueprints.support.mcp import VERSIONS, send
from tests.blueprints.support.world import Caller


@pytest.mark.parametrize("version", VERSIONS)
def test_tool_list_matches_the_schema_of_the_revision(alice: Caller, version: str) -> None:
    response = send(alice, "tools/list", version=version)
    assert response.status_code == 200, response.text
    validate_server_result("tools/list", version, response.json["result"])


def test_unknown_tool_is_invalid_params(alice: Caller) -> None:
    response = send(alice, "tools/call", {"name": "nothing"})
    assert (response.status_code, response.json["error"]["code"]) == (400, -32602)
