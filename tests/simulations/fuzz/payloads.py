"""Malformed and malicious values for the fuzzer to send.

Injection probes contain MARKER, which makes a successful injection visible: MARKER in the text of an
SQL statement, TEMPLATE_RESULT (1337 * 1337) in a response, or INJECTED_ELEMENT in HTML.
"""

from __future__ import annotations

import string
from collections.abc import Iterator
from functools import cache, lru_cache

MARKER = "zq7x"
TEMPLATE_RESULT = "1787569"
INJECTED_ELEMENT = f"<{MARKER}"
INJECTED_HEADER = f"X-{MARKER}"
CONTROLS = [chr(code) for code in (*range(0x20), *range(0x7F, 0xA0))]
ALPHANUMERIC = frozenset(string.ascii_letters.encode() + string.digits.encode())
NESTING_DEPTHS = (65, 1_000, 100_000)
LONG = 70_000
"""Longer than a MySQL TEXT column, but shorter than any body size limit."""

SQL_INJECTIONS = (
    f"' OR '{MARKER}'='{MARKER}",
    f"'; DROP TABLE restante_tenant; -- {MARKER}",
    f'" OR "{MARKER}"="{MARKER}',
    f"{MARKER}' UNION SELECT client_secret, 1, 2 FROM restante_credential -- ",
    f"{MARKER}\\' OR 1=1 #",
    f"{MARKER}` OR `1`=`1",
    f"{MARKER}' AND SLEEP(30) AND '1'='1",
    f"{MARKER}' || randomblob(1000000000) || '",
    f"1 AND 1=1 /* {MARKER} */",
    f"{MARKER}%' OR 1 LIKE '_%",
    f"{MARKER}\xbf' OR 1=1 -- ",
    f":{MARKER} %({MARKER})s %s ? $1",
)
TEMPLATE_INJECTIONS = (
    f"{MARKER}{{{{1337*1337}}}}",
    f"{MARKER}{{% print 1337*1337 %}}",
    f"{MARKER}${{1337*1337}}",
    f"{MARKER}#{{1337*1337}}",
    f"{MARKER}<%= 1337*1337 %>",
    f"{MARKER}{{{{''.__class__.__mro__[1].__subclasses__()}}}}",
    f"{MARKER}{{0.__class__.__init__.__globals__}}",
    f"{MARKER}%(password)s%n%s",
)
HTML_INJECTIONS = (
    f'"><{MARKER} onload=alert(1)>',
    f"'><{MARKER}>",
    f"</script></textarea></title><{MARKER}>",
    f"javascript:alert('{MARKER}')",
)
HEADER_INJECTIONS = (
    f"{MARKER}\r\n{INJECTED_HEADER}: 1",
    f"{MARKER}\n{INJECTED_HEADER}: 1\n\n",
    f"{MARKER}\u2028\u2029\u0085",
)
EDGE_CASES = (
    "",
    " ",
    "\xa0",
    "\ufeff",
    "\uffff",
    "\u202egpj",
    "a\u0300" * 200,
    "\U0001f4a9" * 201,
    "\u0130\u0131\u1e9e",
    "../../../../etc/passwd",
    "..%2f..%2f%00",
    "%",
    "%s%n%x",
    "null",
    "true",
    "[]",
    "{}",
    "-1",
    "0",
    "9223372036854775807",
    "9223372036854775808",
    "-9223372036854775809",
    "9" * 5_000,
    "1e400",
    "NaN",
    "Infinity",
    "\u0661\u0662",
    "2031-02-30T25:61:61Z",
    "0000-00-00T00:00:00Z",
    "9999-12-31T23:59:59.9999999+23:59",
    "1969-12-31T23:59:60Z",
    "x" * LONG,
)
PROBES = (*SQL_INJECTIONS, *TEMPLATE_INJECTIONS, *HTML_INJECTIONS, *HEADER_INJECTIONS)
NUMBERS = (
    *("-0", "-1", "1.5", "1e2", "1e308", "1e400", "-1e400", "1e-400", "0.1e1"),
    *("9007199254740993", "9223372036854775807", "9223372036854775808", "-9223372036854775809"),
    *("18446744073709551616", "1" + "0" * 400, "1" + "0" * 40_000, "0." + "1" * 40_000),
    *("NaN", "Infinity", "-Infinity", "01", "+1", "0x10", "1_0", ".5", "5."),
)
BROKEN_STRINGS = (
    rb'"\ud800"',
    rb'"\udc00\ud800"',
    rb'"\u0000"',
    rb'"\x41"',
    rb'"\u12"',
    b'"\xed\xa0\x80"',
    b'"\xc0\x80"',
    b'"\xf4\x90\x80\x80"',
    b'"\xff"',
    b'"a\x00b"',
    b'"a\nb"',
    b"'a'",
    b'"a',
)


