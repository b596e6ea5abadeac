"""A readable example of each rule of a job, and what the generator cannot write.

`rules.test.mjs` in tests/sdk/js/cases has the same for JavaScript.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http import HTTPStatus
from threading import Event as Flag
from types import SimpleNamespace
from unittest.mock import Mock

import anyio
import httpx2
import pytest
from pydantic import TypeAdapter, ValidationError

from restante_agent import Outage, Reject, current_delivery
from restante_agent.job.error_copies import rebuild_error
from restante_agent.job.failures import MAX_ROWS, PREFIX
from restante_agent.runner.listener.event_filter import SkipCounter
from restante_agent.testing import get_questions, get_saved_steps, make_delivery, run_handler
from tests.sdk.jobs.interpreter import StepError
from tests.sdk.jobs.programs import Job
from tests.sdk.jobs.runners import run_async, run_in_threads, work_for
from tests.sdk.jobs.server import Event

pytestmark = pytest.mark.quick


def play(handler, **decisions):
    """Return the history of an event, on a simulated clock. The event is redriven after a quarantine."""
    run = run_async if asyncio.iscoroutinefunction(handler) else run_in_threads

    def make_handler(_job, delivery, _world):
        return SimpleNamespace(handle=lambda: handler(delivery))

    return Event(Job(decisions=decisions), lambda request: run(request, make_handler)).finish()


def ask(delivery, name):
    return delivery.ask(name, "approvals", {"text": name})


def fail_once(error=OSError):
    return Mock(side_effect=[error, "done"])


def count_calls(*functions):
    return [function.call_count for function in functions]


@pytest.fixture
def act():
    return Mock(return_value="acted")


def test_fallback_is_not_followed_by_its_original(act):
    card, mail = fail_once(), fail_once()

    def handle(delivery):
        try:
            delivery.step("card", card)
        except OSError:
            delivery.step("invoice", act)
        return delivery.step("mail", mail)

    assert (play(handle).result, count_calls(card, act, mail)) == ("done", [1, 1, 2])


def test_own_error_retries_the_failed_items_of_a_batch():
    items = {"a": fail_once(), "b": Mock(return_value=1), "c": fail_once()}

    def handle(delivery):
        failed = []
        for name, send in items.items():
            try:
                delivery.step(name, send)
            except OSError:
                failed.append(name)
        if failed:
            raise RuntimeError(failed)

    assert (play(handle).status, count_calls(*items.values())) == ("completed", [2, 1, 2])


def test_long_outage_of_a_batch_does_not_fill_the_log():
    def handle(delivery):
        for name in "abc":
            with suppress(OSError):
                delivery.step(name, Mock(side_effect=OSError))
        raise Outage

    history = play(handle)
    assert (history.status, len(history.list_names("saved"))) == ("pending", 3)


def test_compensation_that_rejects_is_repeated_only_by_a_redrive(act):
    ship = fail_once()

    def handle(delivery):
        try:
            return delivery.step("ship", ship)
        except OSError:
            delivery.step("refund", act)
            return Reject("The order was refunded.")

    history = play(handle)
    assert (len(history.list_names("redrive")), count_calls(ship, act)) == (1, [2, 1])


@pytest.mark.parametrize("decision", ["decline", "edit", "expired"])
@pytest.mark.parametrize("goes_on_with", ["step", "question", "result"])
def test_run_that_skips_a_refusal_is_quarantined(decision, goes_on_with, act):
    def handle(delivery):
        if not delivery.event.answers:
            ask(delivery, "deploy")
        if goes_on_with == "step":
            delivery.step("deploy", act)
        elif goes_on_with == "question":
            ask(delivery, "other")

    history = play(handle, deploy=decision)
    assert (history.reason[:14], history.list_names("asked")) == ("answer_unread:", ["deploy"])
    assert "'deploy'" in history.reason
    act.assert_not_called()


def test_deployment_can_add_a_step_before_an_accepted_question(act):
    def handle(delivery):
        if delivery.event.answers:
            delivery.step("new", act)
        return ask(delivery, "deploy").decision

    assert (play(handle, deploy="accept").result, act.call_count) == ("accept", 1)


@pytest.mark.parametrize("is_in_step", [False, True])
def test_refunded_order_is_not_shipped(is_in_step, act):
    ship = fail_once()

    def handle(delivery):
        def refund():
            if ask(delivery, "refund").decision == "accept":
                delivery.step("refund", act)

        try:
            delivery.step("ship", ship)
        except OSError:
            delivery.step("compensate", refund) if is_in_step else refund()
            raise

    assert "answer_unread" in play(handle, refund="accept").reason
    assert count_calls(ship, act) == [1, 1]


def test_timeout_of_a_held_step_names_the_unread_answer(act):
    async def handle(delivery):
        if not delivery.event.answers:
            await ask(delivery, "deploy")
        await asyncio.wait_for(delivery.step("deploy", act), 5)

    assert "answer_unread" in play(handle, deploy="decline").reason


def test_timeout_is_repeated_instead_of_its_step(act):
    scan = Mock(side_effect=[1000, 0])

    async def handle(delivery):
        try:
            await asyncio.wait_for(delivery.step("scan", lambda: work_for(scan())), 5)
        except TimeoutError:
            if (await ask(delivery, "skip")).decision != "accept":
                return "stopped"
        return await delivery.step("deploy", act)

    assert (play(handle, skip="decline").result, count_calls(scan, act)) == ("stopped", [1, 0])


@pytest.mark.parametrize("style", ["timeout", "anyio"])
def test_timeout_that_leaves_the_handler_retries_only_its_step(style, act):
    card, seconds = fail_once(), Mock(side_effect=[1000, 0])

    async def handle(delivery):
        try:
            await delivery.step("card", card)
        except OSError:
            await delivery.step("invoice", act)
        mail = delivery.step("mail", lambda: work_for(seconds(), "sent"))
        if style == "anyio":
            with anyio.fail_after(5):
                return await mail
        async with asyncio.timeout(5):
            return await mail

    assert (play(handle).result, count_calls(card, act)) == ("sent", [1, 1])


def test_accepted_retry_calls_a_nested_step():
    charge = fail_once()

    def handle(delivery):
        for number in range(3):
            with suppress(OSError):
                return delivery.step("order", lambda: delivery.step("charge", charge))
            ask(delivery, f"again{number}")
        return "gave up"

    assert play(handle, again0="accept").result == "done"


def replay_error(error):
    """Return the copy of an error that a later run gets."""

    def handle(delivery):
        try:
            delivery.step("a", Mock(side_effect=error))
        except BaseException as caught:  # noqa: BLE001
            delivery.step("b", int)
            errors.append(caught)

    errors = []
    run_handler(handle, first := make_delivery())
    run_handler(handle, make_delivery(steps=get_saved_steps(first)))
    return errors[1]


def test_copy_has_the_class_the_text_the_cause_and_the_plain_attributes():
    class LocalError(FileNotFoundError):
        pass

    error = LocalError(2, "No such file", "notes.txt")
    error.details, error.__cause__ = {"tries": [1, 2]}, KeyError("path")
    error.status = HTTPStatus.GONE
    copy = replay_error(error)
    assert copy.status is HTTPStatus.GONE
    assert (isinstance(copy, LocalError), copy is error, str(copy)) == (True, False, str(error))
    assert (copy.errno, copy.filename, copy.details) == (2, "notes.txt", {"tries": [1, 2]})
    assert (isinstance(copy.__cause__, KeyError), copy.__cause__.args) == (True, ("path",))


def test_copy_of_a_group_has_its_members():
    with pytest.raises(ValidationError) as raised:
        TypeAdapter(int).validate_python("x")
    copy = replay_error(ExceptionGroup("both", [raised.value, OSError("No route")]))
    assert (copy.message, str(copy.subgroup(ValidationError).exceptions[0])) == (
        "both",
        str(raised.value),
    )


@pytest.mark.parametrize("reads_first", [False, True])
def test_attribute_that_a_copy_lacks_retries_nothing(reads_first, act):
    response = httpx2.Response(402, request=httpx2.Request("GET", "http://localhost"))
    card = fail_once(httpx2.HTTPStatusError("", request=response.request, response=response))
    mail, statuses = fail_once(), []

    def handle(delivery):
        try:
            delivery.step("card", card)
        except httpx2.HTTPStatusError as error:
            if reads_first:
                statuses.append(error.response.status_code)
            delivery.step("invoice", act)
            statuses.append(error.response.status_code)
        delivery.step("mail", mail)

    assert "Catch the original inside the step" in play(handle).reason
    assert count_calls(card, act) == [1, 1]


@pytest.mark.parametrize(
    ("otherwise", "reason"),
    [("raise", "OSError"), ("step", "error_changed"), ("return", "error_changed")],
)
def test_copy_that_takes_another_branch_stops_the_job(otherwise, reason, act):
    error = OSError()
    error.response = SimpleNamespace(status=402)
    card, mail = fail_once(error), fail_once()

    def handle(delivery):
        try:
            delivery.step("card", card)
        except OSError as error:
            if not hasattr(error, "response"):
                if otherwise == "raise":
                    raise
                return delivery.step("cancel", act) if otherwise == "step" else None
            delivery.step("invoice", act)
        return delivery.step("mail", mail)

    assert (play(handle).reason.partition(":")[0], count_calls(card, act)) == (reason, [1, 1])


def test_copy_has_the_class_of_a_script_that_is_imported():
    described = {"classes": [["__main__", "StepError"]], "message": "broken"}
    assert isinstance(rebuild_error(described), StepError)


def test_parallel_copies_arrive_in_the_order_of_their_originals():
    async def fail(seconds, error):
        await work_for(seconds)
        raise error

    async def handle(delivery):
        slow = delivery.step("slow", lambda: fail(2, KeyError))
        try:
            await asyncio.gather(slow, delivery.step("fast", lambda: fail(1, OSError)))
        except (KeyError, OSError) as error:
            first = type(error).__name__
        await delivery.step("wait", lambda: work_for(2))
        await ask(delivery, "go")
        return first

    assert play(handle, go="accept").result == "OSError"


def test_loser_of_a_race_is_cancelled_again(act):
    async def handle(delivery):
        slow = asyncio.create_task(delivery.step("slow", lambda: work_for(9, act())))
        await delivery.step("fast", lambda: work_for(1))
        slow.cancel()
        await ask(delivery, "go")

    assert (play(handle, go="accept").status, act.call_count) == ("completed", 1)


@pytest.mark.parametrize("ends", ["raising", "returning"])
def test_copy_is_never_an_outage(ends):
    def handle(delivery):
        try:
            delivery.step("pay", Mock(side_effect=Outage))
        except Outage as outage:
            ask(delivery, "again")
            if ends == "raising":
                raise
            return outage

    outcomes = []

    def run(request):
        ending = run_in_threads(request, lambda _, d, __: SimpleNamespace(handle=lambda: handle(d)))
        outcomes.append(ending["outcome"])
        return ending

    Event(Job(decisions={"again": "decline"}), run).finish()
    assert outcomes[:3] == ["ask", "fail", "reject"]


def test_failures_have_a_limit_of_their_own():
    steps = {str(number): 0 for number in range(999)}
    steps |= {f"{PREFIX}{number}": {"old": []} for number in range(1, MAX_ROWS)}

    def handle(delivery, names):
        for name in names:
            with suppress(OSError):
                delivery.step(name, Mock(side_effect=OSError))
        return delivery.step("last", int)

    assert run_handler(lambda d: handle(d, "a"), make_delivery(steps=steps)) == 0
    with pytest.raises(Reject, match="too_many_failures"):
        run_handler(lambda d: handle(d, "ab"), make_delivery(steps=steps))


def test_concurrency_limit_and_questions_do_not_wait_for_each_other():
    async def handle(delivery):
        limit = asyncio.Semaphore(2)

        async def answer(name):
            async with limit:
                return (await ask(delivery, name)).decision

        steps = (delivery.step(name, lambda name=name: answer(name)) for name in "abc")
        return await asyncio.gather(*steps)

    decisions = {"a": "accept", "b": "decline", "c": "edit"}
    assert play(handle, **decisions).result == list(decisions.values())


@pytest.mark.parametrize("group", [asyncio.TaskGroup, anyio.create_task_group])
@pytest.mark.parametrize(("sibling", "seconds"), [("asks", 600), ("fails", 30), ("raises", 30)])
def test_task_group_lets_a_running_step_finish(group, sibling, seconds, act):
    other = fail_once()

    async def handle(delivery):
        async def run_sibling():
            await work_for(1)
            if sibling == "raises" and group is asyncio.TaskGroup:
                return other()
            return await (ask(delivery, "go") if sibling == "asks" else delivery.step("b", other))

        def run_step():
            return delivery.step("a", lambda: work_for(seconds, act()))

        async with group() as tasks:
            for function in (run_step, run_sibling):
                is_native = group is asyncio.TaskGroup
                tasks.create_task(function()) if is_native else tasks.start_soon(function)

    assert (play(handle, go="accept").status, act.call_count) == ("completed", 1)


def test_step_that_hangs_beside_a_failure_is_given_up_after_a_lease():
    seconds, other = Mock(side_effect=[10**6, 0]), fail_once()

    async def handle(delivery):
        async with asyncio.TaskGroup() as group:
            group.create_task(delivery.step("a", lambda: work_for(seconds())))
            group.create_task(delivery.step("b", other))

    assert (play(handle).status, seconds.call_count) == ("completed", 2)


@pytest.mark.parametrize("style", ["wait_for", "timeout", "anyio"])
def test_timeout_cancels_a_step_just_as_a_sibling_fails(style, act):
    async def work(error=None):
        await work_for(5 if error else 6)
        if error:
            raise error
        return act()

    async def handle(delivery):
        async def run_limited():
            if style == "wait_for":
                return await asyncio.wait_for(delivery.step("a", work), 5)
            if style == "anyio":
                with anyio.fail_after(5):
                    return await delivery.step("a", work)
            async with asyncio.timeout(5):
                return await delivery.step("a", work)

        failing = delivery.step("b", lambda: work(OSError))
        endings = await asyncio.gather(failing, run_limited(), return_exceptions=True)
        return [type(ending).__name__ for ending in endings]

    assert (play(handle).result, act.call_count) == (["OSError", "TimeoutError"], 0)


@pytest.mark.parametrize("runs", ["run", "run_until_complete"])
def test_step_outlasts_the_event_loop_of_a_failed_handler(runs):
    async def gather(delivery):
        slow = delivery.step("slow", lambda: asyncio.to_thread(Flag().wait, 0.05))
        await asyncio.gather(slow, delivery.step("bad", lambda: asyncio.to_thread(int, "x")))

    with asyncio.Runner() as runner:
        run = asyncio.run if runs == "run" else runner.get_loop().run_until_complete
        with pytest.raises(ValueError, match="literal"):
            run_handler(lambda delivery: run(gather(delivery)), delivery := make_delivery())
    assert get_saved_steps(delivery) == {"slow": False}


def test_step_is_saved_although_a_plain_thread_has_asked():
    has_started = Flag()

    def handle(delivery):
        with ThreadPoolExecutor() as pool:
            wrap = pool.submit(lambda: has_started.wait(30) and ask(delivery, "wrap"))
            has_asked = Flag()
            wrap.add_done_callback(lambda _: has_asked.set())
            delivery.step("charge", lambda: has_started.set() or has_asked.wait(30))
            wrap.result()

    assert run_handler(handle, delivery := make_delivery()) is None
    assert (get_saved_steps(delivery), [*get_questions(delivery)]) == ({"charge": True}, ["wrap"])


def test_function_has_the_context_of_its_handler_in_a_plain_thread():
    def handle(delivery):
        with ThreadPoolExecutor() as pool:
            return pool.submit(delivery.step, "a", lambda: current_delivery() is delivery).result()

    assert run_handler(handle, make_delivery()) is True


async def forget_in_a_step(delivery, act):
    def charge():
        delivery.step("charge", act)

    await delivery.step("order", lambda: charge() or "ordered")


async def keep_in_a_step(delivery, act):
    kept = []
    await delivery.step("order", lambda: kept.append(delivery.step("charge", act)))


async def check_truth(delivery, act):
    if ask(delivery, "drop"):
        act()


async def read_decision(delivery, act):
    with suppress(Exception):
        assert ask(delivery, "drop").decision != "decline"
    await delivery.step("drop", act)


async def drop_question(delivery, act):
    ask(delivery, "drop")
    await delivery.step("drop", act)


async def keep_question(delivery, act):
    answer = ask(delivery, "drop")
    await delivery.step("drop", act)
    return answer


async def forget_last_step(delivery, act):
    delivery.step("send", act)


@pytest.mark.parametrize(
    "handler",
    [
        forget_in_a_step,
        keep_in_a_step,
        check_truth,
        read_decision,
        drop_question,
        keep_question,
        forget_last_step,
    ],
)
def test_call_that_was_not_awaited_stops_the_job_before_it_acts(handler, act):
    delivery = make_delivery()
    with pytest.raises(TypeError, match="never awaited"):
        asyncio.run(run_handler(lambda delivery: handler(delivery, act), delivery))
    assert (get_saved_steps(delivery), act.called) == ({}, False)


def test_unit_test_can_give_answers_without_their_steps():
    def handle(delivery):
        delivery.step("draft", int)
        return ask(delivery, "review").decision

    answers = {"review": "decline", "never reached": "decline"}
    assert run_handler(handle, make_delivery(answers=answers)) == "decline"
    with pytest.raises(Reject, match=r"answer_unread.*'never reached'"):
        run_handler(handle, make_delivery(steps={}, answers=answers))


def test_listener_leaves_a_refusal_to_its_command():
    delivery = make_delivery(steps={}, answers={"review": "decline"})
    assert run_handler(SkipCounter(lambda _: "done"), delivery) == "done"
