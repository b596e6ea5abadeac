"""A Jinja extension that makes pages smaller."""

from __future__ import annotations

import re

from jinja2.ext import Extension


class StripIndentation(Extension):
    """Remove indentation from template source, which would add up to 20 KB to a page.

    Line breaks stay, and so does the content of `pre` and `textarea` elements.
    """

    _INDENTATION = re.compile(r"(<(pre|textarea)\b.*?</\2>)|^ +", re.DOTALL | re.MULTILINE)

    def preprocess(self, source: str, name: str | None, filename: str | None = None) -> str:
        """Return the source without leading spaces. Jinja calls this once per template."""
        return self._INDENTATION.sub(r"\1", source)
