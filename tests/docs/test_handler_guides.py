"""Run the guides' handlers that use an application's database, while MariaDB ends their connections."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from sqlalchemy import NullPool, create_engine, text

from tests.docs.pages import blocks
from tests.sdk.python.real_server import SdkServer, start_sdk_server
from tests.support.paths import ROOT
from tests.support.processes import Process

pytestmark = pytest.mark.version_matrix(reason="repeats a lost connection for each web framework")

PAGE = ROOT / "docs/how-to/run-a-worker-in-a-web-application.md"
DJANGO_APPLICATION = """
import os, django, pymysql, sqlalchemy
from django.conf import settings

pymysql.install_as_MySQLdb()
url = sqlalchemy.make_url(os.environ["DATABASE_URL"])
settings.configure(DATABASES={"default": {
    "ENGINE": "django.db.backends.mysql", "NAME": url.database, "HOST": url.host, "PORT": url.port,
    "USER": url.username, "PASSWORD": url.password, "CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True,
}})
django.setup()

class Order(django.db.models.Model):
    class Meta:
        app_label = "shop"
"""
FLASK_APPLICATION = """
import os, flask, flask_sqlalchemy

app = flask.Flask("shop")
app.config["SQLALCHEMY_DATABASE_URI"] = os.environ["DATABASE_URL"]
app.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"pool_pre_ping": True}
db = flask_sqlalchemy.SQLAlchemy(app)

def handle(delivery):
    with app.app_context():
        return db.session.scalar(db.text("SELECT COUNT(*) FROM shop_order"))

async def handle_async(delivery):
    return handle(delivery)
"""
ASYNC_DJANGO_HANDLER = """
from asgiref.sync import sync_to_async

async def handle_async(delivery):
    await sync_to_async(close_old_connections)()
    return await Order.objects.acount()
"""
RUNNERS = {
    "threads": "sdk.Agent(sdk.Client(), handle).run()",
    "async": "asyncio.run(sdk.AsyncAgent(sdk.AsyncClient(), handle_async).run())",
}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdkServer]:
    started = start_sdk_server(tmp_path_factory.mktemp("served"))
    yield started
    started.served.kill()


def build_program(framework: str, runner: str) -> str:
    (handler,) = [block.text for block in blocks(PAGE) if "django.db" in block.text]
    applications = {
        "django": DJANGO_APPLICATION + handler + ASYNC_DJANGO_HANDLER,
        "flask": FLASK_APPLICATION,
    }
    return f"import asyncio, restante_agent as sdk\n{applications[framework]}\n{RUNNERS[runner]}"


@pytest.mark.servers_only
@pytest.mark.parametrize("runner", RUNNERS)
@pytest.mark.parametrize("framework", ["django", "flask"])
def test_handler_survives_a_closed_connection(
    server: SdkServer, empty_database_url: str, tmp_path: Path, framework: str, runner: str
) -> None:
    account = server.agent()
    env = {**account.environment(tmp_path), "DATABASE_URL": empty_database_url}
    engine = create_engine(empty_database_url, poolclass=NullPool, isolation_level="AUTOCOMMIT")
    others = "SELECT id FROM information_schema.processlist WHERE db = DATABASE() AND id != CONNECTION_ID()"
    program = [sys.executable, "-c", build_program(framework, runner)]
    process = Process(program, log=tmp_path / "agent.log", env=env)
    try:
        with engine.connect() as admin, account.client() as client:
            admin.execute(text("CREATE TABLE shop_order (id INT PRIMARY KEY)"))
            for _ in range(3):
                sent = client.publish(account.client_id, {}, max_attempts=1)
                receipt = client.receipts.get(sent.event_id, wait_seconds=30)
                assert (receipt.status, receipt.result) == ("completed", 0), process.tail()
                admin.execute(text(f"KILL {max(admin.scalars(text(others)))}"))
    finally:
        process.kill_group()
