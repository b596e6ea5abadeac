"""Test required signatures on a real server, with two workers except on SQLite."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.deployment import Deployment
from tests.support.serving import Serve
from tests.support.signing_caller import SigningCaller, sign_as
from tests.support.world import Caller

pytestmark = pytest.mark.slow

COPIES = 12


@pytest.fixture
def caller(serve: Serve, migrated_database_url: str, backend: str) -> Caller:
    served = serve(migrated_database_url, workers=1 if backend == "sqlite" else 2)
    return Deployment(served, require_signatures=True).agent


def test_signatures_nonces_and_key_changes_work_across_workers(caller: Caller) -> None:
    claim = ("POST", "A/inbox/claim", b'{"limit": 1}')
    refused = caller.post("A/inbox/claim", {"limit": 1})
    assert (refused.status_code, refused.json["type"]) == (401, "/problems/signature-missing")
    older = sign_as(caller)
    assert older.call(*claim).status_code == 200
    # The signature covers the encoded path.
    assert older.call("GET", "A/inbox/evt_%2F%41?x").status_code in {404, 422}
    assert older.call("GET", "A/inbox?projects=p%2Cp").status_code == 200

    # Exactly one of several concurrent copies succeeds, across all workers.
    fields = older.fields(*claim)
    with ThreadPoolExecutor(COPIES) as pool:
        calls = [pool.submit(older.send, *claim, fields) for _ in range(COPIES)]
        responses = [one.result() for one in calls]
    statuses = Counter(response.status_code for response in responses)
    assert statuses == {200: 1, 401: COPIES - 1}, responses
    slugs = {response.json["type"] for response in responses if response.status_code == 401}
    assert slugs == {"/problems/signature-nonce-replayed"}

    # The key of a new token works on every worker at once, and only with that token.
    newer = sign_as(caller.signed_in())
    mixed = SigningCaller(newer.caller, *caller.signing_key)
    for _ in range(6):
        assert newer.call(*claim).status_code == 200
        assert mixed.call(*claim).json["type"] == "/problems/signature-unknown-key"
