"""Remove what SIMULATED_SYSTEM lacks. Python imports this module when it starts."""

import importlib
import os
import resource
import socket
import sys

ONLY_ON_LINUX = {
    "fcntl": "F_SETSIG F_SETPIPE_SZ F_OFD_SETLK",
    "os": "O_PATH O_TMPFILE eventfd fdatasync memfd_create pidfd_open pipe2 posix_fadvise"
    " posix_fallocate sched_getaffinity",
    "resource": "RUSAGE_THREAD prlimit",
    "select": "POLLRDHUP epoll",
    "signal": "sigtimedwait sigwaitinfo",
    "socket": "MSG_MORE SOCK_CLOEXEC SOCK_NONBLOCK SO_PEERCRED TCP_CORK TCP_DEFER_ACCEPT TCP_INFO"
    " TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
    "time": "CLOCK_BOOTTIME",
}
NOT_ON_WINDOWS = {
    "os": "O_CLOEXEC O_DIRECTORY O_NOFOLLOW chown fchmod fork geteuid getpgid getuid killpg pread"
    " register_at_fork setsid",
    "select": "poll",
    "signal": "SIGALRM SIGHUP SIGKILL SIGPIPE SIGQUIT SIGUSR1",
    "socket": "AF_UNIX MSG_DONTWAIT",
    "time": "clock_gettime tzset",
}
MACOS_MAX_FILES = 10_240


def remove_names(names_by_module: dict[str, str]) -> None:
    for module, names in names_by_module.items():
        for name in names.split():
            vars(importlib.import_module(module)).pop(name, None)
    for exporter in (os, socket):
        exporter.__all__ = [name for name in exporter.__all__ if hasattr(exporter, name)]


def simulate_macos() -> None:
    limits = {resource.RLIMIT_NOFILE: (256, resource.RLIM_INFINITY)}

    def set_limit(kind: int, limit: tuple[int, int]) -> None:
        if not 0 <= limit[0] <= MACOS_MAX_FILES:
            raise ValueError("current limit exceeds maximum limit")
        limits[kind] = limit

    resource.getrlimit, resource.setrlimit = limits.get, set_limit


def simulate_windows() -> None:
    # These libraries and asyncio still run their Unix code, so they keep what it needs.
    for library in ("platformdirs", "psutil"):
        importlib.import_module(library)
    socket.socketpair.__defaults__ = (socket.AF_UNIX, socket.SOCK_STREAM, 0)
    remove_names(NOT_ON_WINDOWS)
    sys.modules.update(dict.fromkeys(("fcntl", "grp", "pwd", "resource", "termios")))
    del importlib.import_module("asyncio").SelectorEventLoop.add_signal_handler
    if "PYTHONIOENCODING" not in os.environ:
        for stream in (sys.stdin, sys.stdout, sys.stderr):
            stream.reconfigure(encoding="cp1252", errors=stream.errors)


remove_names(ONLY_ON_LINUX)
{"macos": simulate_macos, "windows": simulate_windows}[os.environ["SIMULATED_SYSTEM"]]()
