"""The Python SDK's receiver and worker inside Flask, FastAPI and Django, on their real servers.

The tenant requires signatures, and the home directory cannot be created, even by root.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import httpx2
import pytest

from restante_agent.types import Receipt
from tests.end_to_end.progress.receivers import CallbackServer
from tests.support.paths import ROOT
from tests.support.ports import is_listening
from tests.support.processes import Process
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

RECEIVER = """
from restante_agent import AsyncClient, Client, Turn
from restante_agent.callbacks import Receiver

client = AsyncClient()

async def handle(delivery):
    entry = await client.memory.get("count", default=0)
    return Turn(ack=entry.value + 1, memory={"count": entry.value + 1})

receiver = Receiver(handle)
"""
# In each application, middleware reads the body before the receiver does.
FLASK = """
from flask import Flask, request

app = Flask(__name__)

@app.before_request
def read_body():
    request.get_json()

@app.post("/hook")
def hook():
    return receiver.handle_flask(request)
"""
FASTAPI = """
from fastapi import FastAPI

app = FastAPI()
app.add_route("/hook", receiver.asgi, methods=["POST"])

@app.middleware("http")
async def read_body(request, call_next):
    await request.json()
    return await call_next(request)
"""
DJANGO = """
from django.conf import settings
from django.core.management import execute_from_command_line
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt

def read_body(get_response):
    return lambda request: request.body and get_response(request)

@csrf_exempt
def hook(request):
    url = request.build_absolute_uri()
    body, status, headers = receiver.respond(request.method, url, request.headers, request.body)
    return HttpResponse(body, status=status, headers=headers)

urlpatterns = [path("hook", hook)]
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    MIDDLEWARE=[f"{__name__}.read_body", "django.middleware.csrf.CsrfViewMiddleware"],
    INSTALLED_APPS=["django.contrib.staticfiles"],
    STATIC_ROOT="static",
    STATIC_URL="static/",
)
app = get_wsgi_application()
if __name__ == "__main__":
    execute_from_command_line()
"""
WAITING_HANDLER = """
import asyncio, logging, pathlib, threading, time
from restante_agent import Agent, Client

logging.basicConfig(level=logging.INFO)

def work(delivery):
    logging.info("The handler has started")
    while not pathlib.Path("finish").exists():
        time.sleep(0.02)
    return "finished"

async def work_async(delivery):
    return await asyncio.to_thread(work, delivery)
