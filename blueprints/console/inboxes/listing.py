"""Inboxes: all of a tenant's as a table, and one agent's with what is in it, what it holds and may do."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import urlencode

from flask import Blueprint, Response, request
from werkzeug.datastructures import MultiDict

from blueprints.console.access.scope_labels import build_cell
from blueprints.console.charts import sparkline
from blueprints.console.forms import InvalidInput, join_errors
from blueprints.console.guard import permission_required
from blueprints.console.inboxes.agent import load_grants, render_agent_page
from blueprints.console.layout import administrator, render_page
from blueprints.console.quarantine.filter import INVALID_CHOICE
from blueprints.console.responses import redirect
from restante.identity.agent_settings import pause_agent
from restante.identity.grant_list import EVERY
from restante.identity.machine_list import MachineStatus
from restante.identity.machine_status import set_status
from restante.identity.principal import PrincipalKind
from restante.identity.projects import projects_of
from restante.identity.roles import Right
from restante.identity.sessions import SignedIn
from restante.inbox.inbox_events import list_events
from restante.inbox.inbox_list import LIVE, MOST, read_inbox
from restante.inbox.inbox_narrowing import FULL, Which
from restante.inbox.inbox_table import By, InboxPage, list_inboxes
from restante.inbox.lifecycle import Status
from restante.inbox.reachability import POLLS
from restante.inbox.read_marks import read_positions
from restante.sampling.inbox_history import SLOT, SLOTS, trails
from restante.storage.transaction import Session

blueprint = Blueprint("inboxes", __name__)

INBOXES_PER_PAGE = 25
EVENTS_PER_PAGE = 25
MAX_IN_FLIGHT_SHOWN = 10
MAX_GRANTS_SHOWN = 12
"""Projects beside the inbox; the rest is in its tab."""
AGENT = PrincipalKind.AGENT
STATES = (
    *(Status.SCHEDULED, Status.PENDING, Status.CLAIMED, Status.QUARANTINED),
    *(Status.COMPLETED, Status.CANCELLED, Status.EXPIRED),
)
"""Those that wait, then those that have ended."""
STATE_LABELS = {
    Which.ACTIVE: "active",
    Which.AWAY: "away",
    Which.AWAY_WITH_MAIL: "away with mail waiting",
    Which.PAUSED: "paused",
    Which.FULL: f"at least {FULL:.0%} full",
    Which.DISABLED: "disabled",
    Which.REMOVED: "removed",
}
DEFAULT_SORT = By.PENDING
"""The fullest come first where nobody asks for anything else."""


@blueprint.get("/inboxes")
@permission_required(Right.EVENTS_READ)
def index(session: Session, who: SignedIn) -> Response:
    """A page of them, narrowed and ordered as the address says."""
    admin, asked = administrator(who), parse_inbox_query(request.args)
    page = InboxPage([], None, None)
    if not asked.faults:
        page = list_inboxes(
            session,
            admin,
            limit=INBOXES_PER_PAGE,
            token=request.args.get("page"),
            which=asked.which,
            begins=asked.begins,
            by=asked.by,
            backwards=asked.backwards,
        )
    ids = [line.agent.id for line in page.lines]
    return render_page(
        "inboxes/list.html",
        session,
        who,
        here="inboxes",
        lines=page.lines,
        page_token=page.next_page_token,
        sampled_until=None if page.slot_at is None else page.slot_at + SLOT,
        first="page" not in request.args,
        asked=asked,
        heads=COLUMNS,
        whiches=STATE_LABELS,
        trails={
            id_: pending_sparkline(some)
            for id_, some in trails(session, admin.tenant_id, ids).items()
        },
        most=MOST,
        polls=POLLS,
    )


@blueprint.get("/inboxes/<agent_id>")
@permission_required(Right.EVENTS_READ)
def show(session: Session, who: SignedIn, agent_id: str) -> Response:
    """One agent's inbox by state, what is in flight and what it may do."""
    admin, state = administrator(who), request.args.get("state", type=Status)
    if request.args.get("state") and state is None:
        raise InvalidInput(join_errors({"state": INVALID_CHOICE}), there=f"/inboxes/{agent_id}")
    line = read_inbox(session, admin, agent_id)
    rows, token = list_events(
        session, admin, line.agent, state, limit=EVENTS_PER_PAGE, token=request.args.get("page")
    )
    held, more_held = list_events(
        session, admin, line.agent, Status.CLAIMED, limit=MAX_IN_FLIGHT_SHOWN
    )
    one = load_grants(session, line.agent)
    slugs = [EVERY, *sorted(projects_of(session, admin.tenant_id))]
    cells = [build_cell(one, slug) for slug in slugs]
    return render_agent_page(
        "inboxes/agent_inbox.html",
        session,
        who,
        line,
        tab="inbox",
        state=state,
        states=STATES,
        rows=rows,
        page_token=token,
        first="page" not in request.args,
        held=held,
        read_positions=read_positions(session, line.agent.id),
        more_held=more_held is not None,
        cells=[cell for cell in cells if cell.granted][:MAX_GRANTS_SHOWN],
        number=len(one.grants),
        live=LIVE,
    )


