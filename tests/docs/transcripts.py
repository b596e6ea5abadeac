"""Compare the output that a page shows with what its commands print."""

from __future__ import annotations

import re
from typing import Any

SERVED_AT = "http://127.0.0.1:8000"


def pattern(shown: str) -> str:
    """A regular expression for text in which `…` stands for anything within a line."""
    return re.escape(shown).replace("…", ".*")


def assert_alike(shown: Any, printed: Any, where: str) -> None:
    """Equal, but for `…` in texts, and waits, which are drawn at random."""
    if isinstance(shown, dict):
        assert isinstance(printed, dict)
        assert shown.keys() == printed.keys(), where
        for name in shown:
            if name == "next_poll_ms":
                assert isinstance(printed[name], int)
            else:
                assert_alike(shown[name], printed[name], f"{where}\n{name}")
    elif isinstance(shown, list):
        assert len(shown) == len(printed), where
        for one, other in zip(shown, printed, strict=True):
            assert_alike(one, other, where)
    elif isinstance(shown, str) and isinstance(printed, str):
        assert re.fullmatch(pattern(shown), printed), f"{where}: {printed}"
    else:
        assert shown == printed, where
