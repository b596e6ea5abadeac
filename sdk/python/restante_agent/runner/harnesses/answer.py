"""Building one answer from the messages that a model wrote between its tool calls."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress

from restante_agent import _json

# This is narrow on purpose: an extra remark does less harm than a lost finding.
_ANNOUNCEMENT = re.compile(
    r"((ok|okay|good|sure|now|first|next|then)\b[,.!]? ?)*"
    r"((I['\u2019](ll|m)|I (will|am|need to)|let me|let['\u2019]s) ((going to|now|first|also) )*"
    r"(begin|check|examin|fetch|inspect|list|look|open|read|review|run|search|start|take|verify)"
    r"((?!\b(as|because|but|since|that|where|which|why)\b| - )[\w ./`'-]|, then){0,120}[:…]?)?",
    re.IGNORECASE,
)


def join_answer(messages: Sequence[str]) -> str:
    """Join messages, without those that a later one repeats or that only announce a tool call.

    A final JSON object or array is the whole answer, because other text would make it invalid.
    """
    *earlier, answer = messages or [""]
    with suppress(ValueError):
        if isinstance(_json.loads(answer), dict | list):
            return answer
    for text in map(str.strip, reversed(earlier)):
        sentences = re.split(r"(?<=[.!])\s+", text)
        is_repeated = f"\n{text}\n" in f"\n{answer}\n"
        if not is_repeated and not all(map(_ANNOUNCEMENT.fullmatch, sentences)):
            answer = f"{text}\n\n{answer}".rstrip()
    return answer
