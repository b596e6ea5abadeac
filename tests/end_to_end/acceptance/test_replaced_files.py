"""A running server keeps working while an upgrade replaces its files."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

from tests.sdk.python.logins import InvitedMember
from tests.support.deployment import Deployment
from tests.support.paths import ROOT
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.serving import LiveServer

FOLDERS = ("blueprints", "docs", "migrations", "restante", "restante_server", "static", "templates")
PAGES = (
    *("/overview", "/events", "/audit", "/account", "/account/passkeys/new"),
    *("/docs/how-to/deploy", "/docs/search?q=backup", "/docs/images/architecture.svg"),
    *("/static/css/base.css", "/api/docs", "/api/v1/openapi.json"),
    *("/llms.txt", "/docs/how-to/deploy.md"),
)


class CopiedServer(LiveServer):
    """A server that runs from the copy of the release beside its log."""

    def _launch(self, words: list[str], env: Mapping[str, str]) -> Process:
        command = [sys.executable, "-m", "restante_server.cli", *words]
        return Process(command, log=self.log, env=env, cwd=self.log.with_name("release"))


def test_pages_work_until_the_restart(tmp_path: Path) -> None:
    release = tmp_path / "release"
    for name in FOLDERS:
        shutil.copytree(ROOT / name, release / name)
    shutil.copy(ROOT / "app.py", release)
    port = free_port()
    settings = {"RESTANTE_PUBLIC_URL": f"http://localhost:{port}"}  # Passkeys need a host name.
    with CopiedServer.in_folder(tmp_path, port=port, settings=settings) as served:
        for file in filter(Path.is_file, release.rglob("*")):
            file.write_text("{{ the next release")

        (worker,) = served.worker_pids()
        served.kill_worker(worker)  # Its successor must not read the new files either.
        served.wait_until_ready()
        deployment = Deployment(served)
        member = InvitedMember(served, deployment.tenant.public_id, "ops@example.com", timeout=60)
        with closing(member.http):
            for path in (*PAGES, f"/inboxes/{deployment.agent.id}"):
                response = member.http.get(path)
                assert response.status_code == 200, path
                assert "{{ the next release" not in response.text, path
