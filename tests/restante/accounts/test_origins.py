"""Test validation of origins in the form that browsers send."""

from __future__ import annotations

import pytest

from restante.accounts.origins import MAX_ORIGINS, check_origins
from restante.errors import ValidationFailed

GOOD = [
    "https://app.example.com",
    "https://app.example.com:8443",
    "https://xn--bcher-kva.example",
    "https://192.0.2.7",
    "https://[2001:db8::7]:8443",
    "https://intranet",
    "http://localhost:3000",
    "http://app.localhost",
    "http://127.0.0.1:5173",
    "http://[::1]:8000",
]
WRONG = {
    "*": "must not contain the wildcard",
    "https://*.example.com": "must not contain the wildcard",
    "null": "is not a valid origin",
    "": "is not a valid origin",
    "app.example.com": "is not a valid origin",
    "//app.example.com": "is not a valid origin",
    "https://": "is not a valid origin",
    "https:app.example.com": "is not a valid origin",
    "ftp://app.example.com": "is not a valid origin",
    "chrome-extension://abcdefgh": "is not a valid origin",
    "https://app.example.com#a": "is not a valid origin",
    "https://you@app.example.com": "is not a valid origin",
    "https://app.example.com.": "is not a valid origin",
    "https://bücher.example": "is not a valid origin",
    "https://app.example.com:0": "is not a valid origin",
    "https://app.example.com:65536": "is not a valid origin",
    "https://app.example.com:": "is not a valid origin",
    "https://1.2.3": "is not a valid origin",
    "https://0x7f.1": "is not a valid origin",
    "https://[2001:DB8:0::7]": "is not a valid origin",
    " https://app.example.com": "is not a valid origin",
    "https://app.example.com\n": "is not a valid origin",
    "https://app.example.com, https://b.example.com": "is not a valid origin",
    "http://app.example.com": "must start with https://",
    "http://192.168.0.7:3000": "must start with https://",
    "http://0.0.0.0": "must start with https://",
    "http://localhost.example.com": "must start with https://",
    "https://app.example.com/": "Use https://app.example.com",
    "https://app.example.com/inbox": "Use https://app.example.com",
    "https://app.example.com?a": "Use https://app.example.com",
    "https://App.Example.com": "Use https://app.example.com",
    "HTTPS://app.example.com": "Use https://app.example.com",
    "https://app.example.com:443": "Use https://app.example.com",
    "http://localhost:80": "Use http://localhost",
}


@pytest.mark.parametrize("text", GOOD)
def test_valid_origin_is_accepted(text: str) -> None:
    assert check_origins([text], pointer="/allowed_origins") == [text]


@pytest.mark.parametrize("text", WRONG)
def test_invalid_origin_error_has_pointer_and_remedy(text: str) -> None:
    with pytest.raises(ValidationFailed) as caught:
        check_origins([GOOD[0], text], pointer="/allowed_origins")
    (fault,) = caught.value.members["errors"]
    assert fault["pointer"] == "/allowed_origins/1"
    assert WRONG[text] in fault["detail"]


def test_duplicate_or_too_many_origins_are_rejected() -> None:
    with pytest.raises(ValidationFailed) as caught:
        check_origins([GOOD[0], GOOD[1], GOOD[0]], pointer="/o")
    assert caught.value.members["errors"][0]["pointer"] == "/o/2"
    many = [f"https://app-{n}.example.com" for n in range(MAX_ORIGINS + 1)]
    assert len(check_origins(many[1:], pointer="/o")) == MAX_ORIGINS
    with pytest.raises(ValidationFailed) as caught:
        check_origins(many, pointer="/o")
    assert caught.value.members["errors"][0]["pointer"] == "/o"
