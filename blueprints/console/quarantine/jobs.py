"""Triage jobs: how far one is, its end, and who did what."""

from __future__ import annotations

from flask import Blueprint, Response, request

from blueprints.console.guard import permission_required
from blueprints.console.layout import administrator, render_page
from blueprints.console.responses import redirect
from restante.identity.called import called
from restante.identity.roles import Right, may
from restante.identity.sessions import SignedIn
from restante.inbox.triage import jobs
from restante.inbox.triage.job_list import list_jobs, stopped_by
from restante.inbox.triage.under_way import under_way
from restante.storage.ids import Prefix, decode_id
from restante.storage.transaction import Session

blueprint = Blueprint("jobs", __name__)

PAGE_SIZE = 25


@blueprint.get("/quarantine/jobs")
@permission_required(Right.QUARANTINE_READ)
def index(session: Session, who: SignedIn) -> Response:
    """What was done to many events, newest first."""
    admin = administrator(who)
    found, token = list_jobs(session, admin, limit=PAGE_SIZE, token=request.args.get("page"))
    return render_page(
        "quarantine/jobs.html",
        session,
        who,
        here="quarantine",
        jobs=found,
        page_token=token,
        first="page" not in request.args,
        names=called(session, admin.tenant_id, [job.actor_id for job in found]),
    )


@blueprint.get("/quarantine/jobs/<job_id>")
@permission_required(Right.QUARANTINE_READ)
def show(session: Session, who: SignedIn, job_id: str) -> Response:
    """One of them."""
    return _render_job(session, who, job_id, "quarantine/job.html")


@blueprint.get("/quarantine/jobs/<job_id>/progress")
@permission_required(Right.QUARANTINE_READ, polled=True)
def progress(session: Session, who: SignedIn, job_id: str) -> Response:
    """The part of its page that moves."""
    return _render_job(session, who, job_id, "quarantine/_job_progress.html", moved=True)


@blueprint.post("/quarantine/jobs/<job_id>/cancel")
@permission_required(Right.EVENTS_REDRIVE)
def cancel(session: Session, who: SignedIn, job_id: str) -> Response:
    """No further event of it goes; what has gone stays."""
    found = jobs.cancel(session, administrator(who), decode_id(Prefix.JOB, job_id))
    return redirect(f"/quarantine/jobs/{found.public_id}")


def _render_job(
    session: Session, who: SignedIn, job_id: str, template: str, *, moved: bool = False
) -> Response:
    admin = administrator(who)
    found = jobs.read(session, admin, decode_id(Prefix.JOB, job_id))
    by = stopped_by(session, admin, found)
    going = under_way(session, admin, job_id=found.job_id)
    return render_page(
        template,
        session,
        who,
        here="quarantine",
        job=found,
        going=going[0] if going else None,
        moved=moved,
        stopped_by=by,
        names=called(session, admin.tenant_id, [found.actor_id, by]),
        may_cancel=may(who.operator.role, jobs.NEEDED[found.action]),
    )
