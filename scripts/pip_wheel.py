"""Download pip's wheel from the configured index.

Debian's Python comes without pip, and the pip of other Python 3.11 builds takes twice as long.

The settings are read as pip reads them: configuration files first, then `PIP_*` variables. The
wheel is pinned by its hash, so any index will do.
"""

from __future__ import annotations

import base64
import configparser
import hashlib
import html.parser
import http.client
import os
import ssl
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

WHEEL = "pip-26.3-py3-none-any.whl"
SHA256 = "f3b60b20ffaadd4415ed7957212a38ac63fa4c5fa375bd0f4a797777940fad13"
DEFAULT_INDEX = "https://pypi.org/simple"
TIMEOUT_SECONDS = 30


class NoPip(Exception):
    """The wheel could not be downloaded. The message says why."""


def config_files() -> list[Path]:
    """Return pip's configuration files, lowest precedence first."""
    chosen = os.environ.get("PIP_CONFIG_FILE")
    if chosen == os.devnull:
        return []
    home = Path.home()
    shared = os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg"
    private = os.environ.get("XDG_CONFIG_HOME") or str(home / ".config")
    files = [
        Path(folder, "pip", "pip.conf") for folder in reversed(shared.split(os.pathsep)) if folder
    ]
    files += [Path("/etc/pip.conf"), home / ".pip" / "pip.conf", Path(private, "pip", "pip.conf")]
    files += [home / "Library" / "Application Support" / "pip" / "pip.conf"]  # macOS
    return [*files, Path(chosen)] if chosen else files


def settings() -> dict[str, str]:
    """Return the settings that `pip install` would use, with dashes in their names."""
    found: dict[str, str] = {}
    for path in config_files():
        parser = configparser.RawConfigParser()
        try:
            parser.read(path, encoding="utf-8")
        except (OSError, configparser.Error) as error:
            raise NoPip(f"cannot read {path}: {error}") from error
        for section in ("global", "install"):
            if parser.has_section(section):
                found.update({key.replace("_", "-"): value for key, value in parser.items(section)})
    for name, value in os.environ.items():
        if name.startswith("PIP_") and value:
            found[name[4:].lower().replace("_", "-")] = value
    return found


class Links(html.parser.HTMLParser):
    """A parser that collects the absolute URLs on an index page (PEP 503) by file name."""

    def __init__(self, base: str) -> None:
        super().__init__()
        self.base = base
        self.found: dict[str, str] = {}

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        href = dict(attrs).get("href")
        if tag == "base" and href:
            self.base = urllib.parse.urljoin(self.base, href)
        elif tag == "a" and href:
            url = urllib.parse.urldefrag(urllib.parse.urljoin(self.base, href)).url
            self.found[urllib.parse.unquote(url.rsplit("/", 1)[-1])] = url


class Client:
    """An HTTP client with pip's certificate and proxy settings."""

    def __init__(self, found: dict[str, str]) -> None:
        context = ssl.create_default_context()
        if found.get("cert"):
            context.load_verify_locations(cafile=str(Path(found["cert"]).expanduser()))
        self._proxy = found.get("proxy")
        self._checked = self._opener(context)

    def _opener(self, context: ssl.SSLContext) -> urllib.request.OpenerDirector:
        handlers: list[urllib.request.BaseHandler] = [urllib.request.HTTPSHandler(context=context)]
        if self._proxy:
            handlers.append(
                urllib.request.ProxyHandler({"http": self._proxy, "https": self._proxy})
            )
        return urllib.request.build_opener(*handlers)

    def read(self, url: str) -> tuple[str, bytes]:
        """Return the final URL and the body. Credentials in the URL are sent as a header."""
        parts = urllib.parse.urlsplit(url)
        headers = {"Accept": "application/vnd.pypi.simple.v1+html, text/html;q=0.9, */*;q=0.1"}
        if parts.username is not None:
            name, password = parts.username, parts.password or ""
            pair = f"{urllib.parse.unquote(name)}:{urllib.parse.unquote(password)}"
            headers["Authorization"] = "Basic " + base64.b64encode(pair.encode()).decode()
            parts = parts._replace(netloc=parts.netloc.rpartition("@")[2])
        request = urllib.request.Request(parts.geturl(), headers=headers)
        try:
            try:
                return self._open(self._checked, request)
            except urllib.error.URLError as error:
                # A minimal system has no CA bundle. The download is pinned by its hash, so
                # verification can be skipped unless a password would be sent.
                if "CERTIFICATE_VERIFY_FAILED" not in str(error) or "Authorization" in headers:
                    raise
                unchecked = ssl._create_unverified_context()  # noqa: S323, SLF001 - pinned by hash
                return self._open(self._opener(unchecked), request)
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise NoPip(f"{parts.geturl()}: {error}") from error

    def _open(
        self, opener: urllib.request.OpenerDirector, request: urllib.request.Request
    ) -> tuple[str, bytes]:
        with opener.open(request, timeout=TIMEOUT_SECONDS) as response:
            return response.geturl(), response.read()


def with_login(url: str, index: str) -> str:
    """Add the index's credentials to the URL, if it is on the same host."""
    parts, login = urllib.parse.urlsplit(url), urllib.parse.urlsplit(index).netloc
    return (
        parts._replace(netloc=login).geturl() if login.rpartition("@")[2] == parts.netloc else url
    )


def fetch_pip(folder: Path) -> Path:
    """Put pip's wheel into a folder, from the first index that has it, and return its path."""
    found = settings()
    if configparser.RawConfigParser.BOOLEAN_STATES.get(found.get("no-index", "").lower()):
        raise NoPip("pip's no-index setting is on")
    indexes = [found.get("index-url") or DEFAULT_INDEX, *found.get("extra-index-url", "").split()]
    try:
        client = Client(found)
    except OSError as error:
        raise NoPip(f"cannot load the certificates in {found.get('cert')}: {error}") from error
    problems = []
    for index in indexes:
        try:
            page, text = client.read(index.rstrip("/") + "/pip/")
            links = Links(page)
            links.feed(text.decode("utf-8", "replace"))
            if WHEEL not in links.found:
                raise NoPip(f"{page} does not offer {WHEEL}")
            data = client.read(with_login(links.found[WHEEL], index))[1]
            if hashlib.sha256(data).hexdigest() != SHA256:
                raise NoPip(f"{WHEEL} from {page} does not match the pinned hash")
        except NoPip as error:
            problems.append(str(error))
            continue
        target = folder / WHEEL
        target.write_bytes(data)
        return target
    raise NoPip("; ".join(problems))
