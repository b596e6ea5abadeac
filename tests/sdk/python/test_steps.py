"""The rules of `Delivery.step`, on the deliveries of `restante_agent.testing`."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from datetime import date
from typing import Any
from unittest.mock import Mock

import anyio.lowlevel
import pytest

from restante_agent import Reject
from restante_agent.errors import Stopped
from restante_agent.testing import get_saved_steps, make_delivery

pytestmark = pytest.mark.quick


@dataclass
class Draft:
    due: date
    words: tuple[str, ...]


async def write_async() -> str:
    await anyio.lowlevel.checkpoint()
    return "text"


@pytest.mark.parametrize(
    ("result", "expected"),
    [
        (None, None),
        ({1: (2.0,)}, {"1": [2.0]}),
        (Draft(date(2031, 5, 1), ("a",)), {"due": "2031-05-01", "words": ["a"]}),
    ],
)
def test_first_and_later_runs_get_the_same_json(result: object, expected: object) -> None:
    function, first = Mock(return_value=result), make_delivery()
    assert first.step("draft", function) == expected
    later = make_delivery(steps=get_saved_steps(first))
    assert later.step("draft", function) == expected
    assert (function.call_count, get_saved_steps(later)) == (1, {"draft": expected})


def test_changing_a_result_changes_no_saved_step() -> None:
    delivery = make_delivery(steps={"old": [1]})
    delivery.step("old", list[int]).append(2)
    delivery.step("new", list[int]).append(2)
    assert get_saved_steps(delivery) == {"old": [1], "new": []}


def test_exception_saves_nothing_and_leaves_the_name_free() -> None:
    delivery = make_delivery()
    with pytest.raises(ZeroDivisionError):
        delivery.step("a", lambda: 1 / 0)
    assert get_saved_steps(delivery) == {}
    assert delivery.step("a", lambda: 1) == 1


def test_failed_step_can_be_called_again_with_the_calls_in_its_function() -> None:
    delivery, inner = make_delivery(answers={"review": "accept"}), Mock(return_value=1)
    send = Mock(side_effect=[TimeoutError, "sent"])

    def function():
        return send(delivery.step("inner", inner), delivery.ask("review", "approvals", {}))

    with pytest.raises(TimeoutError):
        delivery.step("outer", function)
    assert (delivery.step("outer", function), inner.call_count) == ("sent", 1)


@pytest.mark.parametrize("name", [7, "", "x" * 101, "\ud800"])
def test_invalid_name_is_refused_before_the_function_runs(name: Any) -> None:
    with pytest.raises((TypeError, ValueError), match="name"):
        make_delivery().step(name, Mock(side_effect=AssertionError))


@pytest.mark.parametrize("steps", [{}, {"a": 1}])
def test_result_in_place_of_a_function_is_refused(steps: dict[str, int]) -> None:
    with pytest.raises(TypeError, match="lambda"):
        make_delivery(steps=steps).step("a", "text")  # type: ignore[call-overload]


@pytest.mark.parametrize("steps", [{}, {"a": 1}])
def test_name_of_a_finished_step_cannot_be_used_again(steps: dict[str, int]) -> None:
    delivery = make_delivery(steps=steps)
    delivery.step("a", int)
    with pytest.raises(ValueError, match="item's ID"):
        delivery.step("a", Mock(side_effect=AssertionError))


def test_name_of_a_running_step_cannot_be_used_again() -> None:
    delivery = make_delivery()
    with pytest.raises(ValueError, match="item's ID"):
        delivery.step("a", lambda: delivery.step("a", int))


def test_saved_and_running_steps_count_towards_the_limit() -> None:
    delivery = make_delivery(steps={str(n): n for n in range(998)})
    assert delivery.step("🎈" * 100, int) == 0
    assert delivery.step("98", int) == 98
    with pytest.raises(Reject, match="1,000 steps"):
        delivery.step("outer", lambda: delivery.step("inner", Mock(side_effect=AssertionError)))


def test_stopped_handler_gets_saved_steps_but_starts_no_other() -> None:
    delivery = make_delivery(steps={"a": 1}, stop_reason="shutdown")
    assert delivery.step("a", int) == 1
    with pytest.raises(Stopped):
        delivery.step("b", Mock(side_effect=AssertionError))


@pytest.mark.parametrize(
    ("result", "start"),
    [
        ({"private": {1}}, "step_invalid"),
        (Reject("private"), "step_invalid"),
        ("private" * 200_000, "step_too_large"),
    ],
    ids=["set", "outcome", "large"],
)
def test_result_that_cannot_be_saved_is_rejected_without_quoting_it(
    result: object, start: str
) -> None:
    delivery = make_delivery(steps={"earlier": "x" * 7_000_000})
    with pytest.raises(Reject, match=f"^{start}: .*'draft'") as raised:
        delivery.step("draft", lambda: result)
    assert "private" not in raised.value.reason
    with pytest.raises(Reject):
        delivery.step("next", Mock(side_effect=AssertionError))


@pytest.mark.anyio
@pytest.mark.parametrize("steps", [{}, {"a": "text"}])
@pytest.mark.parametrize("function", [write_async, lambda: write_async(), lambda: "text"])  # noqa: PLW0108
async def test_async_code_awaits_every_kind_of_function(
    function: Any, steps: dict[str, str]
) -> None:
    assert await asyncio.create_task(make_delivery(steps=steps).step("a", function)) == "text"


@pytest.mark.parametrize("function", [write_async, lambda: write_async()])  # noqa: PLW0108
def test_blocking_code_cannot_pass_an_async_function(function: Any) -> None:
    with pytest.raises(TypeError, match=r"asyncio\.run"):
        make_delivery().step("a", function)


@pytest.mark.parametrize("steps", [{"": 1}, dict.fromkeys(map(str, range(1001))), ["a"]])
def test_make_delivery_checks_the_saved_steps(steps: object) -> None:
    with pytest.raises((TypeError, ValueError), match="step"):
        make_delivery(steps=steps)  # type: ignore[arg-type]


def test_printed_event_has_no_results() -> None:
    event = make_delivery(steps={"a": "private"}).event
    assert event.steps == {"a": "private"}
    assert "private" not in f"{event} {event!r}"
