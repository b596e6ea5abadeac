"""Test that rendered Markdown hides nothing that would be posted."""

from __future__ import annotations

import html
import re

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from blueprints.console.common.markdown import render_markdown

pytestmark = pytest.mark.quick

TAGS = re.compile(
    r"</?(p|h3|ul|ol|li|blockquote|pre|code|hr|br|em|strong|table|thead|tbody|tr|th|td|div)"
    r'( class="(meta|plain-text)"| value="(?P<number>\d+)")?>'
)
FORMATTING = re.compile(r"[ \t\n#*_`~>|:+.)\\-]")
INVISIBLE = "\u202e\u2066\u200b\u00ad\u3164\u2028\U000e0041\ufeff"
VERBATIM = [
    '[a](https://x.example/*b*/_c_ "the *title*")',
    "![alt](//x.example/`a`.png)",
    "<!-- *merge* -->",
    '<img src="_x_">',
    '[ref]: /a "*title*"',
    "https://x.example/?a=*b*&c=_d_",
    "&#x202e; &amp; &lt;",
    "rm /a/*/b/* __init__.py 2*3*4",
    r"C:\*a\*\\b",
]
PIECES = [
    *("\n", "\n\n", " ", "    ", "\t", "# ", "> ", "- ", "1. ", "7) ", "---", "```", "~~~", "word"),
    *("\n\n|a|b|\n|-|-:|\n", "|c|d|e|", ">" * 19, *"*_`|\\[]()<>&!", *INVISIBLE, *VERBATIM),
]


def read_rendered(text: str) -> str:
    """Return the text that a browser shows. Fail for any element or attribute that could hide some."""
    shown = TAGS.sub(lambda tag: tag["number"] or "", str(render_markdown(text)))
    assert "<" not in shown
    return html.unescape(shown)


@settings(max_examples=1_000, deadline=None)
@given(st.lists(st.sampled_from(PIECES), max_size=30).map("".join))
@example("|a|\n|-|\n|b|surplus|")
@example("```sh info\na\n```")
@example("1. a\n7. b")
@example("- " * 30 + "deep")
def test_only_formatting_characters_disappear(text: str) -> None:
    shown = re.sub(r"\[\d+ blank characters\]", "", read_rendered(text))
    assert not set(shown) & set(INVISIBLE)
    if "blank characters" in render_markdown(text):  # The note stands for invisible ones too.
        text, shown = (
            text.encode("ascii", "ignore").decode(),
            re.sub(r"\\(x..|u.{4}|U.{8})", "", shown),
        )
    escaped = text.replace("\u00ad", r"\u00ad").encode("ascii", "backslashreplace").decode()
    assert FORMATTING.sub("", shown) == FORMATTING.sub("", escaped)


@pytest.mark.parametrize("text", VERBATIM)
def test_targets_html_and_paths_keep_every_character(text: str) -> None:
    for place in ("{}", "# {}", "> - {}", "|a|\n|-|\n|{}|", "|a|\n|-|\n|b|{}|", "~~~{}\n~~~"):
        assert text in read_rendered(place.format(text))


def test_tables_and_code_are_rendered() -> None:
    rendered = render_markdown("|a|b|\n|-|-:|\n|`c`|**d**|\n\n```c++\ne\n```")
    for part in ("<td><code>c</code></td>", "<td><strong>d</strong></td>", "<pre><code>e"):
        assert part in rendered


def test_short_rows_cannot_make_a_huge_page() -> None:
    assert "<td>" not in render_markdown("|a" * 8 + "\n" + "|-" * 8 + "\nb" * 9_000)
