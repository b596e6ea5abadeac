"""GitHub webhooks, signed by GitHub's library, reach an SDK agent through a real server."""

from __future__ import annotations

import hmac
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Barrier

from tests.end_to_end.acceptance import github_bodies
from tests.end_to_end.acceptance.sources import SECRET, GitHubSource, run_agent
from tests.support.deployment import Deploy
from tests.support.programs.octokit import sign_with_octokit
from tests.support.waiting import wait_until


def test_webhook_delivered_three_times_to_an_offline_agent_is_handled_once(
    deploy: Deploy, tmp_path: Path
) -> None:
    served = deploy(workers=2)
    github = GitHubSource(served)
    examples = list({example.name: example for example in github_bodies.bodies()}.values())[::4]
    bodies = [example.text + b"\n" for example in examples]
    signatures = sign_with_octokit(SECRET, bodies)
    deliveries = list(zip([example.name for example in examples], bodies, signatures, strict=True))
    for delivery in deliveries:
        with ThreadPoolExecutor(2) as pool:
            twice = [pool.submit(github.deliver, *delivery) for _ in range(2)]
        assert [attempt.result() for attempt in twice] == [200, 200]
    served.served.kill()
    served.served.restart()
    assert {github.deliver(*delivery) for delivery in deliveries} == {200}

    handled = run_agent(served, tmp_path)
    assert [(event.type, event.payload) for event in handled] == [
        (f"github.{example.name}", example.payload) for example in examples
    ]
    producers = {(e.producer.kind, e.producer.id, e.producer.signed) for e in handled}
    assert producers == {("source", github.source_id, True)}
    assert github.deliver(*deliveries[0]) == 200
    assert run_agent(served, tmp_path) == []

    # Every process saves the refusals that it held back. An iterator is sent in chunks.
    assert {github.deliver("push", b"{}", signatures[0]) for _ in range(70)} == {401}
    assert github.deliver("push", iter([b" " * (25 * 1024 * 1024 + 1)]), signatures[0]) == 413
    assert github.count("too_large") == 1
    wait_until(lambda: github.count("bad_signature") == 70, "every forgery is counted")


def test_simultaneous_pushes_beyond_the_anonymous_allowance_reach_the_agent(
    deploy: Deploy, tmp_path: Path
) -> None:
    def push(number: int) -> int:
        def pieces() -> Iterator[bytes]:
            yield body[:-1]
            almost_sent.wait(60)
            yield body[-1:]

        body = b"%d" % number * (25 * 1024 * 1024)
        signature = hmac.digest(SECRET.encode(), body, "sha256").hex()
        return github.deliver("push", pieces(), f"sha256={signature}")

    served, almost_sent = deploy(workers=1), Barrier(3)
    github = GitHubSource(served)
    with ThreadPoolExecutor(3) as pool:
        assert list(pool.map(push, range(3))) == [200] * 3
    assert {event.payload["head"][0] for event in run_agent(served, tmp_path)} == set("012")