@blueprint.post("/inboxes/<agent_id>/pause")
@permission_required(Right.AGENTS_WRITE)
def pause(session: Session, who: SignedIn, agent_id: str) -> Response:
    """Its claims answer nothing; it keeps receiving."""
    return _redirect_to_inbox(pause_agent(session, administrator(who), agent_id).public_id)


@blueprint.post("/inboxes/<agent_id>/resume")
@permission_required(Right.AGENTS_WRITE)
def resume(session: Session, who: SignedIn, agent_id: str) -> Response:
    """It goes on."""
    return _redirect_to_inbox(
        pause_agent(session, administrator(who), agent_id, paused=False).public_id
    )


@blueprint.post("/inboxes/<agent_id>/disable")
@permission_required(Right.AGENTS_WRITE)
def disable(session: Session, who: SignedIn, agent_id: str) -> Response:
    """Its tokens and streams end within a second; its mail is kept."""
    machine = set_status(session, administrator(who), AGENT, agent_id, MachineStatus.DISABLED)
    return _redirect_to_inbox(machine.public_id)


@blueprint.post("/inboxes/<agent_id>/enable")
@permission_required(Right.AGENTS_WRITE)
def enable(session: Session, who: SignedIn, agent_id: str) -> Response:
    """It may sign in again."""
    machine = set_status(session, administrator(who), AGENT, agent_id, MachineStatus.ACTIVE)
    return _redirect_to_inbox(machine.public_id)


def _redirect_to_inbox(public_id: str) -> Response:
    return redirect(f"/inboxes/{public_id}#acts")


class Column(NamedTuple):
    """A column: by what it orders (None: it does not), and whether its figures fall then."""

    title: str
    by: By | None = None
    falls: bool = False
    is_number: bool = True


COLUMNS = (
    Column("Agent", By.NAME, is_number=False),
    Column("Presence", is_number=False),
    Column("Pending", By.PENDING, falls=True),
    Column("Last 24\N{NO-BREAK SPACE}h", is_number=False),
    Column("Oldest", By.OLDEST, falls=True),
    Column("In flight", By.CLAIMED, falls=True),
    Column("Quarantined", By.QUARANTINED, falls=True),
    Column("Last seen", By.SEEN),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxQuery:
    """What an address of the table asks for."""

    which: Which | None = None
    begins: str = ""
    by: By = DEFAULT_SORT
    backwards: bool = False
    faults: Mapping[str, str] = field(default_factory=dict)
    """Of the fields that mean nothing, which narrow to nothing at all."""

    @property
    def narrows(self) -> bool:
        """Whether some are left out."""
        return bool(self.which or self.begins or self.faults)

    def address(self, page: str | None = None) -> str:
        """The table's as it is now, or a page of it."""
        return self._address(self.by, self.backwards, page)

    def by_head(self, head: Column) -> str:
        """The table's by that column; the other way round where it is by it already."""
        return self._address(head.by or DEFAULT_SORT, head.by is self.by and not self.backwards)

    def sorts(self, head: Column) -> str | None:
        """`ascending` or `descending`, as its figures are read; None: the table is by another."""
        if head.by is not self.by:
            return None
        return "descending" if head.falls is not self.backwards else "ascending"

    def _address(self, by: By, backwards: bool, page: str | None = None) -> str:  # noqa: FBT001 - a field
        fields = {
            "name": self.begins,
            "state": self.which,
            "sort": "" if by is DEFAULT_SORT else by,
            "order": "back" if backwards else "",
            "page": page,
        }
        said = urlencode({name: text for name, text in fields.items() if text})
        return f"/inboxes?{said}" if said else "/inboxes"


def parse_inbox_query(asked: MultiDict[str, str]) -> InboxQuery:
    """What stands in an address; an order that is none of ours is the usual one."""
    which = asked.get("state", type=Which)
    return InboxQuery(
        which=which,
        begins=asked.get("name", "").strip()[:190],
        by=asked.get("sort", DEFAULT_SORT, type=By),
        backwards=asked.get("order") == "back",
        faults={"state": INVALID_CHOICE} if asked.get("state") and which is None else {},
    )


def pending_sparkline(pending: Sequence[int | None]) -> tuple[str, str]:
    """A small line of what was pending each half hour of a day, and what it says."""
    known = [number for number in pending if number is not None]
    if not known:
        return "", ""
    hours = SLOTS // 2
    return sparkline(pending), f"At most {max(known):,} pending in {hours} h, {known[-1]:,} at last"
