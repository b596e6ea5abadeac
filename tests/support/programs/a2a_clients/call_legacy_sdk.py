"""Call the task methods with a2a-sdk 0.3, and print the outcomes. Use it like call_strands.py."""

import asyncio
import os
import sys

import httpx
from a2a.client import ClientConfig, ClientFactory, create_text_message_object
from a2a.client.errors import A2AClientJSONRPCError
from a2a.types import TaskIdParams, TaskQueryParams


async def main(url: str, text: str) -> None:
    http = httpx.AsyncClient(headers={"Authorization": f"Bearer {os.environ['TOKEN']}"})
    blocking = await ClientFactory.connect(url, ClientConfig(httpx_client=http, streaming=False))
    client = await ClientFactory.connect(url, ClientConfig(httpx_client=http))
    tasks = [t async for t, _ in blocking.send_message(create_text_message_object(content=text))]
    params = TaskIdParams(id=tasks[0].id)
    tasks += [task async for task, _ in client.resubscribe(params)]
    tasks += [
        await client.cancel_task(params),
        await client.get_task(TaskQueryParams(id=params.id)),
    ]
    sys.stdout.writelines(f"{task.status.state.value}\n" for task in tasks)
    try:
        await anext(client.resubscribe(params))
    except A2AClientJSONRPCError as error:
        sys.stdout.write(str(error.error.code))


asyncio.run(main(*sys.argv[1:]))
