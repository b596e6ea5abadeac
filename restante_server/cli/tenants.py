"""The commands that suspend, resume and delete a tenant."""

from __future__ import annotations

from collections import Counter
from functools import partial

import click
from sqlalchemy import Table

from restante.accounts.suspension import set_suspended
from restante.ids import Prefix, encode_id
from restante.operations.tenant_delete import delete_tenant, start_deletion
from restante_server.cli.base import command, reason_option
from restante_server.cli.output import print_result
from restante_server.cli.progress import Progress
from restante_server.cli.transactions import command_audit_context, open_database, run


@command("suspend", examples=["restante tenant suspend acme"])
@click.argument("tenant")
@reason_option()
def suspend(tenant: str, *, reason: str | None) -> None:
    """Suspend a tenant, and keep all of its data.

    TENANT is the tenant's name or ID. It gets no tokens, its requests fail with 401, and its
    members cannot use the console. Its schedules, callbacks and retention stop.
    """
    _set_suspended(tenant, suspended=True, reason=reason)


@command("resume", examples=["restante tenant resume acme"])
@click.argument("tenant")
@reason_option()
def resume(tenant: str, *, reason: str | None) -> None:
    """Resume a suspended tenant.

    TENANT is the tenant's name or ID. Its credentials work again at once.
    """
    _set_suspended(tenant, suspended=False, reason=reason)


def _set_suspended(tenant: str, *, suspended: bool, reason: str | None) -> None:
    audit = command_audit_context()
    found, changed = run(set_suspended, tenant, suspended=suspended, audit=audit, reason=reason)
    tenant_id = encode_id(Prefix.TENANT, found.id)
    print_result(
        {"tenant_id": tenant_id, "name": found.name, "status": found.status, "changed": changed},
        f"{'Suspended' if suspended else 'Resumed'} tenant {found.name}: {tenant_id}"
        if changed
        else f"The tenant {found.name} is already {found.status}.",
    )


@command("delete", examples=["restante tenant delete acme --yes"])
@click.argument("tenant")
@click.option("--yes", is_flag=True, help="Confirm that all of the tenant's data is deleted.")
def delete(tenant: str, *, yes: bool) -> None:
    """Permanently delete a suspended tenant and all of its data.

    TENANT is the tenant's name or ID. Its quarantined events and its audit log are deleted too. If
    the command is interrupted, run it again to finish. The tenant cannot be resumed in between.
    """
    if not yes:
        raise click.UsageError(
            "This permanently deletes all of the tenant's data. Pass --yes to confirm."
        )
    audit, counts = command_audit_context(), Counter[str]()
    with open_database() as database, Progress("Deleting", unit="rows") as progress:
        found = database.run(partial(start_deletion, id_or_name=tenant, audit=audit))
        progress.print_line(
            f"Deleting tenant {found.name}. If this is interrupted, run the same command again."
        )

        def report(table: Table, count: int) -> None:
            counts[table.name.removeprefix("restante_")] += count
            progress.advance(count)

        delete_tenant(database, found.id, audit=audit, report=report)
    tenant_id = encode_id(Prefix.TENANT, found.id)
    print_result(
        {"tenant_id": tenant_id, "status": "deleted", "rows": counts.total(), "counts": counts},
        f"Deleted tenant {found.name} ({counts.total():,} rows): {tenant_id}",
    )


COMMANDS = (suspend, resume, delete)
