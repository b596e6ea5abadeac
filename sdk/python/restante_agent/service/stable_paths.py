"""Keeping paths out of a service that a logout, a reboot or an update would remove."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from restante_agent.listener.paths import MAX_LINKS, SEARCH_PATHS, follow_link, trace_links

_SESSION_PATH = re.compile(r"^/((var/)?run/user|dev/(shm|fd)|proc)/|/fnm_multishells/")
_TEMPORARY_PATH = re.compile(r"/(private/)?(tmp|var/tmp|var/folders)/")
_VERSIONED_PATH = re.compile(
    r"/(Cellar|Caskroom|versions|node-versions|installs)/([^/]+/)?v?\d+\.\d+\.\d|^/nix/store/"
    r"|/(archive-v\d+|_npx|\.cache/pipx|Caches/pipx)/"
)


def make_lasting(text: str) -> str:
    """Replace the temporary links in an absolute path with their targets.

    Other links stay, because an update points them to the new version.
    """
    for _ in range(MAX_LINKS):
        path = Path(text)
        links = filter(os.path.islink, (*reversed(path.parents), path))
        if (link := next(filter(_is_temporary, links), None)) is None:
            break
        target = follow_link(path, link)
        text = os.path.realpath(target) if ".." in target.parts else str(target)
    return text


def make_variables_lasting(variables: Mapping[str, str]) -> dict[str, str]:
    """Apply `make_lasting` to every path in these variables."""
    return {
        name: os.pathsep.join(map(make_lasting, split_paths(name, value)))
        for name, value in variables.items()
    }


def split_paths(name: str, value: str) -> list[str]:
    """Return the entries of a search path, or else the variable's whole value."""
    return value.split(os.pathsep) if name in SEARCH_PATHS else [value]


def describe_temporary(paths: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Yield a warning for each temporary path. A pair has the path's description and the path."""
    for what, text in dict.fromkeys(paths):
        path = Path(text)
        if path.is_absolute() and any(
            map(_is_temporary, (path, *trace_links(path), Path(os.path.realpath(path))))
        ):
            yield (
                f"{what} may be gone after a logout or a reboot. If the service needs it, use a"
                " permanent folder, and install the service again."
            )


def describe_versioned(programs: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each program in a cache, or in the folder of one version."""
    for program in filter(_VERSIONED_PATH.search, dict.fromkeys(programs)):
        yield (
            f"{program} is in a folder that an update or a cleanup can remove. Install the service"
            " again after that happens."
        )


def _is_temporary(path: Path) -> bool:
    def is_under(variable: str) -> bool:
        return bool(folder := os.environ.get(variable)) and path.is_relative_to(str(folder))

    if not path.is_absolute():
        return False
    if is_under("XDG_RUNTIME_DIR") or _SESSION_PATH.search(str(path)):
        return True
    return not is_under("HOME") and (is_under("TMPDIR") or bool(_TEMPORARY_PATH.match(str(path))))
