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
    "numbered": lambda r: f"job-{r.randrange(10 ** r.randint(1, 9))}",
    "instance": lambda r: f"worker{r.randrange(10 ** r.randint(1, 4))}",
    "request": lambda r: f"req-{r.choice(string.digits)}{r.randbytes(3).hex()}",
    "short_hex": lambda r: f"{draw(r, 3, 'abcdef')}{r.randrange(100)}",
    "reference": lambda r: f"{draw(r, 3, string.ascii_letters)}{r.randrange(10, 9_999)}",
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
        ("{} is unreachable", "s3", "ec2"),
        ("Upload to {} failed", "S3", "R2"),
        ("Cannot connect to {}:5432", "redis-1", "postgres-1"),
        ("No response from https://{}.amazonaws.com/a", "s3", "ec2"),
        ("No capacity in {}", "us-east-1", "eu-west-1"),
        ("The {} login failed", "OAuth2", "Auth0"),
        ("The job {} failed", "s3_upload", "k8s_deploy"),
        ("No module named '{}'", "boto3", "psycopg2"),
        ("The model {} is overloaded", "gpt-4o", "gpt-5"),
        ("The model {} is overloaded", "claude-sonnet-4-5", "claude-opus-4-1"),
        ("No {} address", "IPv4", "IPv6"),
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


@pytest.mark.parametrize(
    "form",
    [
        "API responded with {status} after {n} ms",
        "The API responded with a {status}.",
        "Upstream returned {status} for order {n}",
        "Got {status} from the CRM",
        "GitHub API: {status}",
        "The CRM returned {status} try later",
        "{status} RESOURCE_EXHAUSTED for request {n}",
        "Expected 200, got {status}",
        "Request {n} failed with {status}",
        "Request {n} failed ({status})",
        "Request {n} failed: {status}",
        "POST /orders/{n} -> {status}",
        "GET https://api.example/orders/{n}: {status}",
        "HTTP/1.1 {status}",
        "HTTP{status}",
        "http_{status}",
        "HTTPError: {status}",
        "Unexpected status code of {status}",
        "The status was {status}",
        "Non-2xx response: {status}",
        "<Response [{status}]>",
        "[{status}] Request {n} failed",
        "{status}: request {n} failed",
        '{status} {{"request": {n}}}',
        "A {status} response came from the CRM",
        "Request {n} ended in a {status} error",
        'Request failed: {{"status": {status}, "request": {n}}}',
        "{{'statusCode': '{status}', 'request': {n}}}",
        r'body="{{\"http_status\":{status}}}"',
        "ApiError(httpStatusCode={status}, request={n})",
    ],
)
def test_statuses_are_separate_causes_however_they_are_written(form: str) -> None:
    assert_one_cause_each(
        {
            str(status): [Failure("E", form.format(status=status, n=n)) for n in (7, 404, 500)]
            for status in (401, 403, 429, 500, 503, 529)
        }
    )


def test_status_beside_its_reason_phrase_is_kept() -> None:
    assert Failure("E", "Oops '403 Forbidden'").cause != Failure("E", "Oops '410 Gone'").cause
    assert Failure("E", "Oops 'Forbidden (403)'").cause != Failure("E", "Oops 'Gone (410)'").cause


@pytest.mark.parametrize(
    "form",
    [
        "Row {} is invalid",
        "Order {} not found",
        "Invoice #{} forbidden",
        "{} rows were rejected",
        "The query returned {} rows",
        "Received {} bytes",
        "Got {} new rows",
        "{} is not a customer",
        "Sent {} of 900",
        "Timed out after {} ms",
        "Expected 10 items, got {}",
        "Import failed with {} errors",
        "The total is {}.50",
        "Syntax error on line {}",
        "Cannot connect to db:{}",
        "No such customer: {}",
        "Too many rows ({})",
        "Not in [{}]",
    ],
)
def test_numbers_that_only_look_like_statuses_do_not_split_a_cause(form: str) -> None:
    assert_one_cause_each({form: [Failure("E", form.format(n)) for n in range(90, 610)]})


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
