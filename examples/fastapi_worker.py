"""Run a worker inside a FastAPI application.

pip install fastapi uvicorn
source instance/demo-agent.env
uvicorn --app-dir examples fastapi_worker:app --port 8001
"""

import asyncio
import signal
from contextlib import asynccontextmanager

from fastapi import FastAPI

from restante_agent import AsyncAgent, AsyncClient


async def handle(delivery):
    return {"length": len(delivery.payload["text"])}


async def run_or_exit(agent):
    try:
        await agent.run()
    except Exception:  # For example, the secret is wrong. Do not serve without the worker.
        signal.raise_signal(signal.SIGTERM)
        raise


@asynccontextmanager
async def lifespan(app):
    agent = AsyncAgent(AsyncClient(), handle)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(run_or_exit(agent))
        yield
        agent.stop()


app = FastAPI(lifespan=lifespan)
