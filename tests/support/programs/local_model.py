"""Run a real small model with llama.cpp's OpenAI-compatible server."""

from __future__ import annotations

import json
import urllib.request
from pathlib import Path
from typing import Any

from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.programs import conda
from tests.support.programs.debian import cache, download_lock
from tests.support.programs.pypi import install_environment
from tests.support.programs.unavailable import run, skip_if_unavailable
from tests.support.waiting import wait_until

REPOSITORY = "HuggingFaceTB/SmolLM2-135M-Instruct"
WEIGHTS_SHA256 = "5af571cbf074e6d21a03528d2330792e532ca608f24ac70a143f6b369968ab8c"
CONVERTER = Path(__file__).with_name("gguf_converter")


def install_model() -> Path:
    """Download and convert the model unless it is cached, and return its file. Raises Unavailable."""
    path = cache() / f"smollm2-{WEIGHTS_SHA256[:12]}.gguf"
    with download_lock("local-model"):
        if not path.exists():
            python = install_environment("gguf-converter", CONVERTER / "requirements.lock")
            draft = path.with_suffix(".new")
            run(
                [python, CONVERTER / "convert.py", REPOSITORY, WEIGHTS_SHA256, draft],
                failing=f"getting {REPOSITORY} from Hugging Face",
            )
            draft.replace(path)
    return path


class LocalModel:
    """A running `llama-server`, which can be killed and started again on the same port."""

    def __init__(self, folder: Path) -> None:
        self._log, self._port = folder / "llama-server.log", free_port()
        self.url = f"http://127.0.0.1:{self._port}"
        self.start()

    def start(self) -> None:
        program = skip_if_unavailable(lambda: conda.program("llama-server"))
        model = str(skip_if_unavailable(install_model))
        options = f"--port {self._port} --threads 1 --parallel 1 --ctx-size 512".split()
        self.process = Process([*program, "--model", model, *options], log=self._log)
        wait_until(self._is_ready, "llama-server to load the model", timeout_seconds=120)

    def call(self, path: str, **fields: object) -> Any:
        body = json.dumps(fields).encode() if fields else None
        with urllib.request.urlopen(self.url + path, body, timeout=300) as response:
            return json.load(response)

    def count_tokens(self, text: str) -> int:
        return len(self.call("/tokenize", content=text)["tokens"])

    def _is_ready(self) -> bool:
        assert self.process.is_running(), self.process.tail()
        try:
            return bool(self.call("/health"))
        except OSError:
            return False
