"""Test required signatures on a real server, with two workers except on SQLite."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.deployment import Deployment
from tests.support.serving import Serve
from tests.support.signing_caller import add_signing_key
from tests.support.waiting import wait_until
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
    older = add_signing_key(caller)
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

    # A new key works on every worker at once. A deleted key stops working shortly after.
    newer = add_signing_key(caller)
    for _ in range(6):
        assert newer.call("GET", "A/inbox/stats").status_code == 200
    assert newer.call("DELETE", f"A/signing-keys/{older.signer.key_id}").status_code == 200

    def is_gone() -> bool:
        reported = {older.call("GET", "A/inbox/stats").json.get("type") for _ in range(6)}
        return reported == {"/problems/signature-unknown-key"}

    wait_until(is_gone, "an ended key to be unknown on every worker")
