"""The memory tools."""

from __future__ import annotations

from tests.blueprints.support.mcp_model import Model


def test_put_get_list_and_delete(model: Model) -> None:
    model.ok("memory_put", key="a", value=None, if_version=0)
    version = model.ok("memory_put", key="b", value={"n": 1})["version"]
    entry = {"project": "main", "key": "b", "version": version, "value": {"n": 1}}
    assert model.content(model.ok("memory_get", key="b")) == [entry]
    page = model.ok("memory_list", limit=1)
    assert (page["has_more"], model.content(page)[0]["value"]) == (True, None)
    assert model.content(model.ok("memory_list", after_revision=page["memory_revision"])) == [entry]
    model.ok("memory_delete", key="b", if_version=version)
    for tool in ("memory_get", "memory_delete"):
        assert "no key 'b' in project 'main'" in model.fails(tool, key="b")


def test_conflict_names_the_key_and_the_versions(model: Model) -> None:
    version = model.ok("memory_put", key="n", value=1)["version"]
    conflict = f"key 'n' has version {version}, but if_version is"
    assert f"{conflict} 0" in model.fails("memory_put", key="n", value=2, if_version=0)
    assert f"{conflict} 70" in model.fails("memory_delete", key="n", if_version=70)
    assert "Call memory_get" in model.text
