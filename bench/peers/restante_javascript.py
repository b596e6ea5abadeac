"""Restante with the JavaScript SDK's worker, on Node.js."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from bench.harness.clients import Agent
from bench.harness.jobs import JOBS_AT_ONCE, JobShape
from bench.harness.workload import Workload
from bench.peers.base import Handler
from bench.peers.restante_http import RestantePeer
from tests.support.processes import die_with_parent
from tests.support.programs.npm import node
from tests.support.serving import inherit_environment

SCRIPT = Path(__file__).with_suffix(".mjs")


class JavaScriptPeer(RestantePeer):
    """Replaces the Python worker for slow handlers and for jobs."""

    def run_workload(self, agent: Agent, url: str, workload: Workload, handle: Handler) -> None:
        self._run_script(agent, url, handle, **workload._asdict())

    def _run_jobs(self, agent: Agent, shape: JobShape, handle: Handler) -> None:
        url = self.app.served.url
        self._run_script(agent, url, handle, slots=JOBS_AT_ONCE, **shape._asdict())

    def _run_script(self, agent: Agent, url: str, handle: Handler, **options: object) -> None:
        options["stateDir"] = str(self.app.folder / agent.id)
        credentials = {
            "RESTANTE_URL": url,
            "RESTANTE_CLIENT_ID": agent.id,
            "RESTANTE_CLIENT_SECRET": agent.client_secret,
        }
        with subprocess.Popen(  # noqa: S603 - the benchmark's own script
            [node(), SCRIPT, json.dumps(options)],
            env=inherit_environment() | credentials,
            stdout=subprocess.PIPE,
            preexec_fn=die_with_parent(),  # noqa: PLW1509 - this process has one thread
        ) as process:
            for line in process.stdout or ():
                handle({"id": int(line)})
