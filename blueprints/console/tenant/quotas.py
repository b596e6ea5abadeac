"""A tenant's usage of its quotas, and the form in which a platform admin changes them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from flask import Response, url_for

from blueprints.console.edit_form import EditField, EditForm
from blueprints.console.forms import field_errors
from blueprints.console.guard import permission_required
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.quotas import manage
from restante.accounts.quotas.limits import (
    DEFAULT,
    DEFAULT_LIMITS,
    Quota,
    format_limit,
    format_usage,
    parse_limit,
)
from restante.accounts.tenants import Tenant
from restante.errors import ValidationFailed
from restante.permissions.roles import Permission
from restante.session import Session
from restante_server.extensions import app_state

blueprint = SectionBlueprint("quotas", __name__, section="platform")

_TEXTS = {
    Quota.AGENTS: ("Agents", "Removed agents do not count."),
    Quota.SERVICES: ("Services", "Removed services do not count."),
    Quota.PROJECTS: ("Projects", ""),
    Quota.ROOMS: ("Rooms", ""),
    Quota.SCHEDULES: ("Schedules", ""),
    Quota.SOURCES: ("Inbound webhooks", ""),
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


class QuotaField(EditField):
    """The limit of the quota that the field is named after. No text means its default."""

    max_length = 40

    def parse(self, text: str) -> int | None:
        try:
            return parse_limit(Quota(self.name), text[: self.max_length].strip() or DEFAULT)
        except ValidationFailed as error:
            raise ValueError(field_errors(error)[self.name]) from error

    def format(self, value: int | None) -> str:
        return format_limit(Quota(self.name), value)


class QuotasForm(EditForm):
    """A tenant's limits, with one field for each quota."""


for _quota in Quota:
    setattr(QuotasForm, _quota.value, QuotaField())


@blueprint.get("/settings/quotas")
@permission_required(Permission.SETTINGS_WRITE)
def show(session: Session) -> Response:
    """Show the tenant's usage of each quota."""
    rows = _build_rows(manage.read_own_quotas(session, current_user.admin))
    return render_page("tenant/quotas.html", session, section="settings", rows=rows)


@blueprint.get("/platform/tenants/<tenant_id>/quotas")
@permission_required(Permission.TENANTS_READ)
def edit(session: Session, tenant_id: str) -> Response:
    """Show a tenant's usage, with the form that changes its quotas."""
    tenant, report = manage.read_tenant_quotas(session, current_user.operator, tenant_id)
    return _render_form(session, tenant, report, _build_form(report))


@blueprint.post("/platform/tenants/<tenant_id>/quotas")
@permission_required(Permission.TENANTS_WRITE, sudo_label="Change quotas")
def update(session: Session, tenant_id: str) -> Response:
    """Save the edited quotas, unless someone else has changed one of them in the meantime."""
    tenant, report = manage.read_tenant_quotas(
        session, current_user.operator, tenant_id, locked=True
    )
    form = _build_form(report)

    def change(edited: Mapping[str, int | None]) -> None:
        limits = {Quota(name): limit for name, limit in edited.items()}
        manage.change_tenant_quotas(
            session, current_user.operator, tenant_id, limits, current_user.origin
        )

    if form.save(change):
        return redirect(url_for(".edit", tenant_id=tenant_id, set="yes"))
    return _render_form(session, tenant, report, form)


def _build_form(report: manage.QuotaReport) -> QuotasForm:
    return QuotasForm(**{quota.value: limit for quota, limit in report.limits.items()})


def _render_form(
    session: Session, tenant: Tenant, report: manage.QuotaReport, form: QuotasForm
) -> Response:
    template, rows = "tenant/platform_quotas.html", _build_rows(report)
    return render_page(template, session, tenant=tenant, rows=rows, form=form, error=form.error)


def _build_rows(report: manage.QuotaReport) -> list[QuotaRow]:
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
