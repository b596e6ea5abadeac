"""Keep a running server on the files of its own release.

An upgrade replaces the files on the disk before it restarts the server, and new templates do not
work with old code. So a process reads its templates, static files and guides once, when it starts.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from importlib import import_module

from jinja2 import BaseLoader, Environment, TemplateNotFound

from restante_server.app_root import APP_ROOT

_LAZY_MODULES = ("blueprints.mcp.endpoint", "restante.members.relying_party")
"""The modules that commands import only on demand, because that is slow."""


def _read_folder(name: str) -> Mapping[str, bytes]:
    """Return the content of each file below a folder, by its relative path in sorted order."""
    folder = APP_ROOT / name
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    return {file.relative_to(folder).as_posix(): file.read_bytes() for file in files}


TEMPLATES = _read_folder("templates")
STATIC_FILES = _read_folder("static")
DOCS = _read_folder("docs")


def import_lazy_modules() -> None:
    """Import the rest of the release's code. A server calls this before it accepts requests."""
    for name in _LAZY_MODULES:
        import_module(name)


class TemplateLoader(BaseLoader):
    """Loads Jinja templates from `TEMPLATES`."""

    def get_source(
        self, environment: Environment, template: str
    ) -> tuple[str, str, Callable[[], bool]]:
        if template not in TEMPLATES:
            raise TemplateNotFound(template)
        return TEMPLATES[template].decode(), str(APP_ROOT / "templates" / template), lambda: True

    def list_templates(self) -> list[str]:
        return list(TEMPLATES)
