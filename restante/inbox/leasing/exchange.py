"""Settle and claim for a group of requests, with one set of statements (see `storage.group_commit`).

The claim and settle endpoints run `settle_and_claim`. A request may leave out either half.
Only a release with a question takes another way, through `ask`, because it also publishes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from sqlalchemy.orm import Session

from restante.inbox.leasing.claim import Claim, ClaimOptions, ClaimResult, serve_claims
from restante.inbox.leasing.settle import SettleBatch, Settlement, SettleOutcome, settle_batches
from restante.inbox.state.reports import write_follow_ups
from restante.permissions.principal import Principal
from restante.storage.group_commit import Postponed


class ExchangeRequest(NamedTuple):
    """An agent's settlements, at most one for each event, and the claim that follows them."""

    agent: Principal
    settlements: Sequence[Settlement] = ()
    claim: ClaimOptions | None = None


class ExchangeResult(NamedTuple):
    """A result or error for each settlement, and the claim's result if there was one."""

    settled: list[SettleOutcome]
    claimed: ClaimResult | None


def settle_and_claim(
    session: Session, requests: Sequence[ExchangeRequest]
) -> list[ExchangeResult | Postponed]:
    """Apply all settlements, then serve all claims. The settlements stand even if a claim fails.

    A claim sees the effect of the settlements, such as the next event of an ordering key. A request
    is postponed if a publisher has locked an ordering key that it needs, or the inbox for a report.
    """
    batches = [SettleBatch(request.agent, request.settlements) for request in requests]
    results: list[ExchangeResult | Postponed] = []
    claims = []
    for request, settled in zip(requests, settle_batches(session, batches), strict=True):
        if isinstance(settled, Postponed):
            results.append(settled)
        elif request.claim is None:
            results.append(ExchangeResult(settled.outcomes, None))
        else:
            claims.append(claim := Claim(request.agent, request.claim))
            results.append(ExchangeResult(settled.outcomes, claim.result))
    if claims:
        write_follow_ups(session)  # A report may be for an agent that is about to claim.
        serve_claims(session, claims)  # This fills in their results.
    return results
