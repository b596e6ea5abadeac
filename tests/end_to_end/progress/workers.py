"""Run a scenario on each kind of worker, against a real server. Handlers call the service over HTTP."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

from restante_agent import Publication
from tests.end_to_end.progress.receivers import RECEIVERS, CallbackServer
from tests.end_to_end.progress.scenarios import Ending, Service, ServiceResponse
from tests.sdk.js.node_tests import with_package
from tests.sdk.python.real_server import PROJECT, Account
from tests.support.processes import Process
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

PATIENCE_SECONDS = 120
VERBS = ("read", "claim", "publish", "callback")

_SHORT_WAITS = """
from restante_agent.worker import outage
outage.FIRST_WAIT_SECONDS = 0.05
"""
_PYTHON_HANDLER = """
import asyncio
from handler import handle
from restante_agent import Agent, AsyncAgent, AsyncClient, Client
"""
_THREADS = """
Agent(Client(), handle, concurrency=2).run()
"""
_ASYNCIO = """
async def handle_async(delivery):
    await asyncio.to_thread(handle, delivery)

asyncio.run(AsyncAgent(AsyncClient(), handle_async, concurrency=2).run())
"""
_LISTENER = """
from restante_agent.cli.main import main
main(["listen", "--concurrency", "2", "--exec", "sh handle.sh"])
"""
_SHELL_HANDLER = """
case $(curl -sS "$SERVICE_URL/$RESTANTE_SEQUENCE_NUMBER") in
  ok) exit 0 ;;
  down | limited) exit 69 ;;
  *) exit 1 ;;
esac
"""
_JAVASCRIPT = """
import { Agent, Client } from "restante-agent";
import { handle } from "./handler.mjs";

await new Agent(new Client(), handle, { concurrency: 2 }).run();
"""
PROGRAMS = {
    "thread_worker.py": _SHORT_WAITS + _PYTHON_HANDLER + _THREADS,
    "asyncio_worker.py": _SHORT_WAITS + _PYTHON_HANDLER + _ASYNCIO,
    "listen_exec.py": _SHORT_WAITS + _LISTENER,
    "worker.mjs": _JAVASCRIPT,
}


@contextmanager
def start_agent(
    program: str, server: CallbackServer, account: Account, folder: Path, service_url: str
) -> Iterator[Process]:
    """Run one of `PROGRAMS` or `RECEIVERS`. Those of one language import the same handler file."""
    (with_package(folder) / program).write_text((PROGRAMS | RECEIVERS)[program])
    (folder / "handle.sh").write_text(_SHELL_HANDLER)
    for handler in Path(__file__).parent.glob("handler.*"):
        shutil.copy(handler, folder)
    interpreter = sys.executable if program.endswith(".py") else skip_if_unavailable(node)
    variables = account.environment(folder / "state") | server.receiver_variables
    variables["SERVICE_URL"] = service_url
    process = Process([interpreter, program], log=folder / "log", env=variables, cwd=folder)
    try:
        if program in RECEIVERS:
            server.connect_receiver(process, variables)
        yield process
    finally:
        process.kill_group()


def run_worker(
    program: str, service: Service, server: CallbackServer, folder: Path
) -> list[Ending]:
    """Publish the scenario's events, and run an agent until all of them have ended."""
    scenario, account = service.scenario, server.agent(*VERBS)
    with account.client() as client, serve_service(service) as url:
        for number in range(len(scenario.events)):
            event = Publication(
                recipients=account.client_id,
                project=PROJECT,
                type="task",
                payload={},
                ordering_key=scenario.get_ordering_key(number),
                max_attempts=scenario.max_attempts,
                backoff_base_seconds=0.1,
                backoff_max_seconds=0.1,
            )
            client.publish(event)

        def have_ended() -> bool:
            assert worker.is_running(), worker.tail()
            statuses = {event.status for event in client.events.list(0, limit=100).events}
            return statuses <= {"completed", "quarantined"}

        with start_agent(program, server, account, folder, url) as worker:
            wait_until(have_ended, "every event to end", timeout_seconds=PATIENCE_SECONDS)
        events = client.events.list(0, limit=100).events
        receipts = [client.receipts.get(event.event_id) for event in events]
        return [Ending(r.status, r.attempts, r.last_error) for r in receipts]


@contextmanager
def serve_service(service: Service) -> Iterator[str]:
    """Serve `GET /SEQUENCE_NUMBER`, and yield the base URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            response = service.call(int(self.path.removeprefix("/")) - 1)
            if response is ServiceResponse.SLOW:
                service.has_finished.wait(2 * PATIENCE_SECONDS)
            self.send_response(200)
            self.end_headers()
            self.wfile.write(response.encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
