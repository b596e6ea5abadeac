"""One interface to both official clients, so that each test runs with both.

Parameters and results are ProtoJSON. They pass through the client's own types in both directions.
Each call discovers the agent card, and gets a token from the URL that the card names.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Generator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urljoin

import httpx
from a2a.client import A2ACardResolver, ClientConfig, create_client
from a2a.types import a2a_pb2
from a2a.utils.errors import A2AError
from google.protobuf.json_format import MessageToDict, ParseDict

from tests.support.processes import die_with_parent
from tests.support.programs import npm
from tests.support.programs.a2a_clients.install import HERE, install_javascript_client

Json = dict[str, Any]


@dataclass
class CallFailed(Exception):
    """The client raised an error. `types` has the names of its class and base classes."""

    types: list[str]
    message: str


@dataclass
class OfficialClient(ABC):
    """Calls the agent at `url` with the given credentials, and keeps its files in `folder`."""

    url: str
    client_id: str
    client_secret: str
    folder: Path

    @abstractmethod
    def stream(self, method: str, **params: Any) -> Generator[Json]:
        """Call an A2A method, or `GetAgentCard`, and yield the results. Raises CallFailed."""

    def call(self, method: str, **params: Any) -> Json:
        """Call a method that has one result. For `SendMessage`, return the task."""
        (result,) = self.stream(method, **params)
        return result


class PythonClient(OfficialClient):
    """The client of the `a2a-sdk` package."""

    def stream(self, method: str, **params: Any) -> Generator[Json]:
        with asyncio.Runner() as runner:
            results = self._call(method, params)

            async def read_next() -> Any:
                return await anext(results, None)

            try:
                while (result := runner.run(read_next())) is not None:
                    yield MessageToDict(result)
            except A2AError as error:
                raise CallFailed([c.__name__ for c in type(error).mro()], str(error)) from error

    async def _call(self, method: str, params: Json) -> AsyncGenerator[Any]:
        async with httpx.AsyncClient(timeout=60, verify=False) as http:  # noqa: S501 - no TLS here
            card = await A2ACardResolver(http, self.url).get_agent_card()
            if method == "GetAgentCard":
                yield card
                return
            http.headers["Authorization"] = f"Bearer {await self._fetch_token(http, card)}"
            config = ClientConfig(httpx_client=http, streaming=method != "SendMessage")
            client = await create_client(card, config)
            request_type = f"{method.replace('Streaming', '')}Request"
            request = ParseDict(params, getattr(a2a_pb2, request_type)())
            match method:
                case "SendMessage" | "SendStreamingMessage":
                    async for response in client.send_message(request):
                        yield response if config.streaming else response.task
                case "SubscribeToTask":
                    async for response in client.subscribe(request):
                        yield response
                case "GetTask":
                    yield await client.get_task(request)
                case "ListTasks":
                    yield await client.list_tasks(request)
                case "CancelTask":
                    yield await client.cancel_task(request)

    async def _fetch_token(self, http: httpx.AsyncClient, card: a2a_pb2.AgentCard) -> str:
        (name,) = card.security_requirements[0].schemes
        response = await http.post(
            card.security_schemes[name].oauth2_security_scheme.flows.client_credentials.token_url,
            auth=(self.client_id, self.client_secret),
            data={"grant_type": "client_credentials", "resource": urljoin(self.url, "/a2a")},
        )
        return str(response.raise_for_status().json()["access_token"])


class JavaScriptClient(OfficialClient):
    """The client of the npm package `@a2a-js/sdk`. Creating it can raise Unavailable."""

    def __init__(self, url: str, client_id: str, client_secret: str, folder: Path) -> None:
        super().__init__(url, client_id, client_secret, folder)
        if not (folder / "node_modules").exists():
            (folder / "node_modules").symlink_to(install_javascript_client())
        self._command = [npm.node(), str(shutil.copy(HERE / "call.mjs", folder))]

    def stream(self, method: str, **params: Any) -> Generator[Json]:
        arguments = [self.url, self.client_id, self.client_secret, method, json.dumps(params)]
        with subprocess.Popen(
            [*self._command, *arguments], stdout=subprocess.PIPE, preexec_fn=die_with_parent()
        ) as process:
            try:
                for line in map(json.loads, process.stdout or ()):
                    if "error" in line:
                        raise CallFailed(**line["error"])
                    yield line["result"]
                assert process.wait() == 0
            finally:
                process.kill()
