"""Test that a URL either parses to one canonical form or is refused."""

from __future__ import annotations

import socket
import string
from ipaddress import IPv4Address

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from restante.egress.addresses import find_special_range
from restante.egress.errors import BlockReason, EgressRefused
from restante.egress.policy import check_url
from restante.egress.url import parse_url
from tests.restante.egress.canned import canned

pytestmark = pytest.mark.quick

PIECES = st.sampled_from(
    [
        *("https", "HTTP", "ftp", ":", "/", "//", "\\", "@", "#", "?", "%", "%2e", "[", "]", "."),
        *("127.0.0.1", "::1", "fe80::1%25eth0", "0x7f", "localhost", "hooks.example.com", "xn--"),
        *(":443", ":0443", ":8443", " ", "\t", "\r\n", "\0", "\u3002", "\uff0e", "\u2460", "é"),
        *("-", "_", "*", ";", "&", "a", "1", "010", "user:pass@", "../", "xn--bcher-kva"),
    ]
)


def refusal(text: str) -> BlockReason | None:
    try:
        parse_url(text)
    except EgressRefused as error:
        return error.reason
    return None


@given(
    st.builds(
        "{}{}".format,
        st.sampled_from(["", "https://", "https://h.example.com", "https://h.example.com:443/"]),
        st.lists(PIECES | st.text(max_size=3), max_size=6).map("".join),
    )
)
@example("https://[::ffff:1.2.3.4]/")
@example("https://hooks.example.com:٤٤٣/")
def test_accepted_url_is_canonical(text: str) -> None:
    if refusal(text) is not None:
        return
    target = parse_url(text)
    assert parse_url(target.url) == target
    assert set(target.url) <= set(string.printable) - set(string.whitespace)
    assert target.url.split("/")[2] == target.authority
    assert not set("@#\\") & set(target.authority)


@given(
    st.lists(
        st.tuples(
            st.sampled_from(["{}", "{:o}", "0{:o}", "0x{:x}", "0X{:X}", "00{}"]),
            st.integers(0, 2**32 - 1) | st.integers(0, 255) | st.just(127),
        ).map(lambda part: part[0].format(part[1])),
        min_size=1,
        max_size=5,
    ).map(".".join)
)
def test_non_canonical_ipv4_notation_is_refused(host: str) -> None:
    try:
        packed = socket.inet_aton(host)
    except OSError:
        packed = None
    reason = refusal(f"https://{host}/")
    if packed is None or str(IPv4Address(packed)) != host:
        assert reason is BlockReason.ADDRESS_FORM
    else:
        assert parse_url(f"https://{host}/").literal == IPv4Address(packed)


@given(st.integers(0, 2**32 - 1).map(IPv4Address))
def test_ip_literal_is_refused_unless_allowlisted(address: IPv4Address) -> None:
    with pytest.raises(EgressRefused) as refused:
        check_url(f"https://{address}/", canned().policy)
    assert (refused.value.reason is BlockReason.LITERAL) is (find_special_range(address) is None)


@pytest.mark.parametrize(
    ("text", "url", "authority", "path"),
    [
        ("https://H.Example.com", "https://h.example.com/", "h.example.com", "/"),
        ("HTTPS://h.example.com:443/a?b", "https://h.example.com/a?b", "h.example.com", "/a?b"),
        ("https://h.example.com?b=/", "https://h.example.com/?b=/", "h.example.com", "/?b=/"),
        ("https://h.example.com:8443", "https://h.example.com:8443/", "h.example.com:8443", "/"),
        (
            "https://[2606:4700::AB]:8443/",
            "https://[2606:4700::ab]:8443/",
            "[2606:4700::ab]:8443",
            "/",
        ),
        ("http://h.example.com:80/", "http://h.example.com/", "h.example.com", "/"),
        (
            "https://h.example.com/a/../b/%2F..",
            "https://h.example.com/a/../b/%2F..",
            "h.example.com",
            "/a/../b/%2F..",
        ),
        (
            "https://h.example.com/?a[]=1",
            "https://h.example.com/?a[]=1",
            "h.example.com",
            "/?a[]=1",
        ),
    ],
)
def test_url_is_normalized(text: str, url: str, authority: str, path: str) -> None:
    target = parse_url(text)
    assert (target.url, target.authority, target.path) == (url, authority, path)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("https://h.example.com/" + "p" * 2027, BlockReason.LENGTH),
        ("https://h.example.com/a b", BlockReason.CHARACTERS),
        ("https://h.example.com/%zz", BlockReason.CHARACTERS),
        ("https://h.example.com/<", BlockReason.CHARACTERS),
        ("https://bücher.example.com/", BlockReason.CHARACTERS),
        ("https:/h.example.com/", BlockReason.SCHEME),
        ("gopher://h.example.com/", BlockReason.SCHEME),
        ("https://h.example.com/#", BlockReason.FRAGMENT),
        ("https://@h.example.com/", BlockReason.USERINFO),
        ("https://h%2eexample.com/", BlockReason.HOST),
        ("https://h.example.com./", BlockReason.HOST),
        ("https://a_b.example.com/", BlockReason.HOST),
        ("https://xn--a.example.com/", BlockReason.HOST),
        ("https://[::1]x/", BlockReason.HOST),
        ("https://h.example.com:443:443/", BlockReason.HOST),
        ("https://127.1/", BlockReason.ADDRESS_FORM),
        ("https://[0:0:0:0:0:0:0:1]/", BlockReason.ADDRESS_FORM),
        ("https://[::ffff:8.8.8.8]/", BlockReason.ADDRESS_FORM),
        ("https://[::ffff:808:808]/", BlockReason.ADDRESS_FORM),
        ("https://[fe80::1%25eth0]/", BlockReason.HOST),
        ("https://h.example.com:/", BlockReason.PORT),
        ("https://h.example.com:0443/", BlockReason.PORT),
        ("https://h.example.com:65536/", BlockReason.PORT),
    ],
)
def test_invalid_url_is_refused_with_reason(text: str, reason: BlockReason) -> None:
    assert refusal(text) is reason
