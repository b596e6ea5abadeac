"""The `restante client` commands, which register OAuth clients for browser logins."""

from __future__ import annotations

from typing import Any

import click
from sqlalchemy.orm import Session

from restante.audit.chain import lock_platform_chain
from restante.auth.oauth import login_clients
from restante.models.auth import OAuthClient
from restante_server.cli.base import Group, if_missing_option, pagination_options
from restante_server.cli.if_missing import describe_creation, get_or_create, print_creation
from restante_server.cli.output import print_page, print_result, serialize_fields
from restante_server.cli.transactions import command_audit_context, run


@click.group(cls=Group)
def client() -> None:
    """Manage the OAuth clients that log in to /mcp through a browser."""


@client.command(
    "create",
    examples=[
        'restante client create --name "Claude Code"\n--redirect-uri http://localhost/callback'
    ],
)
@click.option("--name", required=True, help="The name that the consent page shows.")
@click.option(
    "--redirect-uri",
    "redirect_uris",
    required=True,
    multiple=True,
    metavar="URI",
    help="A URL that may receive authorization codes. It must use https, an app's own scheme, or "
    "http on localhost, 127.0.0.1 or [::1], where any port matches. Repeat the option for more URLs.",
)
@if_missing_option
def create(name: str, redirect_uris: tuple[str, ...], *, if_missing: bool) -> None:
    """Register a client and print its ID.

    The client has no secret and belongs to no tenant. It gets access only when a tenant admin
    approves a login.
    """

    def find(session: Session) -> OAuthClient | None:
        lock_platform_chain(session)  # The names of these clients have no unique index.
        return login_clients.find_registered_client_by_name(session, name)

    found, is_new = get_or_create(
        find,
        lambda s: login_clients.register_client(
            s, name, redirect_uris, audit=command_audit_context()
        ),
        if_missing=if_missing,
        compare=lambda _, old: {"redirect_uris": set(redirect_uris) == set(old.redirect_uris)},
    )
    text = describe_creation("client", name, found.client_id, is_new=is_new)
    print_creation(_serialize(found), text, is_new=is_new)


@client.command("list")
@pagination_options
def list_clients(**paging: Any) -> None:
    """List the clients from `restante client create`, oldest first."""
    page = run(login_clients.list_registered_clients, **paging)
    print_page("clients", page.map(_serialize), ("client_id", "name", "redirect_uris"))


@client.command("delete", examples=["restante client delete cli_0198c5a1f3da7b28a0b2c4d6e8f01234"])
@click.argument("client_id")
def delete(client_id: str) -> None:
    """Delete the client CLIENT_ID and revoke its logins in all tenants."""
    revoked = run(login_clients.delete_registered_client, client_id, audit=command_audit_context())
    text = f"Deleted client {client_id}. Logins revoked: {revoked}."
    print_result({"client_id": client_id, "revoked_logins": revoked}, text)


def _serialize(registered: OAuthClient) -> dict[str, Any]:
    return serialize_fields(registered, "client_id", "name", "redirect_uris")
