"""Kill the server and the agent while the agent works on an A2A task."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.blueprints.support.a2a import build_message
from tests.end_to_end.acceptance.a2a_setup import (
    connect,
    start_agent,
    submit,
    turn_on_a2a,
    wait_for_output,
)
from tests.support.deployment import Deploy
from tests.support.programs.a2a_clients.clients import PythonClient

pytestmark = pytest.mark.long_simulation(reason="kills the server and the agent during a task")


@pytest.mark.parametrize(
    ("next_folder", "lease_seconds"),
    [
        pytest.param("first", 3600, id="restarted agent takes over its lease"),
        pytest.param("second", 5, id="lease expires and another machine continues"),
    ],
)
def test_task_survives_sigkill_of_the_server_and_the_agent(
    deploy: Deploy, tmp_path: Path, next_folder: str, lease_seconds: int
) -> None:
    server = deploy(workers=2)
    turn_on_a2a(server)
    client = connect(PythonClient, server, server.producer, tmp_path)
    file = tmp_path / "go"
    message = build_message(f"wait {file}")
    task_id = submit(client, message)["id"]
    assert client.call("GetTask", id=task_id)["status"]["state"] == "TASK_STATE_SUBMITTED"

    with ExitStack() as cleanup:
        agent = start_agent(server, tmp_path / "first", lease_seconds=lease_seconds)
        cleanup.callback(agent.kill)
        wait_for_output(agent, f"Waiting for {file}")
        server.served.kill()
        agent.kill()

        server.served.restart()
        # A caller that lost the response sends its message again.
        assert submit(client, message)["id"] == task_id
        updates = client.stream("SubscribeToTask", id=task_id)
        assert "artifacts" not in next(updates)["task"]
        file.touch()
        cleanup.callback(start_agent(server, tmp_path / next_folder, lease_seconds=3600).kill)
        *_, last = updates
        assert last["statusUpdate"]["status"]["state"] == "TASK_STATE_COMPLETED"

    server.served.restart()
    (task,) = client.call("ListTasks", includeArtifacts=True)["tasks"]
    assert (task["id"], task["status"]["state"]) == (task_id, "TASK_STATE_COMPLETED")
    assert [[part["data"] for part in artifact["parts"]] for artifact in task["artifacts"]] == [
        [{"found": "go"}]
    ]
    history = client.call("GetTask", id=task_id)["history"]
    assert [entry["messageId"] for entry in history] == [message["messageId"]]
