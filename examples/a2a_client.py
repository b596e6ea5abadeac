"""Send a message with the official A2A client, and answer the agent's questions.

source instance/demo-producer.env
python examples/a2a_client.py http://127.0.0.1:8000/a2a/AGENT_ID "A table, please."
"""

import asyncio
import os
import sys

import httpx
from a2a.client import ClientConfig, create_client
from a2a.helpers import get_artifact_text, get_message_text, new_text_message
from a2a.types import Role, SendMessageRequest, TaskState


async def fetch_token(http):
    url = os.environ["RESTANTE_URL"]
    response = await http.post(
        f"{url}/oauth/token",
        auth=(os.environ["RESTANTE_CLIENT_ID"], os.environ["RESTANTE_CLIENT_SECRET"]),
        data={"grant_type": "client_credentials", "resource": f"{url}/a2a"},
    )
    if response.is_error:
        sys.exit(f"The token request failed with {response.status_code}: {response.text}")
    return response.json()["access_token"]


async def main(agent_url, text):
    async with httpx.AsyncClient(timeout=60) as http:
        client = await create_client(agent_url, ClientConfig(httpx_client=http, streaming=False))
        task_id = None
        while True:
            http.headers["Authorization"] = f"Bearer {await fetch_token(http)}"
            message = new_text_message(text, task_id=task_id, role=Role.ROLE_USER)
            async for response in client.send_message(SendMessageRequest(message=message)):
                task = response.task
            if task.status.state != TaskState.TASK_STATE_INPUT_REQUIRED:
                break
            print(repr(get_message_text(task.status.message)))
            task_id, text = task.id, await asyncio.to_thread(input)
    print(task.id, TaskState.Name(task.status.state))
    for artifact in task.artifacts:
        print(repr(get_artifact_text(artifact)))


asyncio.run(main(*sys.argv[1:]))
