"""Bulk jobs: their history, progress, cancellation and continuation."""

from __future__ import annotations

from collections.abc import Mapping

from flask import Blueprint, redirect, render_template, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, permission_required
from blueprints.console.common.filters import plural
from blueprints.console.common.forms import paging
from blueprints.console.common.lookups import load_names
from blueprints.console.common.sensitive_actions import SensitiveAction, name_targets
from restante.bulk import jobs, remaining
from restante.bulk.progress import list_job_progress
from restante.ids import Prefix, decode_id, encode_id
from restante.models.bulk import JobState
from restante.permissions.roles import Permission
from restante.reporting.inboxes.canaries import load_canary

blueprint = Blueprint("jobs", __name__)

PAGE_SIZE = 25


@blueprint.get("/jobs")
@permission_required(Permission.QUARANTINE_READ)
def index(session: Session) -> str:
    """List bulk jobs, newest first."""
    page = jobs.list_jobs(session, current_user.admin, **paging(PAGE_SIZE))
    return render_template(
        "console/quarantine/jobs.html",
        page=page,
        names=load_names(session, [job.actor_id for job in page.items]),
    )


@blueprint.get("/jobs/<job_id>")
@permission_required(Permission.QUARANTINE_READ)
def show(session: Session, job_id: str) -> str:
    """Show a job."""
    admin = current_user.admin
    job = jobs.read_job(session, admin, decode_id(Prefix.JOB, job_id))
    stopper_id = jobs.find_cancelling_actor(session, admin, job)
    running = list_job_progress(session, admin, job_id=job.job_id)
    is_halted = job.awaits_canary or job.state is JobState.CANCELLED
    return render_template(
        "console/quarantine/job.html",
        section="events" if job.action in ("cancel", "erase") else "quarantine",
        job=job,
        progress=running[0] if running else None,
        canary=load_canary(session, admin, job),
        has_remaining=is_halted and remaining.has_remaining(session, job.job_id),
        outcomes=remaining.count_outcomes(session, job.job_id) if is_halted else [],
        left_count=remaining.count_left_in_quarantine(session, job)
        if job.state is JobState.CANCELLED
        else None,
        stopped_by=stopper_id,
        names=load_names(session, [job.actor_id, stopper_id, job.agent_public_id]),
        may_cancel=current_user.can(jobs.REQUIRED_PERMISSIONS[job.action]),
    )


def _name_job(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    job = jobs.read_job(session, current_user.admin, decode_id(Prefix.JOB, ids["job_id"]))
    agent = name_targets(session, {"agent_id": job.agent_public_id}) if job.agent_public_id else {}
    return {"Job": f"{job.action.capitalize()} {plural(job.total, 'event')}"} | agent


@blueprint.post("/jobs/<job_id>/cancel")
@permission_required(
    Permission.EVENTS_REDRIVE,
    sudo=SensitiveAction("Stop job", targets=_name_job, is_conditional=True),
)
def cancel(session: Session, job_id: str) -> Response:
    """Stop a job, without undoing what it has done. Stopping an erasure requires sudo mode."""
    job = jobs.cancel_job(session, current_user.admin, decode_id(Prefix.JOB, job_id))
    return redirect(url_for(".show", job_id=job.public_id), 303)


@blueprint.post("/jobs/<job_id>/continue")
@permission_required(Permission.EVENTS_REDRIVE)
def resume(session: Session, job_id: str) -> Response:
    """Redrive the remaining events of a job that waits for its first event or has stopped.

    The field `state` is the state that the member saw. If the first event has failed since then,
    the job stays stopped and its page shows why.
    """
    admin, raw_id = current_user.admin, decode_id(Prefix.JOB, job_id)
    if request.form.get("state") == JobState.RUNNING:
        remaining.skip_canary(session, admin, raw_id)
    elif new_id := remaining.continue_job(session, admin, raw_id, canary="test" in request.form):
        job_id = encode_id(Prefix.JOB, new_id)
    return redirect(url_for(".show", job_id=job_id), 303)


@blueprint.post("/jobs/<job_id>/dismiss")
@permission_required(Permission.EVENTS_REDRIVE)
def dismiss(session: Session, job_id: str) -> Response:
    """Remove a stopped job from the overview's alerts."""
    remaining.dismiss_job(session, current_user.admin, decode_id(Prefix.JOB, job_id))
    return redirect(url_for(".show", job_id=job_id), 303)


def start_job(session: Session, order: jobs.BulkRequest) -> Response:
    """Start a job, and redirect to its page."""
    return redirect_to_job(jobs.start_job(session, current_user.admin, order))


def redirect_to_job(job_id: bytes) -> Response:
    """Redirect to a job's page."""
    return redirect(url_for("console.jobs.show", job_id=encode_id(Prefix.JOB, job_id)), 303)
