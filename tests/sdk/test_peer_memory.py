"""Both SDKs ask for `peer_memory` when they write another agent's memory."""

from __future__ import annotations

from pathlib import Path

from restante_agent import MemoryView
from tests.sdk.real_server import PROJECT, Server
from tests.sdk.test_results import run_node


def test_peer_write_asks_for_peer_memory_and_gets_no_value(
    real_server: Server, tmp_path: Path
) -> None:
    owner, peer = real_server.agent("read", "memory"), real_server.agent("peer_memory")
    view = MemoryView()
    with peer.client() as client:
        view.take([client.memory_put(PROJECT, "python", 1, agent_id=owner.client_id)])
    assert view.entries() == ()
    program = f"""
        const options = {{agent_id: "{owner.client_id}"}};
        const entry = await Client.fromEnvironment().memoryPut("{PROJECT}", "node", 2, options);
        console.log("value" in entry);
    """
    assert run_node(peer, tmp_path, program) is False
    with owner.client() as client:
        client.memory_put(PROJECT, "own", 3, agent_id=owner.client_id)
        assert [entry.value for entry in client.memory_list().entries] == [1, 2, 3]
