"""The commands `login`, `logout` and `whoami`."""

from __future__ import annotations

import socket
import sys
import time
from contextlib import closing
from random import SystemRandom
from typing import TypeVar

import click

from restante_agent import clock
from restante_agent.auth.encryption import KeySource
from restante_agent.auth.login import DeviceCodes, log_in, log_out
from restante_agent.auth.store import ANY_AGENT, SavedLogin
from restante_agent.cli.options import Connection, json_option, pass_connection
from restante_agent.cli.output import print_json, print_table, print_text
from restante_agent.errors import ConfigurationError
from restante_agent.protocol.messages import Exchange
from restante_agent.protocol.transport import Transport
from restante_agent.urls import validate_base_url

T = TypeVar("T")


@click.command()
@pass_connection
@json_option
@click.option(
    "--scope",
    "scopes",
    multiple=True,
    help="Scope to request, such as agent:demo:publish. Can be repeated. Default: the agent's read"
    " and claim scopes.",
)
def login(connection: Connection, scopes: tuple[str, ...]) -> None:
    """Log in as an agent on this machine, without a client secret.

    The command prints a code and a URL. A tenant admin opens the URL and enters the code to approve
    the login. With --json, the code and the URL go to stderr. Without --agent, the admin chooses
    the agent.

    The saved login is shared by all processes that run as the current user. A process uses the
    login when no client secret is set.
    """
    client_id = connection.client_id or ANY_AGENT
    if client_id != ANY_AGENT and not client_id.startswith("agt_"):
        raise ConfigurationError(
            f"{client_id!r} is not an agent ID. Pass an ID that starts with agt_ to"
            " --agent, or omit the option."
        )
    url = validate_base_url(connection.require_url())

    def show_codes(codes: DeviceCodes) -> None:
        lines = [
            f"Ask an operator to open {codes.verification_uri}",
            f"and enter the code      {codes.user_code}",
        ]
        if codes.verification_uri_complete:
            lines.append(f"or to open              {codes.verification_uri_complete}")
        minutes = codes.expires_in_seconds / 60
        for line in (
            *lines,
            f"Waiting up to {minutes:.0f} min for approval. Press Ctrl-C to cancel.",
        ):
            print_text(line, stderr=connection.as_json)

    exchange = log_in(
        url,
        client_id,
        scopes=list(dict.fromkeys(" ".join(scopes).split())),
        host=socket.gethostname(),
        show_codes=show_codes,
        open_store=lambda agent_id: SavedLogin(url, agent_id, base=connection.state_dir),
        wall=time.time,
        random=SystemRandom(),
    )
    try:
        result = _run(url, exchange)
    except KeyboardInterrupt:
        print("\nrestante-agent: The login was cancelled. Nothing was saved.", file=sys.stderr)
        sys.exit(130)
    store, scope = result.store, result.tokens.scope
    if connection.as_json:
        location = {"path": str(store.path), "key_location": result.key_location}
        print_json({"url": url, "agent_id": store.agent_id, "scope": scope, **location})
        return
    print_text(f"Logged in as {store.agent_id} with {scope or 'no scopes'}.")
    print_text(f"Saved in {store.path}, encrypted with a key in {result.key_location}.")
    if store.place() is KeySource.FILE:
        print_text("Anyone who can read the login file and the key file can use this login.")
    if connection.has_secret:
        print_text("A client secret is set, and takes precedence over this login.")


@click.command()
@pass_connection
@json_option
@click.option("--local", is_flag=True, help="Delete the saved login without revoking its tokens.")
def logout(connection: Connection, *, local: bool) -> None:
    """Revoke and delete this machine's login.

    If the server cannot be reached, the login is not deleted. Use --local to delete it anyway.
    """
    store = connection.find_login()
    existed = _run(store.base_url, log_out(store, random=SystemRandom(), local=local))
    account = f"{store.agent_id} at {store.base_url}"
    text = f"Logged out {account}."
    if local:
        text = f"Deleted the login of {account}. Its tokens stay valid until they expire."
    connection.print_result(
        {"url": store.base_url, "agent_id": store.agent_id, "revoked": existed and not local},
        text,
    )


@click.command()
@pass_connection
@json_option
def whoami(connection: Connection) -> None:
    """Show which credentials the commands use. The server is not contacted."""
    identity = {"url": connection.url, "client_id": connection.client_id, "credential": "secret"}
    if not connection.has_secret:
        store = connection.find_login()
        tokens, key_source = store.read(), store.place()
        identity = {
            "url": store.base_url,
            "client_id": store.agent_id,
            "credential": "login",
            "scope": tokens.scope if tokens else "",
            "path": str(store.path),
            "key_location": key_source.value if key_source else "",
        }
    if connection.as_json:
        print_json(identity)
    else:
        print_table(["", ""], identity.items())


def _run(base_url: str, exchange: Exchange[T]) -> T:
    with closing(Transport(None, clock.elapsed_seconds, base_url=base_url)) as sender:
        return sender.run(exchange, sleep=clock.sleep)
