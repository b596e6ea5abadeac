"""The JavaScript SDK's wire types match the OpenAPI document."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.sdk.js.wire_types import TARGET, fetch_document, render_types

pytestmark = pytest.mark.quick


def test_wire_types_are_current(tmp_path: Path) -> None:
    expected = render_types(fetch_document(tmp_path))
    assert TARGET.read_text() == expected, "Run `python -m tests.sdk.js.wire_types`."
