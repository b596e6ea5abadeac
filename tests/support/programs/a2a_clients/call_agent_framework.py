"""Print the answer that Microsoft Agent Framework gets. Use it like call_strands.py."""

import asyncio
import os
import sys

import httpx
from agent_framework_a2a import A2AAgent


async def main(url: str, text: str) -> None:
    http = httpx.AsyncClient(headers={"Authorization": f"Bearer {os.environ['TOKEN']}"})
    response = await A2AAgent(url=url, http_client=http).run(text)
    sys.stdout.write(response.text)


asyncio.run(main(*sys.argv[1:]))
