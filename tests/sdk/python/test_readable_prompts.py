"""The Python SDK, the JavaScript SDK and the MCP tools escape the same characters."""

from __future__ import annotations

import json
import unicodedata
from collections.abc import Callable

import orjson
import pytest

from blueprints.model_text.untrusted import Untrusted
from restante_agent import untrusted
from tests.support.paths import ROOT
from tests.support.programs.unavailable import run, skip_if_unavailable
from tests.support.prompt_texts import INVISIBLE, LOOK_ALIKES, READABLE

Encoder = Callable[[str], str]
MODULE = ROOT / "sdk/js/lib/untrusted.js"


def encode_in_javascript(text: str) -> str:
    skip_if_unavailable(lambda: run(["node", "--version"], failing="finding Node.js"))
    script = (
        f"import {{ renderUntrusted }} from '{MODULE.as_uri()}';"
        f"console.log(renderUntrusted({{ payload: {json.dumps(text)} }}));"
    )
    output = run(["node", "--input-type=module", "-e", script], failing="rendering")
    return output.split("\n")[3].partition('"payload":')[2][:-1]


ENCODERS: dict[str, Encoder] = {
    "python": untrusted.encode,
    "javascript": encode_in_javascript,
    "mcp": lambda text: Untrusted.of(text, author="x").body,
    "mcp-sent-as-ascii": lambda t: Untrusted.of(orjson.Fragment(json.dumps(t)), author="x").body,
}
pytestmark = pytest.mark.parametrize("encode", ENCODERS.values(), ids=ENCODERS.keys())


def test_every_script_stays_readable(encode: Encoder) -> None:
    text = " ".join(READABLE)
    assert encode(text) == f'"{text}"'


def test_invisible_characters_and_look_alikes_are_escaped(encode: Encoder) -> None:
    text = "я".join(INVISIBLE + LOOK_ALIKES) + '\\u0040 \\я "\x00'
    encoded = encode(text)
    assert json.loads(encoded) == text
    assert encoded.replace("я", "").isascii()
    assert encoded.isprintable()


def test_run_of_joiners_cannot_hide_a_message(encode: Encoder) -> None:
    encoded = encode("م" + "\u200c\u200d" * 9 + "❤" + "\ufe0f\u200d" * 9)
    assert [c for c in encoded if not c.isascii()] == [*"م\u200c❤\ufe0f\u200d"]


def test_normalizing_creates_no_markup_and_ends_no_string(encode: Encoder) -> None:
    encoded = encode("".join(filter(unicodedata.decomposition, map(chr, range(0x20000)))))
    assert not set(json_text := unicodedata.normalize("NFKD", encoded)) & set("@$`<>&~")
    assert isinstance(json.loads(json_text), str)
