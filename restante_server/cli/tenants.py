"""The commands that suspend, resume, export and delete a tenant."""

from __future__ import annotations

from collections import Counter
from functools import partial
from pathlib import Path

import click
from sqlalchemy import Table

from restante.accounts.suspension import set_suspended
from restante.accounts.tenants import find_tenant
from restante.operations.export_records import record_type
from restante.operations.tenant_delete import delete_tenant, start_deletion
from restante.operations.tenant_export import export_tenant
from restante.storage.ids import Prefix, encode_id
from restante.storage.tenant_status import TenantStatus
from restante_server.cli.base import command, reason_option
from restante_server.cli.output import print_notice, print_result
from restante_server.cli.progress import Progress
from restante_server.cli.transactions import command_audit_context, open_database, run


@command("suspend", examples=["restante tenant suspend acme"])
@click.argument("tenant")
@reason_option()
def suspend(tenant: str, *, reason: str | None) -> None:
    """Suspend a tenant, and keep all of its data.

    TENANT is the tenant's name or ID. It gets no tokens, its requests fail with 401, and its
    members cannot use the console. Its schedules, webhooks and retention stop.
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


@command("export", examples=["restante tenant export acme --to acme.jsonl"])
@click.argument("tenant")
@click.option(
    "--to",
    "path",
    required=True,
    metavar="FILE",
    type=click.Path(dir_okay=False, readable=False, path_type=Path),
    help="The file to write. Only its owner can read it.",
)
def export(tenant: str, path: Path) -> None:
    """Write a tenant's data to a JSON Lines file, without secrets.

    TENANT is the tenant's name or ID. If the export is interrupted, run the same command again to
    continue. No other file is ever overwritten, and the command fails if the file holds a finished
    export that may be out of date. An export of an active tenant is not a snapshot, so suspend the
    tenant first if you need one.
    """
    if str(path) == "-":
        raise click.UsageError("--to must be a file, because an export has to be resumable.")
    with open_database() as database, Progress("Exporting", unit="records") as progress:
        found = database.run(partial(find_tenant, text=tenant))
        if found.status is TenantStatus.ACTIVE:
            progress.print_line(
                f"The tenant {found.name} is active, so this export is not a snapshot: changes "
                "made while it runs may be missing. Suspend the tenant first to avoid that."
            )
        else:
            progress.print_line(f"Exporting tenant {found.name} to {path}.")
        result = export_tenant(
            database,
            found,
            path,
            audit=command_audit_context(),
            report=lambda _, count: progress.advance(count),
        )
    footer = result.footer
    text = f"Exported {footer['records']:,} records of tenant {found.name} to {path}."
    if result.already_complete:
        text = f"Nothing was written. The export in {path} from {footer['finished_at']} is current."
    elif found.status is TenantStatus.SUSPENDED and not footer["suspended_throughout"]:
        print_notice(
            "Warning: the tenant was active for part of this export, so changes may be missing. "
            "Before you delete the tenant, export it again to another file."
        )
    data = {
        "tenant_id": encode_id(Prefix.TENANT, found.id),
        "file": str(path),
        **footer,
        "resumed": result.resumed,
        "already_complete": result.already_complete,
    }
    print_result(data, text)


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
            counts[record_type(table)] += count
            progress.advance(count)

        delete_tenant(database, found.id, audit=audit, report=report)
    tenant_id = encode_id(Prefix.TENANT, found.id)
    print_result(
        {"tenant_id": tenant_id, "status": "deleted", "rows": counts.total(), "counts": counts},
        f"Deleted tenant {found.name} ({counts.total():,} rows): {tenant_id}",
    )


COMMANDS = (suspend, resume, export, delete)
