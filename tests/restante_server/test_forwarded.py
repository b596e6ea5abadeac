"""Test reading the client's address, scheme and host from the headers of reverse proxies."""

from __future__ import annotations

from typing import Any

import pytest

from restante.audit.listing import list_entries
from restante.auth.rate_limits import MAX_FAILURES
from restante_server.serving.forwarded import ForwardedHeader, ForwardedMiddleware
from tests.support.world import World, unknown_id

PEER, V4, V6 = "10.0.0.1", "203.0.113.10", "2001:db8::1"


@pytest.fixture
def settings() -> dict[str, object]:
    return {"trusted_proxies": 1}


def forward(proxies: int, family: ForwardedHeader, **headers: str) -> tuple[str, str, str]:
    """Return the address, scheme and host that the application sees."""
    environ: dict[str, Any] = {"REMOTE_ADDR": PEER, "wsgi.url_scheme": "http", "HTTP_HOST": "own"}
    environ |= {f"HTTP_{name.upper()}": value for name, value in headers.items()}
    ForwardedMiddleware(lambda *_: [], proxies, family)(environ, None)
    return environ["REMOTE_ADDR"], environ["wsgi.url_scheme"], environ["HTTP_HOST"]


@pytest.mark.parametrize(
    ("entry", "address"),
    [
        *((form, V4) for form in (V4, f"{V4}:40000", f' "{V4}:1"\t', f"[{V4}]", f"{V4}:_hidden")),
        *((form, V4) for form in (f"::ffff:{V4}", f"[::FFFF:{V4}]:80", f"::ffff:{V4}:80")),
        *((form, V6) for form in (V6, f"[{V6}]", f"[{V6}]:443", "2001:DB8:0:0:0:0:0:1:443")),
        *((form, V6) for form in (f"{V6}%eth0", f"[{V6}%25eth0]:443", f"{V6}:40000")),
        *((form, PEER) for form in ("", "unknown", "_hidden", "a.example:80", "1.2.3", "[", "é\0")),
        ("1" * 8000, PEER),
    ],
    ids=lambda value: ascii(value[:30]),
)
@pytest.mark.parametrize("forged", ["", "6.6.6.6,", '"6.6.6.6, ', 'for=6.6.6.6;x="\\,'])
def test_address_comes_from_the_trusted_entry(forged: str, entry: str, address: str) -> None:
    assert forward(1, "x-forwarded", x_forwarded_for=forged + entry)[0] == address
    quoted = entry.strip(' \t"')
    assert forward(1, "forwarded", forwarded=f'{forged}by=_a; For="{quoted}"')[0] == address


def test_entries_are_counted_from_the_right() -> None:
    assert forward(2, "x-forwarded", x_forwarded_for=f"6.6.6.6, {V4}, 10.0.0.2")[0] == V4
    assert forward(2, "forwarded", forwarded=f"for=6.6.6.6, for={V4}:1,for=10.0.0.2")[0] == V4


def test_too_few_entries_give_the_peer_address() -> None:
    assert forward(2, "x-forwarded", x_forwarded_for=V4)[0] == PEER
    assert forward(2, "forwarded", forwarded=f"for={V4}")[0] == PEER


@pytest.mark.parametrize(
    ("proxies", "scheme", "host", "expected"),
    [
        (1, "http, HTTPS", "evil, a.example:8443", ("https", "a.example:8443")),
        (2, "https,http", "[::1]:8443, inner", ("https", "[::1]:8443")),
        (2, "https", "a.example", ("https", "a.example")),
        (1, "gopher", "a.example/path", ("http", "own")),
    ],
)
def test_scheme_and_host_may_be_lists(
    proxies: int, scheme: str, host: str, expected: tuple[str, str]
) -> None:
    seen = forward(proxies, "x-forwarded", x_forwarded_proto=scheme, x_forwarded_host=host)
    assert seen[1:] == expected


def test_only_the_configured_header_family_counts() -> None:
    standard = {"forwarded": f'for={V4};proto=https;host="a.example:8443"'}
    legacy = {"x_forwarded_for": V6, "x_forwarded_proto": "https", "x_forwarded_host": "b.example"}
    assert forward(1, "forwarded", **standard, **legacy) == (V4, "https", "a.example:8443")
    assert forward(1, "x-forwarded", **standard, **legacy) == (V6, "https", "b.example")
    assert forward(1, "forwarded", **legacy) == (PEER, "http", "own")
    assert forward(1, "x-forwarded", **standard) == (PEER, "http", "own")


@pytest.mark.parametrize(
    ("host", "address"),
    [('"a,for=6.6.6.6"', V4), ('"a\\",for=6.6.6.6;b=\\""', V4), ("a;for=6.6.6.6", PEER)],
)
def test_client_cannot_forge_an_address_through_its_host_header(host: str, address: str) -> None:
    assert forward(1, "forwarded", forwarded=f"for={V4};host={host}")[0] == address


@pytest.mark.parametrize(
    ("form", "audited"),
    [(f"{V4}:400{{}}", V4), ("[2001:db8::{}]:443", "2001:db8::"), ("nonsense-{}", "127.0.0.1")],
)
def test_failure_limit_and_audit_use_the_bare_address(
    world: World, form: str, audited: str
) -> None:
    def fail(entry: str) -> int:
        return world.client.post(
            "/oauth/token",
            data={"grant_type": "client_credentials"},
            auth=(unknown_id("agt"), "wrong"),
            headers=[("X-Forwarded-For", "6.6.6.6"), ("X-Forwarded-For", entry)],
        ).status_code

    statuses = [fail(form.format(number)) for number in range(MAX_FAILURES + 2)]
    assert statuses == [401] * MAX_FAILURES + [429] * 2
    entries = world.state.database.run(lambda s: list_entries(s, None, limit=50)).items
    assert audited in {entry.address for entry in entries}
    assert fail("198.51.100.1:1") == 401
