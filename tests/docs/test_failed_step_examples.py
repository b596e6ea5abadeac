"""Run the examples of the guide to long tasks in which a step can fail."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from restante_agent import Reject
from restante_agent.testing import get_saved_steps, make_delivery, run_handler
from tests.docs.pages import find_blocks

pytestmark = pytest.mark.quick


class CardError(Exception):
    pass


class OutOfStockError(Exception):
    pass


def load_job(heading: str, payload: object = None, **services: Mock) -> Callable[[], Any]:
    """Return a function that runs a section's handler, with the steps of its earlier runs."""
    names: dict[str, Any] = {"CardError": CardError, "OutOfStockError": OutOfStockError}
    names |= {"Reject": Reject, "asyncio": asyncio, "partial": partial, **services}
    (code,) = find_blocks(heading, "python", page="run-long-tasks")
    exec(code, names)  # noqa: S102 - the guide's own code
    steps: dict[str, Any] = {}

    def run() -> Any:
        delivery = make_delivery(payload, steps=steps)
        try:
            outcome = run_handler(names["handle"], delivery)
            return asyncio.run(outcome) if asyncio.iscoroutine(outcome) else outcome
        finally:
            steps.update(get_saved_steps(delivery))

    return run


def test_card_is_not_charged_after_the_invoice_was_sent() -> None:
    card, invoice = Mock(side_effect=[CardError, "card"]), Mock(return_value="invoice")
    receipt = Mock(side_effect=[OSError, None])
    run = load_job("Use a fallback", charge_card=card, send_invoice=invoice, send_receipt=receipt)
    with pytest.raises(OSError, match=r"^$"):
        run()
    run()
    assert (card.call_count, invoice.call_count) == (1, 1)
    assert [call.args for call in receipt.call_args_list] == [("invoice",), ("invoice",)]


def test_batch_retries_only_its_failed_items() -> None:
    send_mail = Mock(side_effect=[OSError, None, OSError, None, None])
    run = load_job("Retry only the failed items", {"user_ids": [1, 2, 3]}, send_mail=send_mail)
    with pytest.raises(RuntimeError, match="2 of the emails"):
        run()
    run()
    assert [call.args[0] for call in send_mail.call_args_list] == [1, 2, 3, 1, 3]


def test_parallel_steps_repeat_only_the_one_that_failed() -> None:
    fetch = AsyncMock(side_effect=["A", OSError, "C", "B"])
    run = load_job("Run steps in parallel", {"urls": ["a", "b", "c"]}, fetch=fetch)
    with pytest.raises(OSError, match=r"^$"):
        run()
    assert run() == ["A", "B", "C"]
    assert [call.args[0] for call in fetch.call_args_list] == ["a", "b", "c", "b"]


def test_redrive_does_not_ship_a_refunded_order() -> None:
    card, refund = Mock(return_value="ch_1"), Mock(return_value=None)
    ship = Mock(side_effect=[OutOfStockError, "shipped"])
    run = load_job("Undo earlier steps", charge_card=card, ship_order=ship, refund=refund)
    for _ in range(2):  # In a test, the run after a rejection is a redrive.
        assert run() == Reject("The order is out of stock, and was refunded.")
    ship.assert_called_once_with()
    card.assert_called_once_with()
    refund.assert_called_once_with("ch_1")
