"""Projects and their settings."""

from __future__ import annotations

from functools import partial

from flask import Blueprint, flash, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.edit_form import EditField, EditForm, WholeNumberField
from blueprints.console.common.forms import FormError, field_errors, paging
from blueprints.console.common.saved_forms import resume_with
from restante.accounts import projects
from restante.context import context
from restante.errors import RestanteError, ValidationFailed
from restante.models.accounts import OnQuarantine, Project
from restante.permissions.roles import Permission

blueprint = Blueprint("projects", __name__)

PAGE_SIZE = 50
UNIT_SECONDS = {"s": 1, "min": 60, "h": 3_600, "d": 86_400}
"""The length of each unit in which a duration can be entered."""
POLICY_LABELS = {OnQuarantine.SKIP: "Continue", OnQuarantine.HOLD: "Hold"}


class PolicyField(EditField):
    """What happens to an ordering key when one of its events is quarantined."""

    def parse(self, text: str) -> OnQuarantine:
        if text not in POLICY_LABELS:
            raise ValueError("Select Continue or Hold")
        return OnQuarantine(text)

    def describe(self, value: OnQuarantine) -> str:
        return POLICY_LABELS[value]


class DurationField(WholeNumberField):
    """A number of seconds, entered in the unit that the control `NAME_unit` selects."""

    max_digits = 9

    def process_formdata(self, valuelist: list[str]) -> None:
        if valuelist:
            self.unit = request.form.get(f"{self.name}_unit", "s")
        super().process_formdata(valuelist)

    def parse(self, text: str) -> int:
        if self.unit not in UNIT_SECONDS:
            raise ValueError("Choose a unit from the list")
        return super().parse(text) * UNIT_SECONDS[self.unit]

    def describe(self, value: int) -> str:
        return " ".join(_split_duration(value))

    def process_data(self, value: int) -> None:
        self.data = value
        self.text, self.unit = _split_duration(value)


class AttemptsField(WholeNumberField):
    """A number of attempts. No number means the server's default."""

    def describe(self, value: int | None) -> str:
        return str(value or "the default")


class BackoffField(EditField):
    """The base and the maximum delay in seconds, entered in the controls `NAME` and `NAME_max`."""

    def process_formdata(self, valuelist: list[str]) -> None:
        if not valuelist:
            return
        base, maximum = valuelist[0].strip(), request.form.get(f"{self.name}_max", "").strip()
        self.data, self.texts = None, [base, maximum]
        if base or maximum:
            try:
                self.data = {"base_seconds": float(base), "max_seconds": float(maximum)}
            except ValueError:
                raise ValueError("Enter both delays in seconds, or leave both empty") from None

    def describe(self, value: dict[str, float] | None) -> str:
        return "{} to {} seconds".format(*_format_backoff(value)) if value else "the default"

    def process_data(self, value: dict[str, float] | None) -> None:
        self.data, self.texts = value, _format_backoff(value) if value else ["", ""]


class ProjectForm(EditForm):
    """A project's settings."""

    on_quarantine = PolicyField()
    max_hops = WholeNumberField()
    keep_payload_seconds = DurationField()
    max_attempts = AttemptsField(optional=True)
    backoff = BackoffField()

    def describe_error(self, error: RestanteError) -> FormError:
        described = super().describe_error(error)
        if problem := (described.errors or {}).get("backoff"):
            return FormError(errors={"backoff": f"A delay {problem}"})
        return described


@blueprint.get("/projects")
@permission_required(Permission.AGENTS_READ)
def index(session: Session) -> Response:
    """List one page of projects, sorted by slug."""
    return _render_list(session)


@blueprint.post("/projects")
@permission_required(Permission.AGENTS_WRITE, draft_label="Create project")
def create(session: Session) -> Response:
    """Create a project and redirect to its settings."""
    slug = request.form.get("slug", "").strip()
    try:
        project = projects.add_project(session, current_user.admin, slug)
    except ValidationFailed as error:
        return _render_list(session, FormError(errors=field_errors(error)))
    return redirect(url_for(".show", slug=project.slug), 303)


@blueprint.get("/projects/<slug>")
@permission_required(Permission.AGENTS_READ)
def show(session: Session, slug: str) -> Response:
    """Show a project's settings."""
    return _show_form(session, slug)


def _show_form(session: Session, slug: str) -> Response:
    project = projects.read_project(session, current_user.admin, slug)
    return _render_project(session, project, ProjectForm(project))


@blueprint.post("/projects/<slug>")
@permission_required(Permission.AGENTS_WRITE, resume=resume_with(_show_form))
def update(session: Session, slug: str) -> Response:
    """Save the edited settings, unless someone else has changed one of them in the meantime."""
    project = projects.read_project(session, current_user.admin, slug, locked=True)
    form = ProjectForm(project)
    if form.save(partial(projects.change_project, session, current_user.admin, slug)):
        flash("Settings saved. Changes take effect within a second.")
        return redirect(url_for(".show", slug=project.slug), 303)
    return _render_project(session, project, form)


def _render_list(session: Session, error: FormError | None = None) -> Response:
    page = projects.list_projects(session, current_user.admin, **paging(PAGE_SIZE))
    return render_form(
        "console/tenant/projects.html",
        error=error,
        page=page,
        slug=request.form.get("slug", "").strip()[:64],
    )


def _render_project(session: Session, project: Project, form: ProjectForm) -> Response:
    return render_form(
        "console/tenant/project.html",
        project=project,
        form=form,
        default_attempts=context(session).limits.max_attempts,
    )


def _format_backoff(backoff: dict[str, float]) -> list[str]:
    return [str(backoff[name]).removesuffix(".0") for name in ("base_seconds", "max_seconds")]


def _split_duration(seconds: int) -> tuple[str, str]:
    """Return a duration in the largest unit that divides it, such as (`90`, `min`)."""
    unit = next(unit for unit in reversed(UNIT_SECONDS) if seconds % UNIT_SECONDS[unit] == 0)
    return str(seconds // UNIT_SECONDS[unit]), unit
