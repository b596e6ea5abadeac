"""Run the tests of the adapter for Vercel's AI SDK, which needs Node.js 22 or newer."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from tests.sdk.js.node_tests import HERE, NEWEST_NODE, install_node, with_package_and_ai_sdk


@pytest.mark.slow
def test_adapter_follows_the_rules(tmp_path):
    folder = with_package_and_ai_sdk(tmp_path)
    for path in HERE.glob("ai_sdk*.mjs"):
        shutil.copy(path, folder)
    command = [install_node(NEWEST_NODE), "--test", *folder.glob("*.test.mjs")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=240, check=False)
    assert done.returncode == 0, f"{done.stdout}\n{done.stderr}"
