"""Choose the inboxes that the overview lists under "Waiting work"."""

from __future__ import annotations

import heapq
from collections.abc import Collection

from sqlalchemy import select, union_all

from restante.models.callbacks import Callback, CallbackStatus
from restante.models.inbox import Inbox, Presence
from restante.models.stats import InboxProgress
from restante.reporting.inboxes.backlogs import SHORT_WAIT, Backlogs
from restante.reporting.inboxes.findings import InboxSet
from restante.reporting.inboxes.overviews import ONLINE_WINDOW


def rank_waiting_work(inboxes: InboxSet, backlogs: Backlogs, *, limit: int) -> list[bytes]:
    """Return the ids of up to `limit` inboxes with work, in the order in which they need a look.

    Healthy backlogs come last. Among the others, agents that are online but complete nothing come
    first, then the other online agents, and then those that are offline. Ties go to the largest.
    """
    now = inboxes.now
    doubtful = {id_ for id_, backlog in backlogs.items() if not backlog.is_healthy(now)}
    is_working = _load_online_agents(inboxes, doubtful) if doubtful else {}
    pending = {depth.recipient_id: depth.total.pending for depth in inboxes.depths}
    ranks = [
        (_GROUPS[is_working.get(id_)] if id_ in doubtful else _HEALTHY, -pending.get(id_, 0), id_)
        for id_ in backlogs
    ]
    return [agent_id for _, _, agent_id in heapq.nsmallest(limit, ranks)]


def _load_online_agents(inboxes: InboxSet, among: Collection[bytes]) -> dict[bytes, bool]:
    """Return whether each agent that is online has handled an event in the last five minutes."""
    now, progress = inboxes.now, InboxProgress
    is_working = (progress.handled_at > now - SHORT_WAIT).label("is_working")
    seen = (
        select(Inbox.recipient_id, is_working)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .join_from(Inbox, Presence, Presence.recipient_id == Inbox.recipient_id)
        .outerjoin(progress, progress.recipient_id == Inbox.recipient_id)
        .where(inboxes.select(among).includes(Inbox.tenant_id, Inbox.recipient_id))
        .where(Presence.last_seen_at > now - ONLINE_WINDOW)
    )
    called = (
        select(Callback.agent_id, is_working)
        .outerjoin_from(Callback, progress, progress.recipient_id == Callback.agent_id)
        .where(inboxes.select(among).includes(Callback.tenant_id, Callback.agent_id))
        .where(Callback.status == CallbackStatus.ACTIVE)
    )
    rows = inboxes.session.connection().execute(union_all(seen, called)).all()
    return {agent_id: bool(works) for agent_id, works in rows}


_GROUPS = {False: 0, True: 1, None: 2}
"""The order of agents that complete nothing, that complete events, and that are offline."""
_HEALTHY = len(_GROUPS)
