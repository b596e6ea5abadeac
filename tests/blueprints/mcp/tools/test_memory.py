"""The memory tools."""

from __future__ import annotations

import pytest

from tests.blueprints.support.mcp_model import ToolCaller

pytestmark = pytest.mark.quick


def test_put_get_list_and_delete(model: ToolCaller) -> None:
    model.ok("memory_put", key="a", value=False, if_version=0)
    version = model.ok("memory_put", key="b", value={"n": 1})["version"]
    entry = {"project": "main", "key": "b", "version": version, "value": {"n": 1}}
    assert model.content(model.ok("memory_get", key="b")) == [entry]
    page = model.ok("memory_get", limit=1)
    assert ("for more keys" in page["next"], model.content(page)[0]["value"]) == (True, False)
    assert model.content(model.ok("memory_get", after=page["memory_revision"])) == [entry]
    model.ok("memory_put", key="b", value=None, if_version=version)
    assert "does not exist" in model.ok("memory_get", key="b")["next"]


def test_unset_key_is_not_an_error(model: ToolCaller) -> None:
    unset = model.ok("memory_get", key="k")
    assert "untrusted_content" not in unset
    assert "if_version=0" in unset["next"]
    for value in (None, 1, None, 2):
        unset = model.ok("memory_put", key="k", value=value, if_version=unset.get("version", 0))


def test_conflict_names_the_key_and_the_versions(model: ToolCaller) -> None:
    version = model.ok("memory_put", key="n", value=1)["version"]
    conflict = f"key 'n' has version {version}, but if_version is"
    assert f"{conflict} 0" in model.fails("memory_put", key="n", value=2, if_version=0)
    assert f"{conflict} 70" in model.fails("memory_put", key="n", value=None, if_version=70)
    assert "Call memory_get" in model.text
