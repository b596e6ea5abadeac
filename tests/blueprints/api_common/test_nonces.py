"""A claim stores its nonce in its own transaction, and uses it up however that transaction ends."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest
from werkzeug.test import TestResponse

from blueprints.api_common import auth
from restante.errors import OutcomeUnknown, Overloaded
from restante.storage import transaction
from tests.blueprints.support.problems import problem
from tests.blueprints.support.signed_requests import AUTHORITY, CLAIM, create_signer, signed
from tests.support.world import Caller, World

pytestmark = [pytest.mark.usefixtures("database"), pytest.mark.all_databases]
Send = Callable[[bytes], TestResponse]
Intercept = Callable[[Any, str, Callable[[Callable[[], None]], None]], None]
REPLAYED = (401, "signature-nonce-replayed")


@pytest.fixture
def settings() -> dict[str, object]:
    return {"public_url": f"https://{AUTHORITY}"}


@pytest.fixture
def send(alice: Caller) -> Send:
    """Return a function that sends claims with one nonce. The server has cached the key."""
    claim = partial(signed, alice, create_signer(alice), "POST", "A/inbox/claim")
    claim(CLAIM)
    return partial(claim, nonce="always-the-same-nonce")


@pytest.fixture
def intercept(monkeypatch: pytest.MonkeyPatch) -> Intercept:
    """Return a function that hands the next call of a module's function to a replacement."""

    def patch(module: Any, name: str, replacement: Callable[[Callable[[], None]], None]) -> None:
        original = getattr(module, name)

        def call_once(argument: object) -> None:
            setattr(module, name, original)
            replacement(partial(original, argument))

        monkeypatch.setattr(module, name, call_once)

    return patch


def fail(error: type[Exception], commit: Callable[[], None], *, commits: bool = False) -> None:
    if commits:
        commit()
    raise error


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (CLAIM, 200),
        (b'{"wait_seconds": 1}', 200),
        (b'{"after_cursor": 9}', 410),
        (b'{"projects": ["other"]}', 403),
        (b"{", 400),
    ],
)
def test_claim_without_events_cannot_be_replayed(
    alice: Caller, send: Send, body: bytes, status: int
) -> None:
    assert send(body).status_code == status
    alice.publish(alice)
    assert problem(send(body)) == REPLAYED
    assert len(alice.claim()) == 1


@pytest.mark.parametrize(
    ("error", "commits", "slug"),
    [
        (Overloaded, False, "overloaded"),
        (OutcomeUnknown, False, "outcome-unknown"),
        (OutcomeUnknown, True, "outcome-unknown"),
    ],
)
def test_failed_commit_is_reported_and_cannot_be_replayed(
    send: Send, intercept: Intercept, error: type[Exception], slug: str, *, commits: bool
) -> None:
    intercept(transaction, "commit", partial(fail, error, commits=commits))
    assert problem(send(CLAIM)) == (503, slug)
    assert problem(send(CLAIM)) == REPLAYED


def test_retried_transaction_stores_the_nonce_again(send: Send, intercept: Intercept) -> None:
    intercept(transaction, "commit", partial(fail, transaction.RetryTransaction))
    assert send(CLAIM).status_code == 200
    assert problem(send(CLAIM)) == REPLAYED


def test_retried_transaction_checks_the_expiry_again(
    world: World, send: Send, intercept: Intercept
) -> None:
    """The nonce of another copy may have been pruned by then."""

    def stall(_commit: object) -> None:
        world.pass_time(120)
        raise transaction.RetryTransaction

    intercept(transaction, "commit", stall)
    assert problem(send(CLAIM)) == (401, "signature-expired")


def test_request_counts_as_the_replay_if_a_copy_ran_after_its_rollback(
    send: Send, intercept: Intercept
) -> None:
    def let_copy_run(store: Callable[[], None]) -> None:
        with ThreadPoolExecutor() as pool:
            assert pool.submit(send, CLAIM).result().status_code == 200
        store()

    intercept(transaction, "commit", partial(fail, Overloaded))
    intercept(auth, "use_up_nonce", let_copy_run)
    assert problem(send(CLAIM)) == REPLAYED


def test_only_one_of_concurrent_copies_claims(alice: Caller, send: Send) -> None:
    for _ in range(4):
        alice.publish(alice)
    with ThreadPoolExecutor(4) as pool:
        responses = list(pool.map(send, [CLAIM] * 4))
    assert sorted(response.status_code for response in responses) == [200, 401, 401, 401]
    assert len(alice.claim(limit=4)) == 3
