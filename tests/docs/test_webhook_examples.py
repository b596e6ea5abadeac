"""Compare the callback guide's example requests with real ones."""

from __future__ import annotations

import json
from typing import Any

from restante.audit.entries import IN_PROCESS
from restante.callbacks.secrets import compute_challenge_response
from tests.blueprints.support.callbacks import SECRET
from tests.docs.pages import blocks
from tests.restante.callbacks.fakes import VERBS, Hooks, answer_deliveries_with
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import make_tenant
from tests.support.paths import ROOT

PAGE = ROOT / "docs/how-to/deliver-events-to-a-webhook.md"
CHALLENGE, ANSWER, DELIVERY = (block.text for block in blocks(PAGE) if block.language == "http")


def parse(message: str) -> tuple[set[str], dict[str, Any]]:
    """Return the names of a message's headers, without those of the transport, and its body."""
    head, _, body = message.replace("\r", "").partition("\n\n")
    names = {line.partition(":")[0] for line in head.splitlines()[1:]}
    return names - {"Connection", "Content-Length", "Accept-Encoding"}, json.loads(body)


def test_examples_have_the_headers_and_fields_of_real_requests(database: TestDatabase) -> None:
    hooks, inbox = Hooks(database), make_tenant(database).agent(verbs=VERBS)
    answer_deliveries_with(hooks, 204)
    hooks.challenger.rechallenge(inbox.agent, hooks.active(inbox).id, audit=IN_PROCESS)
    inbox.publish(type="greeting", payload=b'{"text":"Hello"}')
    hooks.pass_once()
    for example, sent in zip((CHALLENGE, DELIVERY), hooks.receiver.requests, strict=True):
        (headers, body), (sent_headers, sent_body) = parse(example), parse(sent.decode())
        assert (headers, list(body)) == (sent_headers, list(sent_body))


def test_example_response_answers_the_example_challenge() -> None:
    expected = compute_challenge_response(SECRET, parse(CHALLENGE)[1]["challenge"])
    assert parse(ANSWER)[1] == {"challenge_response": expected}
    assert SECRET in PAGE.read_text()
