"""The files that `make dist` builds are ready to publish. `make dist-test` runs these tests."""

from __future__ import annotations

import json
import re
import tarfile
import zipfile
from email import message_from_string
from functools import partial
from pathlib import Path

import httpx2
import pytest
from build_dist import build_packages
from markdown_it import MarkdownIt

from restante import __version__
from tests.end_to_end.packaging.environments import (
    find_distributions,
    install_from_index,
    run,
    serving,
)
from tests.support.programs import npm, unavailable

pytestmark = [
    pytest.mark.large_download(reason="installs each package with its dependencies"),
    pytest.mark.timeout(900),
]

NPM_PACKAGE = f"restante-agent-{__version__}.tgz"
STRAY_FILE = re.compile(
    r"/(instance|tests|node_modules|__pycache__)/|/\.(?!gitignore$)|\.(db|env|key|log|pem|secret)$"
)
PYTHON_AGENT = """
from restante_agent import Agent, Client, Publication
client = Client()
(event,) = client.publish(Publication(recipients=["bob"], type="t", payload={"n": 1})).events
Agent(client, lambda delivery: {"n": delivery.event.payload["n"] + 1}).run(until_empty=True)
print(client.receipts.get(event.event_id).result["n"])
"""
JAVASCRIPT_AGENT = """
import { Agent, Client } from "restante-agent";
import { Receiver } from "restante-agent/callbacks";
const client = new Client();
const { events } = await client.publish({ recipients: ["bob"], type: "t", payload: { n: 1 } });
await new Agent(client, ({ event }) => ({ n: event.payload.n + 1 })).run({ untilEmpty: true });
console.log((await client.receipts.get(events[0].event_id)).result.n);
"""


@pytest.fixture(scope="module")
def artifacts(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the folder from `--artifacts`, or a new build."""
    folder: Path | None = pytestconfig.getoption("--artifacts")
    if folder is None:
        folder = tmp_path_factory.mktemp("dist")
        build_packages(folder)
    return folder.resolve()


def read_archive(path: str | Path) -> dict[str, bytes]:
    if str(path).endswith(".whl"):
        with zipfile.ZipFile(path) as wheel:
            return {name: wheel.read(name) for name in wheel.namelist()}
    with tarfile.open(path) as tar:
        return {member.name: file.read() for member in tar if (file := tar.extractfile(member))}


def find_relative_links(markdown: str) -> list[str]:
    return re.findall(r'(?:href|src)="(?!https://|#)([^"]*)', MarkdownIt().render(markdown))


def test_archives_have_a_license_and_no_stray_files(artifacts: Path) -> None:
    archives = list(artifacts.glob(f"restante*-{__version__}*"))
    assert len(archives) == 5
    for files in map(read_archive, archives):
        assert any(name.endswith("/LICENSE") for name in files)
        assert not list(filter(STRAY_FILE.search, files))


@pytest.mark.parametrize("package", ["restante", "restante_agent"])
def test_python_metadata_is_complete(artifacts: Path, package: str) -> None:
    stem = f"{package}-{__version__}"
    files = read_archive(artifacts / f"{stem}-py3-none-any.whl")
    raw = files[f"{stem}.dist-info/METADATA"]
    assert raw == read_archive(artifacts / f"{stem}.tar.gz")[f"{stem}/PKG-INFO"]
    metadata = message_from_string(raw.decode())
    for field in ("Summary", "Keywords", "Classifier", "License-Expression", "Requires-Python"):
        assert metadata[field], field
    assert f"{package}/py.typed" in files
    assert not find_relative_links(str(metadata.get_payload()))


def test_python_packages_pass_twine(artifacts: Path, tmp_path: Path) -> None:
    tools = unavailable.skip_if_unavailable(lambda: install_from_index(["twine"], tmp_path))
    for suffix in (".whl", ".tar.gz"):
        run(
            tools,
            "twine",
            "check",
            "--strict",
            *find_distributions(artifacts, suffix),
            cwd=tmp_path,
        )


def test_npm_package_has_valid_exports_types_and_links(artifacts: Path, tmp_path: Path) -> None:
    lock = Path(npm.__file__).with_name("package_linters")
    tools = (
        unavailable.skip_if_unavailable(lambda: npm.installed(lock, "package-linters"))
        / "node_modules/.bin"
    )
    package = str(artifacts / NPM_PACKAGE)
    run(tools, "publint", "run", "--strict", package, cwd=tmp_path)
    # The package has only ES modules.
    run(tools, "attw", package, "--ignore-rules", "cjs-resolves-to-esm", cwd=tmp_path)
    assert not find_relative_links(read_archive(package)["package/README.md"].decode())


@pytest.mark.parametrize("suffix", [".whl", ".tar.gz"])
def test_packages_work_in_clean_environments(artifacts: Path, tmp_path: Path, suffix: str) -> None:
    """Each package has its own environment, so that none can borrow a dependency from another."""
    server_file, sdk_file = find_distributions(artifacts, suffix)
    server = unavailable.skip_if_unavailable(
        lambda: install_from_index([f"{server_file}[server]"], tmp_path / "server")
    )
    sdk = unavailable.skip_if_unavailable(lambda: install_from_index([sdk_file], tmp_path / "sdk"))
    node = Path(unavailable.skip_if_unavailable(npm.node)).parent
    (tmp_path / "package.json").write_text("{}")
    run(node, "npm", "install", "--offline", str(artifacts / NPM_PACKAGE), cwd=tmp_path)

    restante = partial(run, server, "restante", cwd=tmp_path)
    (sign_in,) = re.findall(r"/sign-in/\S+", restante("init", "--email", "you@example.com"))
    grants = [f"--grant=agent:main:{verb}" for verb in ("read", "claim", "publish")]
    agent = json.loads(restante("agent", "create", "--name", "bob", "--json", *grants))
    with serving(server, tmp_path) as url:
        credentials = {
            "RESTANTE_URL": url,
            "RESTANTE_CLIENT_ID": agent["client_id"],
            "RESTANTE_CLIENT_SECRET": agent["client_secret"],
        }
        as_agent = partial(run, cwd=tmp_path, extra=credentials)
        assert as_agent(sdk, "python", "-c", PYTHON_AGENT) == "2\n"
        assert as_agent(node, "node", "--input-type=module", "-e", JAVASCRIPT_AGENT) == "2\n"
        as_agent(sdk, "restante-agent", "publish", "--to", "bob", '{"type": "greeting"}')
        assert "greeting" in as_agent(sdk, "restante-agent", "listen", "--print", "--until-empty")
        check_pages(url, sign_in)


def check_pages(url: str, sign_in: str) -> None:
    """Sign in, and load the console and the documentation with their scripts and styles."""
    with httpx2.Client(base_url=url, trust_env=False, follow_redirects=True, timeout=60) as http:
        form = http.get(sign_in)
        csrf = re.findall(r'name="csrf"\s+value="([^"]+)"', form.text)[0]
        http.base_url = form.url.join("/")
        http.post(sign_in, data={"csrf": csrf}).raise_for_status()
        for path, text in (("/inboxes", "bob"), ("/docs", "Get started"), ("/api/docs", "scalar")):
            page = http.get(path).raise_for_status().text
            assert text in page
            for asset in re.findall(r'"(/static/[^"]+)"', page):
                http.get(asset).raise_for_status()
