"""Log a home directory in as an agent, without the pauses of `restante-agent login`."""

from __future__ import annotations

import sys
import time
from contextlib import closing, nullcontext
from pathlib import Path
from random import Random
from uuid import uuid4

from restante_agent.auth.login import log_in
from restante_agent.auth.store import SavedLogin
from restante_agent.protocol.network import find_route
from restante_agent.protocol.transport import Transport
from tests.sdk.python.cli.test_login import InvitedMember
from tests.sdk.python.real_server import PROJECT, SdkServer

_STATE = "Library/Application Support" if sys.platform == "darwin" else ".local/state"


def get_state_dir(home: Path) -> Path:
    return home / _STATE / "restante-agent"


def log_in_home(
    server: SdkServer, home: Path, agent_id: str, *actions: str, member: InvitedMember | None = None
) -> None:
    """Run the device flow for these actions in the project (default: read, claim, publish)."""
    url = server.served.settings["RESTANTE_PUBLIC_URL"]
    person = member or InvitedMember(server.served, server.tenant, f"{uuid4()}@example.com")
    exchange = log_in(
        url,
        agent_id,
        scopes=[f"agent:{PROJECT}:{action}" for action in actions or ("read", "claim", "publish")],
        host="laptop",
        show_codes=lambda codes: person.decide("/device/approve", codes.user_code),
        open_store=lambda _: SavedLogin(url, agent_id, base=get_state_dir(home), environ={}),
        wall=time.time,
        random=Random(),
    )
    with (
        nullcontext() if member else closing(person.http),
        closing(Transport(None, time.monotonic, route=find_route(url))) as transport,
    ):
        transport.run(exchange, sleep=lambda _: None)
