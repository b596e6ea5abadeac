"""Test how error messages are summarized, shortened and grouped."""

from __future__ import annotations

import pytest

from restante.inbox.events.error_text import shorten_error, summarize_error
from restante.inbox.events.failures import MAX_MESSAGE_LENGTH, normalize_message
from tests.support.stack_traces import (
    LOG_LINES,
    TRACES,
    VARIANTS,
    capture_trace,
    raise_deep,
    without_group,
)


@pytest.mark.parametrize("name", TRACES)
def test_summary_is_the_exception_before_and_after_shortening(name: str) -> None:
    trace, summary = TRACES[name]
    for variant, transform in VARIANTS.items():
        message = transform(trace)
        stored = shorten_error(message, MAX_MESSAGE_LENGTH)
        assert len(stored) <= MAX_MESSAGE_LENGTH, variant
        assert summarize_error(message) == summary, variant
        assert without_group(summarize_error(stored)) == without_group(summary), variant


@pytest.mark.parametrize(
    ("message", "summary"),
    [
        (None, ""),
        ("E_SCHEMA: missing\tfield\n", "E_SCHEMA: missing field"),
        ("Connecting\nfatal: repository not found\nBye", "fatal: repository not found"),
        ("Invalid invoice:\n  currency is missing", "Invalid invoice: currency is missing"),
        ("thread 'main' panicked at 'no rate', src/main.rs:2:5\nnote: x", "panic: no rate"),
        ("[truncated]ne 3, in f\n    f(x)\nKeyError: 'currency'", "KeyError: 'currency'"),
    ],
)
def test_other_messages_are_summarized_by_their_most_useful_line(
    message: str | None, summary: str
) -> None:
    assert summarize_error(message) == summary


@pytest.mark.parametrize("unit", ["x", "\n", "\r", "a:\n", '  File "', "\x1b[", "  at x\n", "'"])
@pytest.mark.parametrize("prefix", ["", TRACES["python"][0].rstrip(), "x" * 3000 + "\nError: "])
def test_shortened_message_never_exceeds_the_limit(prefix: str, unit: str) -> None:
    assert len(shorten_error(prefix + unit * 5000, MAX_MESSAGE_LENGTH)) <= MAX_MESSAGE_LENGTH


def test_traces_that_start_alike_are_grouped_by_their_exception() -> None:
    def normalize(error: Exception, logs: str = "") -> str:
        return normalize_message(logs + capture_trace(lambda: raise_deep(error)))

    first = normalize(ValueError("row 17 is invalid"))
    assert normalize(ValueError("row 99 is invalid"), LOG_LINES) == first
    assert normalize(TypeError("row 17 is invalid")) != first
    assert normalize(ValueError("row 17 is missing")) != first
    assert normalize_message(f"{LOG_LINES}No disk") != normalize_message(f"{LOG_LINES}No network")


def test_same_exception_from_another_statement_is_another_cause() -> None:
    invoice: dict[str, str] = {}
    currency = capture_trace(lambda: invoice["currency"])
    amount = capture_trace(lambda: invoice["amount"])
    assert normalize_message(currency) != normalize_message(amount)