def _nest(levels: int, opening: bytes = b"[", closing: bytes = b"]") -> bytes:
    """Build deeply nested JSON arrays or objects."""
    inner = b"" if opening == b"[" else b"1"
    return opening * levels + inner + closing * levels


def json_string(text: str) -> bytes:
    """Serialize a string with everything but printable ASCII escaped, even lone surrogates."""
    escaped = "".join(c if " " <= c <= "~" and c not in '"\\' else _escape(c) for c in text)
    return f'"{escaped}"'.encode()


def _escape(character: str) -> str:
    units = character.encode("utf-16-be", "surrogatepass")
    return "".join(f"\\u{units[i]:02x}{units[i + 1]:02x}" for i in range(0, len(units), 2))


@cache
def json_values() -> tuple[bytes, ...]:
    """Return valid and invalid JSON texts to put in place of any value."""
    return tuple(_json_values())


@cache
def strings() -> tuple[str, ...]:
    """Return strings for paths, query parameters, form fields and headers."""
    return (*PROBES, *EDGE_CASES, *(f"a{control}b" for control in CONTROLS))


def _json_values() -> Iterator[bytes]:
    yield from (number.encode() for number in NUMBERS)
    yield from BROKEN_STRINGS
    yield from (b"null", b"true", b"false", b"[]", b"{}", b"[[]]", b"[{}]", b'[""]', b"[null]")
    yield from (_nest(levels) for levels in NESTING_DEPTHS)
    yield from (_nest(levels, b'{"a":', b"}") for levels in NESTING_DEPTHS)
    yield from (b"[" + b"0," * 20_000 + b"0]", b"{" + b'"a":0,' * 1_000 + b'"a":0}', b"", b"//")
    yield b"{" + b",".join(b'"%d":0' % n for n in range(20_000)) + b"}"
    yield from (json_string(text) for text in (*PROBES, *EDGE_CASES))
    yield from (json_string(f"a{control}b") for control in CONTROLS)


@lru_cache(maxsize=4096)
def percent_encode(text: str) -> str:
    """Percent-encode every byte except letters and digits."""
    raw = text.encode("utf-8", "surrogatepass")
    return "".join(chr(byte) if byte in ALPHANUMERIC else f"%{byte:02X}" for byte in raw)


BAD_ENCODINGS = ("%ff%fe", "%ed%a0%80", "%c0%ae%c0%ae%2f", "%", "%zz", "%u0041", "%00", "+", "a%0")
"""Malformed percent-encoding, and encoded bytes that are not valid text."""
PATH_SEGMENTS = (".", "..", "%2e%2e", "%2f", "", "a/b", ";a=b", "%2e%2e%2f" * 200)
UNKNOWN_KEYS = (
    "__proto__",
    "__class__",
    "constructor",
    "",
    "a" * LONG,
    MARKER,
    "\udcff",
    "recipients ",
)
ALL_CONTROLS = json_string("a" + "".join(CONTROLS) + "b")
