"""Test how limits are parsed and formatted."""

from __future__ import annotations

import pytest

from restante.accounts.quotas.limits import DEFAULT_LIMITS, Quota, format_limit, parse_limit
from restante.errors import ValidationFailed


def test_parse_limit_reads_numbers_sizes_and_keywords() -> None:
    numbers = {"0": 0, " 5,000 ": 5000, "1_000": 1000, "Unlimited": None, "default": 100_000}
    assert {text: parse_limit(Quota.AGENTS, text) for text in numbers} == numbers
    sizes = {"7": 7, "50GiB": 50 * 2**30, "1.5 mib": 3 * 2**19, "500MB": 500 * 10**6}
    assert {text: parse_limit(Quota.STORED_BYTES, text) for text in sizes} == sizes


@pytest.mark.parametrize(
    ("quota", "texts"),
    [
        (Quota.AGENTS, ["", "-1", "1.5", "1,5", "1e3", "5GiB", "\N{SUPERSCRIPT TWO}", "9" * 5000]),
        (Quota.STORED_BYTES, ["GiB", "5 G", "-1KiB", "9000TiB", "nan"]),
        (Quota.REQUESTS_PER_SECOND, ["0"]),
    ],
)
def test_parse_limit_names_the_quota_of_an_invalid_value(quota: Quota, texts: list[str]) -> None:
    for text in texts:
        with pytest.raises(ValidationFailed, match=f"/{quota}: must be"):
            parse_limit(quota, text)


def test_formatted_limit_parses_to_the_same_value() -> None:
    sizes = [(Quota.STORED_BYTES, size) for size in (0, 1, 1023, 10**9, 2**40 + 1)]
    for quota, limit in (*DEFAULT_LIMITS.items(), *sizes):
        assert parse_limit(quota, format_limit(quota, limit)) == limit
