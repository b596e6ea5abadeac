"""Settle and claim for a group of requests, with one set of statements (see `storage.group_commit`).

The claim and settle endpoints all run `settle_and_claim`. A request may leave out either half.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from sqlalchemy.orm import Session

from restante.errors import CursorGone, RestanteError
from restante.inbox.leasing.claim import ClaimRequest, ClaimResult, claim_many
from restante.inbox.leasing.settle import Settlement, SettleResult, settle_batches
from restante.permissions.principal import Principal
from restante.storage.group_commit import Postponed


class ExchangeRequest(NamedTuple):
    """An agent's settlements, at most one for each event, and the claim that follows them."""

    agent: Principal
    settlements: Sequence[Settlement] = ()
    claim: ClaimRequest | None = None


class ExchangeResult(NamedTuple):
    """A result or error for each settlement, and for the claim if there was one."""

    settled: list[SettleResult | RestanteError]
    claimed: ClaimResult | CursorGone | None


def settle_and_claim(
    session: Session, requests: Sequence[ExchangeRequest]
) -> list[ExchangeResult | Postponed]:
    """Apply all settlements, then serve all claims. The settlements stand even if a claim fails.

    A claim sees the effect of the settlements, such as the next event of an ordering key. A request
    is postponed if a publisher has locked one of its ordering keys, or the inbox for a report.
    """
    settled = settle_batches(session, [(r.agent, r.settlements) for r in requests])
    pairs = list(zip(requests, settled, strict=True))
    claims = [(r.agent, r.claim) for r, results in pairs if r.claim and results is not None]
    claimed = iter(claim_many(session, claims))
    return [
        Postponed(request.agent.id)
        if results is None
        else ExchangeResult(results, next(claimed) if request.claim else None)
        for request, results in pairs
    ]
