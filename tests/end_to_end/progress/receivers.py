"""Receivers on real web servers, and a real Restante server that may call them."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import trustme
from click.testing import CliRunner
from sqlalchemy import select

from restante.ids import Prefix, decode_id
from restante.models.inbox import EventFailure
from restante_agent.cli.main import main
from tests.sdk.python.real_server import PROJECT, SdkServer
from tests.support.ports import free_port, is_listening
from tests.support.processes import Process
from tests.support.serving import LiveServer
from tests.support.waiting import wait_until

_PYTHON_RECEIVER = """
import os
from handler import handle
from restante_agent.callbacks import Receiver, make_key_fetcher

receiver = Receiver(handle, jwks=make_key_fetcher(os.environ["RESTANTE_URL"]))
port, pem = int(os.environ["PORT"]), os.environ["PEM_FILE"]
"""
_FLASK = """
from flask import Flask, request

app = Flask(__name__)
app.post("/hook")(lambda: receiver.handle_flask(request))
app.run(port=port, ssl_context=(pem, pem))
"""
_FASTAPI = """
import fastapi, uvicorn

app = fastapi.FastAPI()
app.add_route("/hook", receiver.asgi, methods=["POST"])
uvicorn.run(app, port=port, ssl_certfile=pem)
"""
_NODE = """
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { Receiver } from "restante-agent/callbacks";
import { handle } from "./handler.mjs";

const jwks = async () => (await fetch(`${process.env.RESTANTE_URL}/oauth/jwks.json`)).json();
const receiver = new Receiver(handle, { jwks });
const pem = readFileSync(process.env.PEM_FILE);
createServer({ key: pem, cert: pem }, receiver.handleNode).listen(process.env.PORT, "127.0.0.1");
"""
RECEIVERS = {
    "flask_receiver.py": _PYTHON_RECEIVER + _FLASK,
    "fastapi_receiver.py": _PYTHON_RECEIVER + _FASTAPI,
    "receiver.mjs": _NODE,
}


class CallbackServer(SdkServer):
    """A server that trusts the local `ports`. `receiver_variables` has the first of them."""

    def __init__(
        self, folder: Path, database_url: str | None = None, *, require_signatures: bool = False
    ) -> None:
        self.ports, authority = [free_port() for _ in RECEIVERS], trustme.CA()
        ca_file, pem_file = str(folder / "ca.pem"), str(folder / "receiver.pem")
        authority.cert_pem.write_to_path(ca_file)
        authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(pem_file)
        self.receiver_variables = {
            "PORT": str(self.ports[0]),
            "PEM_FILE": pem_file,
            "RESTANTE_CALLBACK_SECRET": "s" * 32,
        }
        settings = {
            "RESTANTE_EGRESS_ALLOW": ",".join(f"localhost:{port}" for port in self.ports),
            "RESTANTE_EGRESS_CA_FILE": ca_file,
        }
        super().__init__(
            LiveServer.in_folder(folder, database_url, settings=settings),
            require_signatures=require_signatures,
        )

    def read_trace(self, event_id: str) -> str:
        """Return an event's stack trace, which only the console shows."""
        query = select(EventFailure.trace).filter_by(event_id=decode_id(Prefix.EVENT, event_id))
        return self.served.database.run(lambda session: session.scalar(query)) or ""

    def connect_receiver(
        self, receiver: Process, variables: Mapping[str, str], options: str = ""
    ) -> None:
        """Wait for a receiver, register it with its own environment, and approve it."""
        port = int(variables["PORT"])

        def has_started() -> bool:
            assert receiver.is_running(), receiver.tail()
            return is_listening(port)

        wait_until(has_started, "the receiver to listen")
        command = f"callback register https://localhost:{port}/hook --project {PROJECT}"
        output = CliRunner().invoke(main, f"{command} {options}", env=variables).output
        callback_id = output.partition(f"approve it at {self.served.url}/callbacks/")[2].strip()
        assert callback_id, output
        self.approve_callback(callback_id)