"""
THREAD = "threading.Thread(target=Agent(Client(), work).run).start()\n"
DAEMON_THREAD = "threading.Thread(target=Agent(Client(), work).run, daemon=True).start()\n"
SERVER_THREAD = """
import os
threading.Thread(target=app.run, kwargs={"port": int(os.environ["PORT"])}).start()
Agent(Client(), work).run()
"""
GUIDE = (ROOT / "examples/fastapi_worker.py").read_text()
LIFESPAN = GUIDE.replace("AsyncClient(), handle", "AsyncClient(), work_async")

GUNICORN = "gunicorn main:app --bind 127.0.0.1:{PORT}"
UVICORN = "uvicorn main:app --port {PORT}"
RECEIVERS = {
    "flask": (FLASK, GUNICORN + " --preload --certfile {PEM_FILE}"),
    "fastapi": (FASTAPI, UVICORN + " --ssl-certfile {PEM_FILE}"),
    "django": (DJANGO, GUNICORN + " --certfile {PEM_FILE}"),
}
WORKERS = {
    "fastapi": (LIFESPAN, UVICORN, signal.SIGTERM),
    "fastapi with ctrl-c": (LIFESPAN, UVICORN, signal.SIGINT),
    "fastapi with shared signals": (
        LIFESPAN.replace("agent.run()", "agent.run(handle_signals=True)"),
        UVICORN,
        signal.SIGTERM,
    ),
    "fastapi that cancels": (
        LIFESPAN.replace("tasks.create", "task = tasks.create").replace(
            "agent.stop", "task.cancel"
        ),
        UVICORN,
        signal.SIGTERM,
    ),
    "flask on gunicorn": (THREAD + FLASK, GUNICORN, signal.SIGTERM),
    "django on gunicorn": (DAEMON_THREAD + DJANGO, GUNICORN, signal.SIGTERM),
    "flask run": (DAEMON_THREAD + FLASK, "flask --app main run --port {PORT}", signal.SIGINT),
    "runserver": (THREAD + DJANGO, "main runserver --noreload {PORT}", signal.SIGINT),
    "flask in a thread": (FLASK + SERVER_THREAD, "main", signal.SIGTERM),
}


class Host:
    """A web application that has the credentials of a new agent."""

    def __init__(self, server: CallbackServer, folder: Path) -> None:
        account = server.agent("read", "claim", "publish", "memory", "callback")
        self.client, self.folder = account.client(), folder
        self.processes: list[Process] = []
        self.variables = account.environment(folder) | server.receiver_variables
        self.variables |= {"HOME": "/dev/null/home", "XDG_STATE_HOME": "", "RESTANTE_STATE_DIR": ""}

    def start(self, source: str, command: str) -> Process:
        (self.folder / "main.py").write_text(source)
        argv = [sys.executable, "-m", *command.format_map(self.variables).split()]
        process = Process(argv, log=self.folder / "log", env=self.variables, cwd=self.folder)
        self.processes.append(process)
        return process

    def wait_for_port(self) -> None:
        wait_until(lambda: is_listening(int(self.variables["PORT"])), "the server to listen")

    def publish(self) -> str:
        return self.client.publish(self.client.agent_id, {"text": "Hello"}).event_id

    def wait_for_receipt(self, event_id: str) -> Receipt:
        return self.client.receipts.get(event_id, wait_seconds=30)


def wait_for_log(process: Process, text: str) -> None:
    wait_until(lambda: text in process.log.read_text() or not process.is_running(), repr(text))
    assert text in process.log.read_text(), process.tail()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CallbackServer]:
    started = CallbackServer(tmp_path_factory.mktemp("served"), require_signatures=True)
    yield started
    started.served.stop()


@pytest.fixture
def host(server: CallbackServer, tmp_path: Path) -> Iterator[Host]:
    created = Host(server, tmp_path)
    # A test run in a shell's background ignores Ctrl-C, and its children would inherit that.
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield created
    signal.signal(signal.SIGINT, previous)
    for process in created.processes:
        process.kill_group()
    wait_until(lambda: not is_listening(int(created.variables["PORT"])), "the port to be free")


@pytest.mark.parametrize("name", RECEIVERS)
def test_receiver_commits_turns(server: CallbackServer, host: Host, name: str) -> None:
    application, command = RECEIVERS[name]
    process = host.start(RECEIVER + application, command)
    server.connect_receiver(process, host.variables)
    results = [host.wait_for_receipt(host.publish()).result for _ in range(2)]
    assert results == [1, 2], process.tail()


def test_application_builds_and_starts_without_its_secrets(host: Host) -> None:
    host.variables = {name: host.variables[name] for name in ("HOME", "PORT")}
    build = host.start(RECEIVER + DJANGO, "main collectstatic --noinput")
    assert build.popen.wait(60) == 0, build.tail()
    process = host.start(RECEIVER + DJANGO, GUNICORN)
    host.wait_for_port()
    url = f"http://127.0.0.1:{host.variables['PORT']}/hook"
    assert httpx2.post(url, json={}, timeout=60, trust_env=False).status_code == 503
    wait_for_log(process, "Set RESTANTE_CALLBACK_SECRET")


@pytest.mark.parametrize("name", WORKERS)
def test_one_signal_lets_the_handler_finish_and_ends_the_host(host: Host, name: str) -> None:
    application, command, number = WORKERS[name]
    event_id = host.publish()
    process = host.start(WAITING_HANDLER + application, command)
    wait_for_log(process, "The handler has started")
    host.wait_for_port()
    # A response shows that the server has installed its signal handlers.
    httpx2.post(f"http://127.0.0.1:{host.variables['PORT']}", json={}, timeout=60, trust_env=False)
    process.signal(number)
    wait_for_log(process, "Running handlers get 20 seconds to finish")
    if command == UVICORN:
        wait_for_log(process, "Waiting for application shutdown")
    (host.folder / "finish").touch()
    assert process.popen.wait(60) in (0, -number), process.tail()
    assert host.client.receipts.get(event_id).result == "finished", process.tail()
    assert process.log.read_text().count("keeps its state in memory") == 1


def test_fastapi_example_of_the_guide_handles_an_event_and_stops(host: Host) -> None:
    process = host.start(GUIDE, UVICORN)
    assert host.wait_for_receipt(host.publish()).result == {"length": 5}
    process.signal(signal.SIGINT)
    assert process.popen.wait(60) == 0
    assert "Traceback" not in process.log.read_text()


@pytest.mark.parametrize(
    ("secret", "error"), [("", "No credentials were found"), ("wrong", "invalid_client")]
)
def test_fastapi_example_of_the_guide_exits_without_valid_credentials(
    host: Host, secret: str, error: str
) -> None:
    host.variables["RESTANTE_CLIENT_SECRET"] = secret
    process = host.start(GUIDE, UVICORN)
    assert process.popen.wait(60) != 0
    assert error in process.log.read_text()
