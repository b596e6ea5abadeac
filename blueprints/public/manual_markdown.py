"""Prepare /llms.txt and the guides' Markdown for readers who fetch them from this server."""

from __future__ import annotations

import re
from functools import cache
from posixpath import join, normpath

from restante_server.config import DEFAULT_PUBLIC_URL
from restante_server.release import DOCS, TEMPLATES

_CODE_BLOCK = re.compile(r"^```(\w*)[^\n]*\n(.*?)^```$", re.DOTALL | re.MULTILINE)
_RELATIVE_LINK = re.compile(r"\[([^\[\]]+)\]\(([^:#)]+)(?:#[^)]*)?\)")
_DEMO_LINK = re.compile(rf"(\]\(|<){re.escape(DEFAULT_PUBLIC_URL)}/")
_TUTORIAL = "get-started/first-event-with-curl.md"
_TUTORIAL_PARTS = {
    "{{ script }}": re.compile(r"^```sh file=restante\.sh\n(.*?)\n```$", re.DOTALL | re.MULTILINE),
    "{{ requests }}": re.compile(r"^(\| Request \|.*?)\n\n", re.DOTALL | re.MULTILINE),
}


def load_llms_txt(public_url: str) -> str:
    """Return the text of /llms.txt, with the tutorial's script and its table of requests.

    Jinja is not used, because it would remove the indentation.
    """
    text = TEMPLATES["llms.txt"].decode().replace("{{ url }}", public_url)
    for placeholder, pattern in _TUTORIAL_PARTS.items():
        (part,) = pattern.findall(DOCS[_TUTORIAL].decode())
        text = text.replace(placeholder, part)
    return text


@cache
def load_markdown(name: str, public_url: str) -> str:
    """Return a page with links that work on this server, and without the notes for the tests.

    Args:
        name: One of `list_page_names()`.
        public_url: The server's public URL, which replaces the demo's URL in links.
    """
    first, *rest = _CODE_BLOCK.split(DOCS[f"{name}.md"].decode())
    text = _rewrite_links(first, name, public_url)
    for language, code, prose in zip(rest[::3], rest[1::3], rest[2::3], strict=True):
        text += f"```{language}\n{code}```{_rewrite_links(prose, name, public_url)}"
    return text


def _rewrite_links(prose: str, name: str, public_url: str) -> str:
    """Point the demo's links at this server. A link to a file outside `docs/` becomes plain text."""

    def keep_if_served(link: re.Match[str]) -> str:
        return link[0] if normpath(join(name, "..", link[2])) in DOCS else link[1]

    return _DEMO_LINK.sub(rf"\g<1>{public_url}/", _RELATIVE_LINK.sub(keep_if_served, prose))
