"""A tenant's usage of its quotas, and the form in which a platform admin changes them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from flask import Response, request, url_for

from blueprints.console.forms import (
    FormError,
    conflict_errors,
    field_errors,
    find_form_changes,
    fingerprints,
    submitted_fingerprints,
)
from blueprints.console.guard import permission_required
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.quotas import (
    QuotaReport,
    change_tenant_quotas,
    read_own_quotas,
    read_tenant_quotas,
)
from restante.accounts.tenants import Tenant
from restante.errors import ValidationFailed
from restante.permissions.roles import Permission
from restante.quotas.limits import (
    DEFAULT,
    DEFAULT_LIMITS,
    Quota,
    format_limit,
    format_usage,
    parse_limit,
)
from restante.storage.ids import Prefix, encode_id
from restante.storage.transaction import Session
from restante_server.extensions import app_state

blueprint = SectionBlueprint("quotas", __name__, section="platform")

MAX_VALUE_LENGTH = 40
_TEXTS = {
    Quota.AGENTS: ("Agents", "Removed agents do not count."),
    Quota.SERVICES: ("Services", "Removed services do not count."),
    Quota.PROJECTS: ("Projects", ""),
    Quota.ROOMS: ("Rooms", ""),
    Quota.SCHEDULES: ("Schedules", ""),
    Quota.SOURCES: ("Sources", ""),
    Quota.PENDING_EVENTS: ("Pending events", "Includes scheduled events."),
    Quota.STORED_BYTES: ("Stored data", "Payloads, results, memory, room posts and A2A tasks."),
    Quota.STREAMS: ("Open streams", "Per server process."),
    Quota.HELD_REQUESTS: ("Waiting requests", "Long polls and other waits, per server process."),
    Quota.REQUESTS_PER_SECOND: ("Requests per second", "Per server process."),
}


@dataclass(frozen=True, slots=True)
class QuotaRow:
    """One quota as the pages show it. `percent` is None if there is no limit."""

    name: str
    label: str
    note: str
    used: str
    limit: str
    default: str
    percent: int | None


@blueprint.get("/settings/quotas")
@permission_required(Permission.SETTINGS_WRITE)
def show(session: Session) -> Response:
    """Show the tenant's usage of each quota."""
    rows = _build_rows(read_own_quotas(session, current_user.admin))
    return render_page("tenant/quotas.html", session, section="settings", rows=rows)


@blueprint.get("/platform/tenants/<tenant_id>/quotas")
@permission_required(Permission.TENANTS_READ)
def edit(session: Session, tenant_id: str) -> Response:
    """Show a tenant's usage, with the form that changes its quotas."""
    return _render_form(session, *read_tenant_quotas(session, current_user.operator, tenant_id))


@blueprint.post("/platform/tenants/<tenant_id>/quotas")
@permission_required(Permission.TENANTS_WRITE, sudo_label="Change quotas")
def update(session: Session, tenant_id: str) -> Response:
    """Save the edited quotas, unless someone else has changed one of them in the meantime."""
    operator, form = current_user.operator, request.form
    tenant, report = read_tenant_quotas(session, operator, tenant_id, locked=True)
    texts = {str(quota): form[quota][:MAX_VALUE_LENGTH] for quota in Quota if quota in form}
    submitted: dict[str, int | None] = {}
    errors: dict[str, str] = {}
    for name, text in texts.items():
        try:
            submitted[name] = parse_limit(Quota(name), text.strip() or DEFAULT)
        except ValidationFailed as error:
            errors |= field_errors(error)
    if errors:
        return _render_form(
            session, tenant, report, 422, errors, texts, submitted_fingerprints(form)
        )
    changes = find_form_changes(form, submitted, _get_limits(report))
    if changes.conflicts:
        errors = conflict_errors(changes.conflicts, _format_limits(report))
        return _render_form(
            session, tenant, report, 409, errors, {n: texts[n] for n in changes.changed}
        )
    limits = {Quota(name): limit for name, limit in changes.changed.items()}
    change_tenant_quotas(session, operator, tenant_id, limits, current_user.origin)
    return redirect(url_for(".edit", tenant_id=tenant_id, set="yes"))


def _render_form(
    session: Session,
    tenant: Tenant,
    report: QuotaReport,
    status: int = 200,
    errors: Mapping[str, str] | None = None,
    texts: Mapping[str, str] | None = None,
    hashes: Mapping[str, str] | None = None,
) -> Response:
    """Render the form. Its fields and fingerprints default to the current limits."""
    return render_page(
        "tenant/platform_quotas.html",
        session,
        tenant_name=tenant.name,
        tenant_id=encode_id(Prefix.TENANT, tenant.id),
        rows=_build_rows(report),
        fields={**_format_limits(report), **(texts or {})},
        fingerprints=fingerprints(_get_limits(report)) if hashes is None else hashes,
        error=FormError(errors=errors, status=status),
        saved="set" in request.args,
        max_length=MAX_VALUE_LENGTH,
    )


def _get_limits(report: QuotaReport) -> dict[str, int | None]:
    return {str(quota): limit for quota, limit in report.limits.items()}


def _format_limits(report: QuotaReport) -> dict[str, str]:
    return {str(quota): format_limit(quota, limit) for quota, limit in report.limits.items()}


def _build_rows(report: QuotaReport) -> list[QuotaRow]:
    usage = {**report.usage, **app_state().tenant_limiter.get_usage(report.tenant_id)}
    return [
        QuotaRow(
            quota.value,
            *_TEXTS[quota],
            used=format_usage(quota, usage[quota]),
            limit=format_limit(quota, limit),
            default=format_limit(quota, DEFAULT_LIMITS[quota]),
            percent=None if limit is None else 100 * usage[quota] // limit if limit else 100,
        )
        for quota, limit in report.limits.items()
    ]
