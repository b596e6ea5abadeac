"""Lower the fixed caps, so that a test can reach them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restante.accounts import caps


def lower_caps(monkeypatch: pytest.MonkeyPatch, **limits: int) -> None:
    for name, limit in limits.items():
        monkeypatch.setattr(caps, name.upper(), replace(getattr(caps, name.upper()), limit=limit))
