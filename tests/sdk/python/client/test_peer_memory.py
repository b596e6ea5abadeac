"""The scopes that both SDKs request to write their own or another agent's memory."""

from __future__ import annotations

from pathlib import Path

import pytest

from restante_agent import MemoryView
from tests.sdk.js.node_tests import run_node
from tests.sdk.python.real_server import SdkServer

pytestmark = pytest.mark.slow


def test_peer_write_asks_for_peer_memory_and_gets_no_value(
    real_server: SdkServer, tmp_path: Path
) -> None:
    owner, peer = real_server.agent("read", "memory"), real_server.agent("peer_memory")
    view = MemoryView()
    with peer.client() as client:
        view.take([client.memory.put("python", 1, agent_id=owner.client_id)])
    assert view.entries() == ()
    program = f"""
        const options = {{agentId: "{owner.client_id}"}};
        const entry = await new Client().memory.put("node", 2, options);
        console.log("value" in entry);
    """
    assert run_node(peer, tmp_path, program) is False
    with owner.client() as client:
        client.memory.put("own", 3, agent_id=owner.client_id)
        assert [entry.value for entry in client.memory.list().entries] == [1, 2, 3]


@pytest.mark.parametrize(("verbs", "value"), [(("memory", "read"), 1), (("memory",), None)])
def test_own_write_returns_the_value_if_the_agent_may_read(
    real_server: SdkServer, tmp_path: Path, verbs: tuple[str, ...], value: int | None
) -> None:
    account = real_server.agent(*verbs)
    with account.client() as client:
        assert client.memory.put("python", 1).value == value
    program = """
        const entry = await new Client().memory.put("node", 1);
        console.log(entry.value ?? null);
    """
    assert run_node(account, tmp_path, program) == value
