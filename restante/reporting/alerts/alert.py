"""What a rule of "Needs attention" receives and returns."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import IntEnum
from typing import NamedTuple

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.inbox.reading.event_filter import EventFilter
from restante.permissions.roles import Permission
from restante.quarantine.causes import FailureCause, list_groups
from restante.reporting.inboxes.findings import InboxSet
from restante.reporting.inboxes.queues import Queue, list_notable_queues
from restante.reporting.stats.depths import InboxDepth


@dataclass
class TenantState:
    """A tenant as one of its members sees it, with the facts that the overview shares with the rules.

    Attributes:
        depths: The depths of all inboxes that have unfinished events.
        unroutable: The number of assignments that no agent can take.
        only_due: The caller only sends notifications, so a rule may skip what is not due.
        queues: The queues with overdue events, or with events that wait for a retry.
        causes: The causes of quarantine, largest first.
    """

    session: Session
    admin: AdminCaller
    now: datetime
    depths: Sequence[InboxDepth]
    unroutable: int
    only_due: bool = False
    inboxes: InboxSet = field(init=False)
    queues: Sequence[Queue] = field(init=False)
    causes: Sequence[FailureCause] = field(init=False)

    def __post_init__(self) -> None:
        self.admin.require(Permission.EVENTS_READ)
        self.inboxes = InboxSet(self.session, self.now, self.depths, self.admin.tenant_id)
        self.queues = list_notable_queues(self.inboxes)
        self.causes = list_groups(self.session, self.admin, EventFilter())


class Severity(IntEnum):
    """The place of a row. Rows with the same severity are in the order of their rules."""

    QUESTION = 0
    ERROR = 1
    WARNING = 2
    NOTICE = 3


class Problem(NamedTuple):
    """One thing that members can be notified of.

    Attributes:
        label: Fixed text for the notification.
        id: Stays the same while the problem lasts.
        named_id: The public ID of the resource to name. Names leave the server, so it must be a client
            or a source, which only administrators can name.
        is_due: False while the problem may end without a person, such as when its agent wakes.
        is_covered: The notification of another problem also stands for this one.
        topic: Identifies the problem together with `id`, if its label can change.
    """

    label: str
    id: str
    named_id: str | None = None
    is_due: bool = True
    is_covered: bool = False
    topic: str | None = None


@dataclass(frozen=True, slots=True)
class Alert:
    """One row of "Needs attention".

    Attributes:
        kind: The name of its template in `templates/console/alerts/`.
        subject: What that template describes.
        list_problems: Returns what to notify members of. The overview never calls it, so it may be slow.
    """

    kind: str
    severity: Severity
    subject: object
    list_problems: Callable[[], Iterable[Problem]]
