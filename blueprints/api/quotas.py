"""Apply the quotas that count per process to a request: its rate, its wait and its stream."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from blueprints.api.call import ApiRequest
from restante.accounts.quotas.limits import Quota
from restante.auth.authenticator import Caller
from restante.auth.tenant_limiter import Slot
from restante.errors import QuotaExceeded
from restante.instrumentation import EngineMetric, Measurement
from restante.notifications.streams import Stream
from restante_server.extensions import app_state

MAX_LIMIT_AGE_SECONDS = 1.0
"""A refused request runs no transaction, so it reads the limits again if they are older than this."""

_EXEMPT_ACTIONS = frozenset(
    {"ack", "release", "reject", "renew", "settle", "commit"}
    | {"cancel", "discard", "erase", "remove", "disable", "suspend"}
    | {"signing-keys"}  # An agent may need a new key to sign a settlement.
)
_SLOT_KEY = "restante.held_slot"


def is_exempt(method: str, rule: str) -> bool:
    """Return whether a route ends work or deletes data, which no quota may prevent."""
    return method == "DELETE" or (method == "POST" and rule.rpartition("/")[2] in _EXEMPT_ACTIONS)


def count_request(caller: Caller) -> None:
    """Count a request against `requests_per_second`.

    Raises:
        QuotaExceeded: The tenant is sending too many requests.
        Unauthenticated: The limits were read again, and the token is no longer valid.
    """
    state = app_state()
    try:
        state.tenant_limiter.count_request(caller.principal.tenant_id, caller.quota_limits)
    except QuotaExceeded:
        if state.authenticator.get_age(caller) < MAX_LIMIT_AGE_SECONDS:
            raise
        state.authenticator.reload(caller)
        state.tenant_limiter.count_request(caller.principal.tenant_id, caller.quota_limits)


def take_slot(caller: Caller, quota: Quota) -> Slot:
    """Count a stream or a held request of a confirmed caller. Raises QuotaExceeded."""
    limiter = app_state().tenant_limiter
    return limiter.take_slot(caller.principal.tenant_id, caller.quota_limits, quota)


@contextmanager
def hold_request(call: ApiRequest) -> Iterator[Slot]:
    """Count a request against `held_requests` during the block. Nested blocks share one slot.

    Raises:
        QuotaExceeded: Too many of the tenant's requests are waiting.
    """
    environ = call.http_request.environ
    if _SLOT_KEY in environ:
        yield environ[_SLOT_KEY]
        return
    with take_slot(call.caller, Quota.HELD_REQUESTS) as slot:
        slot.is_gone = call.is_client_gone
        environ[_SLOT_KEY] = slot
        try:
            yield slot
        finally:
            del environ[_SLOT_KEY]


def attach_slots(stream: Stream[Any], *slots: Slot) -> None:
    """Make a stream hold the slots until it is closed, or until its client is found to have left."""
    stream.slots = slots
    for slot in slots:
        slot.is_gone, slot.on_evict = stream.is_gone, stream.hang_up


def count_refusal(error: Exception) -> None:
    """Count an error in the metrics if it is a refusal for a quota."""
    if isinstance(error, QuotaExceeded):
        labels = (error.members["quota"],)
        app_state().metrics.observe([Measurement(EngineMetric.QUOTA_REFUSED, labels)])
