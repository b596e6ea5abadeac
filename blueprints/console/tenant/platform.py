"""The platform: its tenants, its processes and how far they lag, its database and its keys."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from datetime import datetime

from flask import Blueprint, Response, request

from blueprints.console.guard import audit_origin, permission_required
from blueprints.console.layout import render_page
from blueprints.console.responses import redirect
from blueprints.console.tenant.audit import ACTOR_LABELS, describe_entry
from extensions import house
from restante import __version__
from restante.audit.listing import list_entries
from restante.errors import ValidationFailed
from restante.identity.called import called
from restante.identity.roles import Right
from restante.identity.server_keys import ServerKey, live_keys
from restante.identity.sessions import SignedIn
from restante.identity.tenant_list import MOST, list_tenants, open_tenant
from restante.sampling.upkeep import database_report, upkeep
from restante.storage.clock import database_now
from restante.storage.transaction import Session

blueprint = Blueprint("platform", __name__)

TENANTS_PER_PAGE = 25
ENTRIES_PER_PAGE = 15


@blueprint.get("/platform")
@permission_required(Right.TENANTS_READ)
def index(session: Session, who: SignedIn) -> Response:
    """What the server is made of, and how it is."""
    now = database_now(session)
    keys = live_keys(session, now)
    server, revision = database_report(session, who.operator)
    return render_page(
        "tenant/platform.html",
        session,
        who,
        here="platform",
        version=__version__,
        python=".".join(map(str, sys.version_info[:3])),
        public_url=house().settings.public_url,
        server=server,
        revision=revision,
        upkeep=upkeep(session, who.operator),
        keys=_describe_keys(keys, now),
        rotated_days=house().settings.key_rotation_days,
    )


@blueprint.get("/platform/tenants")
@permission_required(Right.TENANTS_READ)
def tenants(session: Session, who: SignedIn) -> Response:
    """Which there are."""
    return _render_tenants(session, who)


@blueprint.post("/platform/tenants")
@permission_required(Right.TENANTS_WRITE)
def create_tenant(session: Session, who: SignedIn) -> Response:
    """One more."""
    name = request.form.get("name", "").strip()
    signed = request.form.get("unsigned") != "ok"
    by = audit_origin(request, who)
    try:
        open_tenant(session, who.operator, name, require_signatures=signed, by=by)
    except ValidationFailed as error:
        return _render_tenants(session, who, fault=error.members["errors"][0]["detail"], typed=name)
    return redirect("/platform/tenants")


@blueprint.get("/platform/audit")
@permission_required(Right.PLATFORM_AUDIT_READ)
def audit(session: Session, who: SignedIn) -> Response:
    """What concerns no tenant."""
    page = list_entries(session, None, limit=ENTRIES_PER_PAGE, token=request.args.get("page"))
    return render_page(
        "tenant/platform_audit.html",
        session,
        who,
        here="platform",
        page=page,
        about=describe_entry,
        kinds=ACTOR_LABELS,
        names=called(
            session, None, [name for one in page.entries for name in (one.actor_id, one.target)]
        ),
        first="page" not in request.args,
    )


def _describe_keys(keys: Sequence[ServerKey], now: datetime) -> list[tuple[ServerKey, str]]:
    """Each key with what it does: of those of a purpose that may sign, the oldest signs."""
    told, signing = [], set[str]()
    for key in keys:
        if not key.may_sign(now):
            told.append((key, "verifies"))
        elif key.purpose in signing:
            told.append((key, "is published, signs next"))
        else:
            signing.add(key.purpose)
            told.append((key, "signs"))
    return told


def _render_tenants(
    session: Session, who: SignedIn, *, fault: str | None = None, typed: str = ""
) -> Response:
    found, token = list_tenants(
        session, who.operator, limit=TENANTS_PER_PAGE, token=request.args.get("page")
    )
    return render_page(
        "tenant/platform_tenants.html",
        session,
        who,
        here="platform",
        status=422 if fault else 200,
        tenants=found,
        most=MOST,
        page_token=token,
        first="page" not in request.args,
        fault=fault,
        typed=typed,
    )
