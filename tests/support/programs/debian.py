"""Unpack programs from Debian packages into a cache, without root access.

They run with the C library that was downloaded with them. A later download may get a newer version.
"""

from __future__ import annotations

import fcntl
import os
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from tests.support.programs.unavailable import Unavailable, run

KEYS = Path("/usr/share/keyrings/debian-archive-keyring.gpg")

# apt with folders of its own, so that it neither sees nor changes the machine's packages. It is read
# after the machine's configuration, whose proxies and credentials stay in force.
APT_SETTINGS = """
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
#clear APT::Default-Release;
Dir::Etc::sourcelist "{folder}/sources.list";
Dir::Etc::sourceparts "/dev/null";
Dir::Etc::preferences "/dev/null";
Dir::Etc::preferencesparts "/dev/null";
Dir::State::status "{folder}/status";
Dir::State::lists "{folder}/lists";
Dir::Cache "{folder}/cache";
APT::Install-Recommends "false";
APT::Sandbox::User "root";
Acquire::Languages "none";
Acquire::Retries "3";
"""


def cache() -> Path:
    """Return the directory that caches downloaded programs between runs."""
    return Path(
        os.environ.get("RESTANTE_TEST_CACHE") or Path.home() / ".cache" / "restante-tests"
    ).absolute()


@contextmanager
def download_lock(purpose: str) -> Iterator[None]:
    """Hold a per-user lock, so that only one process performs a download."""
    cache().mkdir(parents=True, exist_ok=True)
    with (cache() / f"{purpose}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def on_path(name: str) -> str | None:
    """Find an installed program, including in system directories that are not on PATH."""
    return shutil.which(name, path=os.environ.get("PATH", "") + ":/usr/sbin:/usr/local/sbin")


def install(*packages: str) -> None:
    """Install packages with apt. Raises Unavailable without root access or apt."""
    names = " ".join(packages)
    if os.geteuid() or not shutil.which("apt-get"):
        raise Unavailable(
            f"A required package is not installed. On Debian, run `apt-get install {names}` as "
            "root."
        )
    quiet = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    apt = ["apt-get", "-q", "-y", "--no-install-recommends"]
    with download_lock("installing"):
        run([*apt, "update"], failing="reading the package lists", env=quiet)
        run([*apt, "install", *packages], failing=f"installing {names}", env=quiet)


def mirror() -> str:
    """Return the URL of the Debian mirror in this machine's apt sources."""
    release = Path("/etc/os-release")
    codename = re.search(
        r'^VERSION_CODENAME="?([^"\n]*)',
        release.read_text() if release.exists() else "",
        re.MULTILINE,
    )
    suites = {"stable", "testing", "unstable", "sid"} | ({codename[1]} if codename else set())
    listing = run(
        [
            "apt-get",
            "indextargets",
            "--no-release-info",
            "--format",
            "$(REPO_URI)|$(RELEASE)|$(COMPONENT)",
            "Created-By: Packages",
        ],
        failing="reading this machine's apt sources",
    )
    rows = [line.split("|") for line in listing.splitlines()]
    found = [uri for uri, suite, component in rows if suite in suites and component == "main"]
    # other vendors have suites of these names too: Debian's own path comes first
    found.sort(key=lambda uri: not urlsplit(uri).path.rstrip("/").endswith("/debian"))
    if not found:
        raise Unavailable("This machine's apt sources do not include a Debian archive.")
    return found[0]


def fetch(folder: Path, package: str, *, suite: str) -> list[Path]:
    """Download a package and its dependencies, including the C library."""
    for part in ("lists/partial", "cache/archives/partial"):
        (folder / part).mkdir(parents=True)
    (folder / "status").touch()  # nothing is installed, as far as this apt knows
    settings = folder / "apt.conf"
    settings.write_text(APT_SETTINGS.format(folder=folder))
    trust = f"[signed-by={KEYS}] " if KEYS.exists() else ""
    (folder / "sources.list").write_text(f"deb {trust}{mirror()} {suite} main\n")
    apt = ["apt-get", "-q", "-y", "-c", str(settings)]
    run([*apt, "update", "--error-on=any"], failing=f"reading Debian {suite}'s package list")
    run([*apt, "install", "--download-only", package], failing=f"downloading {package}")
    return sorted((folder / "cache" / "archives").glob("*.deb"))


def unpacked(name: str, package: str, *, suite: str) -> Path:
    """Unpack the package atomically into the cache directory `name` and return it."""
    kept = cache() / name
    if kept.is_dir():
        return kept
    with download_lock("unpacking"):
        if kept.is_dir():
            return kept
        for tool in ("apt-get", "dpkg"):
            if not shutil.which(tool):
                raise Unavailable(
                    f"Cannot install the Debian package {package}, because {tool} is not installed."
                )
        scratch, draft = cache() / "apt", cache() / f"{name}.new"
        for folder in (scratch, draft):
            shutil.rmtree(folder, ignore_errors=True)
        for archive in fetch(scratch, package, suite=suite):
            run(["dpkg", "-x", archive, draft], failing=f"unpacking {archive.name}")
        shutil.rmtree(scratch)
        draft.rename(kept)
    return kept


def command(root: Path, program: str) -> list[str]:
    """Return the command prefix that runs a program with its own C library."""
    loader = next(root.glob("usr/lib/*/ld-linux*.so.*"), None)
    found = next(root.glob(f"usr/*bin/{program}"), None)
    if not loader or not found:
        raise Unavailable(
            f"The download in {root} is incomplete. Delete that folder and try again."
        )
    return [str(loader), "--library-path", str(loader.parent), str(found)]


def program(name: str, package: str) -> list[str]:
    """Return the command prefix for a program, either installed or from Debian's package."""
    own = on_path(name)
    return [own] if own else command(unpacked(package, package, suite="stable"), name)


nginx: Callable[[], list[str]] = partial(program, "nginx", "nginx")
haproxy: Callable[[], list[str]] = partial(program, "haproxy", "haproxy")
caddy: Callable[[], list[str]] = partial(program, "caddy", "caddy")
tinyproxy: Callable[[], list[str]] = partial(program, "tinyproxy", "tinyproxy-bin")
promtool: Callable[[], list[str]] = partial(program, "promtool", "prometheus")


def alertmanager() -> list[str]:
    """Return the command prefix for Alertmanager. Debian's build needs its installed templates."""
    name = "prometheus-alertmanager"
    if not on_path(name):
        install(name)
    return [name]


def apache() -> Path:
    """Return the folder that has Apache and its modules, for `command`."""
    return unpacked("apache2-bin", "apache2-bin", suite="stable")


def gnome_keyring() -> Path:
    """Return the folder that has GNOME Keyring and D-Bus, for `command`."""
    return unpacked("gnome-keyring", "gnome-keyring", suite="stable")


def systemd_analyze() -> list[str]:
    """Return the command prefix for systemd-analyze, either installed or from Debian's package."""
    if own := on_path("systemd-analyze"):
        return [own]
    root = unpacked("systemd", "systemd", suite="stable")
    loader, option, libraries, analyze = command(root, "systemd-analyze")
    units = f"SYSTEMD_UNIT_PATH={root}/usr/lib/systemd/user:{root}/usr/lib/systemd/system"
    return ["env", units, loader, option, f"{libraries}:{libraries}/systemd", analyze]
