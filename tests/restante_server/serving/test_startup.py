"""Test what a worker prepares, so that new connections and first requests do not stall."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from gunicorn.config import Config
from gunicorn.workers import ggevent

from restante_server import release
from restante_server.serving import application, worker

pytestmark = pytest.mark.quick


def test_one_of_several_workers_accepts_connections_in_batches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    server = Mock(max_accept=worker.Listener.max_accept, pool=ggevent.Pool(1))
    monkeypatch.setattr(worker, "Listener", Mock(return_value=server))
    monkeypatch.setattr(worker, "tune_garbage_collector", Mock())
    stopped = object.__new__(worker.RestanteWorker)
    stopped.cfg, stopped.runtime, stopped.sockets = Config(), Mock(), [Mock()]
    stopped.alive, stopped.worker_connections = False, 10
    stopped.wsgi = stopped.log = Mock()
    stopped.cfg.set("workers", 2)
    stopped.run()
    server.start.assert_called_once()
    assert 1 < server.max_accept < application.SPARE_CONNECTIONS


def test_mcp_endpoint_is_imported_before_the_fork(monkeypatch: pytest.MonkeyPatch) -> None:
    import_module = Mock(wraps=release.import_module)
    monkeypatch.setattr(release, "import_module", import_module)
    application.GunicornApplication(Mock(), {}, local_demo=None)
    import_module.assert_any_call("blueprints.mcp.endpoint")
