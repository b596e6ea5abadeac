"""Errors of real libraries share a cause if they differ only in IDs, addresses and times."""

from __future__ import annotations

import base64
import ipaddress
import json
import string
import subprocess
import sys
import uuid
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from email.utils import format_datetime
from pathlib import Path
from random import Random

import pytest
from pydantic import create_model
from sqlalchemy import create_engine, text
from sqlalchemy.exc import DBAPIError

from restante.inbox.events.failures import Failure
from tests.support.programs.mcp_clients.launch import install_frameworks


def draw(random: Random, length: int, alphabet: str = string.ascii_letters + string.digits) -> str:
    return "".join(random.choices(alphabet, k=length))


def draw_time(random: Random) -> datetime:
    return datetime.fromtimestamp(random.uniform(1e9, 2e9), UTC)


def draw_words(random: Random) -> str:
    return " ".join(draw(random, 5, string.ascii_lowercase) for _ in range(random.randint(1, 4)))


VALUES: dict[str, Callable[[Random], object]] = {
    "uuid": lambda r: uuid.UUID(int=r.getrandbits(128)),
    "ulid": lambda r: "01" + draw(r, 24, string.ascii_uppercase + string.digits),
    "commit": lambda r: r.randbytes(4).hex()[:7],
    "prefixed": lambda r: "cus_" + draw(r, 14),
    "token": lambda r: draw(r, 32),
    "base64": lambda r: base64.b64encode(r.randbytes(56)).decode(),
    "ipv4": lambda r: f"{ipaddress.IPv4Address(r.getrandbits(32))}:{r.randrange(65536)}",
    "ipv6": lambda r: ipaddress.IPv6Address(r.getrandbits(128) >> r.choice([0, 64])),
    "email": lambda r: f"{draw(r, 6)}@{draw(r, 5)}.example",
    "url": lambda r: f"https://api.example/users/{draw(r, 5)}?page={draw(r, 4)}",
    "path": lambda r: f"/var/cache/{draw(r, 8)}/input.pdf",
    "iso_time": lambda r: draw_time(r).isoformat(),
    "http_time": lambda r: format_datetime(draw_time(r), usegmt=True),
    "local_time": lambda r: draw_time(r).strftime("%A, %B %d at %I:%M %p"),
    "duration": lambda r: r.choice(["20ms", "6m0s", "1.5s", "1 second", "3 minutes"]),
    "list": lambda r: r.sample(range(-999, 999), r.randint(1, 9)),
    "quoted": lambda r: repr(draw_words(r)),
}


def assert_one_cause_each(failures: Mapping[str, list[Failure]]) -> None:
    causes = {name: {failure.cause for failure in group} for name, group in failures.items()}
    assert {name: found for name, found in causes.items() if len(found) != 1} == {}
    assert [name for name in causes if list(causes.values()).count(causes[name]) > 1] == []


@pytest.mark.parametrize("kind", VALUES)
def test_random_values_do_not_split_a_cause(kind: str) -> None:
    random = Random(0)
    forms = ("No run {}", "Run {} is locked.", "运行{}失败", '{{"message": "No access to {}."}}')
    assert_one_cause_each(
        {f: [Failure("E", f.format(VALUES[kind](random))) for _ in range(300)] for f in forms}
    )


@pytest.mark.parametrize(
    ("form", "first", "second"),
    [
        ("Request failed with status code {}", "401", "500"),
        ("An error occurred ({})", "NoSuchBucket", "NoSuchUpload"),
        ("connect {} 10.0.0.1:443", "ECONNREFUSED", "EHOSTUNREACH"),
        ("No module named '{}'", "yaml", "numpy"),
        ('relation "{}" does not exist', "orders", "users"),
        ("No response from https://{}.example/a", "billing", "search"),
        ("The call failed. " * 30 + "{}", "No disk", "No network"),
    ],
)
def test_different_errors_stay_apart(form: str, first: str, second: str) -> None:
    assert Failure("E", form.format(first)).cause != Failure("E", form.format(second)).cause


def test_validation_errors_are_grouped_by_field() -> None:
    model, random = create_model("Order", price=(int, 0), count=(int, 0)), Random(0)

    def fail(name: str) -> Failure:
        with pytest.raises(ValueError, match=name) as raised:
            model(**{name: dict.fromkeys(draw_words(random).split(), draw_words(random))})
        return Failure("E", str(raised.value))

    assert_one_cause_each({name: [fail(name) for _ in range(20)] for name in ("price", "count")})


def test_database_errors(empty_database_url: str) -> None:
    engine, random = create_engine(empty_database_url), Random(0)
    statements = (
        "INSERT INTO t VALUES (:a, 1), (:a, 2)",
        "INSERT INTO t VALUES (:a, NULL)",
        "INSERT INTO t VALUES (NULL, LENGTH(:a))",
        "SELECT c FROM t WHERE a = :a",
        "SELECT a FROM missing WHERE a = :a",
    )
    failures: dict[str, list[Failure]] = {}
    with engine.connect() as connection:
        connection.execute(text("CREATE TABLE t (a VARCHAR(99) NOT NULL UNIQUE, b INT NOT NULL)"))
        for statement in statements * 10:
            with pytest.raises(DBAPIError) as raised:
                connection.execute(text(statement), {"a": draw_words(random)})
            for layer, error in (("SQLAlchemy", raised.value), ("driver", raised.value.orig)):
                failures.setdefault(f"{layer} {statement}", []).append(Failure("E", str(error)))
    engine.dispose()
    assert_one_cause_each(failures)


@pytest.mark.parametrize("library", ["urllib", "requests", "httpx", "stripe", "openai"])
def test_http_and_model_errors(library: str) -> None:
    python = install_frameworks() if library == "openai" else sys.executable
    program = Path(__file__).with_name("raise_http_errors.py")
    errors = json.loads(subprocess.check_output([python, "-P", program, library]))
    for sends_trace in (True, False):
        assert_one_cause_each(
            {
                name: [Failure("E", text, trace=trace * sends_trace) for text, trace in group]
                for name, group in errors.items()
            }
        )
