"""Hypothesis strategies for JSON text as clients may write it: any spacing, escapes and numbers."""

from __future__ import annotations

import json

from hypothesis import strategies as st

SPACE = st.sampled_from(["", "", "", " ", "\n\t", "\r\n "])
TEXT = st.text(st.sampled_from('ab"\\{}[]:, \0\n%ä\u2028😀'), max_size=6)
STRINGS = st.builds(json.dumps, TEXT, ensure_ascii=st.booleans())
SCALARS = STRINGS | st.sampled_from(
    ["null", "true", "false", "0", "-0.0", "1.50", "1E5", "1e-400", "9" * 30, '""', '"payload"']
)
NAMES = STRINGS | st.sampled_from(
    ['"payload"', '"p\\u0061yload"', '"result"', '"events"', '"type"', '"a"', '"\\u0061"']
)


def padded(texts: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    """Surround each text with optional white space."""
    return st.tuples(SPACE, texts, SPACE).map("".join)


def arrays(items: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    """Generate arrays of these items."""
    return st.lists(padded(items), max_size=4).map(lambda texts: f"[{','.join(texts)}]")


def objects(values: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    """Generate objects with these values. A name can occur more than once."""
    members = st.tuples(padded(NAMES), padded(values)).map(":".join)
    return st.lists(members, max_size=4).map(lambda texts: f"{{{','.join(texts)}}}")


VALUES = st.recursive(SCALARS, lambda inner: arrays(inner) | objects(inner), max_leaves=12)
OBJECTS = objects(VALUES)
