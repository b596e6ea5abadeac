"""The `restante audit` command, which verifies the audit log."""

from __future__ import annotations

import sys
from functools import partial

import click

from restante.audit.verify import VerificationProgress, verify_batch
from restante.storage.transaction import Database
from restante_server.cli.base import Group
from restante_server.cli.output import print_result, serialize_fields
from restante_server.cli.progress import Progress
from restante_server.cli.transactions import open_database


@click.group(cls=Group)
def audit() -> None:
    """Verify the audit log."""


@audit.command("verify")
def audit_verify() -> None:
    """Check that the audit log has not been tampered with.

    The command verifies the hash chain of each tenant. At the first missing, changed or misplaced
    entry, it prints that entry's number and exits with status 1.
    """
    with open_database() as database, Progress("Verifying", unit="entries") as display:
        progress = verify_audit_log(database, display)
    result = {"ok": progress.broken is None, **serialize_fields(progress, "chains", "entries")}
    if progress.broken is not None:
        result["broken"] = progress.broken.to_dict()
    print_result(result, describe_verification(progress))
    sys.exit(0 if result["ok"] else 1)


def verify_audit_log(database: Database, display: Progress) -> VerificationProgress:
    """Verify every hash chain, up to the first broken entry."""
    progress = VerificationProgress()
    while not progress.finished:
        progress = database.run(partial(verify_batch, progress=progress))
        display.update(progress.entries)
    return progress


def describe_verification(result: VerificationProgress) -> str:
    """Say that the audit log is intact, or where it is broken."""
    if (broken := result.broken) is not None:
        owner = broken.tenant_id or "the platform"
        return f"The audit log of {owner} is broken at entry {broken.number}: {broken.problem}."
    return f"The audit log is intact. Verified {result.entries} entries in {result.chains} chains."
