"""Follow the tutorial's part without GitHub, with the real Claude Code and a browser."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.docs.checkout import serve_demo
from tests.docs.pages import blocks
from tests.docs.review_tutorial import PAGE, prepare_home, sign_in, start_script, wait_for_log
from tests.support.github import FINDING, REVIEW, review
from tests.support.ports import free_port
from tests.support.scripted_model import Model, serve_model

pytestmark = pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents")


@pytest.mark.timeout(400)
def test_demo_posts_one_review_of_the_newest_trusted_push(tmp_path: Path) -> None:
    port = str(free_port())
    log_in, send, listen, posted = (b.text.replace("8001", port) for b in list(blocks(PAGE))[3:])
    with ExitStack() as stack:
        model = stack.enter_context(serve_model(Model(respond=review)))
        demo = stack.enter_context(serve_demo(tmp_path))
        checkout = prepare_home(demo, tmp_path / "home", model.url)
        phone = sign_in(stack, checkout)
        phone.approve_login(start_script(stack, checkout, log_in))
        github = start_script(stack, checkout, send)
        wait_for_log(github, "Waiting for comments")

        listener = start_script(stack, checkout, listen)
        wait_for_log(listener, "Waiting for confirmation")
        assert "stranger is not trusted" in listener.tail()
        assert "New comment" not in github.tail()
        phone.accept("/questions", "Post this review?", FINDING)
        wait_for_log(github, posted)
        wait_for_log(listener, "outcome=acked", 3)
        assert (github.tail().count(REVIEW), len(model.requests)) == (1, 3)
