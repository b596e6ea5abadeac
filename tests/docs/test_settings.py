"""Check that every setting is documented with its actual default."""

from __future__ import annotations

import re

from restante_server.config import PREFIX, Settings
from tests.support.paths import ROOT

TEXT = (ROOT / "docs/reference/settings.md").read_text()
DEFAULTS = dict(re.findall(rf"^\| `{PREFIX}([A-Z_]+)` \| ([^|]*?) ?\|", TEXT, re.MULTILINE))


def test_every_setting_is_documented() -> None:
    assert {name.lower() for name in DEFAULTS} == Settings.model_fields.keys()


def test_documented_defaults_match_code() -> None:
    for name, documented in DEFAULTS.items():
        default = Settings.model_fields[name.lower()].default
        if isinstance(default, int | float):
            assert float(documented.split()[0]) == default, name
        elif default and isinstance(default, str):
            assert documented.strip("`") == default, name
