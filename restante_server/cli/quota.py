"""The command that shows and changes a tenant's quotas."""

from __future__ import annotations

from collections.abc import Sequence

import click

from restante.accounts.quotas.limits import (
    Quota,
    QuotaLimits,
    format_limit,
    format_usage,
    parse_limit,
)
from restante.accounts.quotas.manage import QuotaReport, load_report, set_limits
from restante.accounts.tenants import Tenant, find_tenant
from restante.errors import ValidationFailed
from restante.session import Session
from restante_server.cli.base import command
from restante_server.cli.output import print_result
from restante_server.cli.transactions import command_audit_context, run


class InvalidAssignment(click.ClickException):
    """A `--set` option is invalid. It exits like a usage error, but prints only the message."""

    exit_code = click.UsageError.exit_code


@command(
    "quota",
    examples=[
        "restante tenant quota acme",
        "restante tenant quota acme --set agents=500 --set stored_bytes=5GiB",
        "restante tenant quota acme --set rooms=unlimited --set agents=default",
    ],
)
@click.argument("tenant")
@click.option(
    "--set",
    "assignments",
    multiple=True,
    metavar="NAME=VALUE",
    help=f"Change a quota. NAME is one of {', '.join(Quota)}. VALUE is a number, a size such as "
    "50GiB (for stored_bytes), unlimited or default. Repeat the option for more quotas.",
)
def tenant_quota(tenant: str, assignments: Sequence[str]) -> None:
    """Show or change the quotas of TENANT, which is a name or an ID.

    Running servers apply a change within a second. A quota that is lower than the usage deletes
    nothing, and only prevents growth.
    """
    changes = _parse_assignments(assignments)

    def work(session: Session) -> tuple[Tenant, QuotaReport]:
        found = find_tenant(session, tenant)
        if changes:
            set_limits(session, found.id, changes, command_audit_context())
        return found, load_report(session, found.id)

    found, report = run(work)
    print_result({"name": found.name, **report.to_dict()}, _format_table(report))


def _parse_assignments(assignments: Sequence[str]) -> QuotaLimits:
    changes: dict[Quota, int | None] = {}
    for text in assignments:
        name, separator, value = text.partition("=")
        if not separator:
            raise InvalidAssignment(
                f"--set must have the form NAME=VALUE, such as agents=500, but is {text[:60]!r}."
            )
        try:
            quota = Quota(name.strip())
        except ValueError:
            raise InvalidAssignment(
                f"--set names the unknown quota {name[:60]!r}, but must name one of {', '.join(Quota)}."
            ) from None
        if quota in changes:
            raise InvalidAssignment(f"--set must name each quota only once, but repeats {quota}.")
        try:
            changes[quota] = parse_limit(quota, value)
        except ValidationFailed as error:
            raise InvalidAssignment(
                f"--set {quota} {error.members['errors'][0]['detail']}."
            ) from None
    return changes


def _format_table(report: QuotaReport) -> str:
    rows = [("QUOTA", "USED", "LIMIT")]
    for quota, limit in report.limits.items():
        used = format_usage(quota, report.usage[quota]) if quota in report.usage else "per process"
        rows.append((quota, used, format_limit(quota, limit)))
    return "\n".join(f"{name:<19}  {used:>12}  {limit:>12}" for name, used, limit in rows)
