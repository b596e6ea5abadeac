"""Parse HTML pages so that tests can query elements, text and forms."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from html.parser import HTMLParser
from typing import Any

_INLINE = {"a", "abbr", "b", "bdi", "code", "mark", "span", "strong", "time"}
_VOID = {"input", "meta", "link", "br", "img", "hr", "base", "source"}


@dataclass
class Element:
    """An HTML element. `text` includes the text of its descendants."""

    tag: str
    attributes: dict[str, str]
    children: list[Element | str] = field(default_factory=list)

    def __iter__(self) -> Iterator[Element]:
        """Yield this element and its descendants in document order."""
        pending: list[Element | str] = [self]
        while pending:
            node = pending.pop()
            if isinstance(node, Element):
                yield node
                pending += reversed(node.children)

    @property
    def text(self) -> str:
        return " ".join(self._text().split())

    @property
    def raw(self) -> str:
        """The text with its whitespace preserved."""
        return "".join(c if isinstance(c, str) else c.raw for c in self.children)

    def _text(self) -> str:
        parts = [child if isinstance(child, str) else child._text() for child in self.children]
        inside = "".join(parts)
        return inside if self.tag in _INLINE else f" {inside} "

    def all(self, tag: str, **attributes: str) -> list[Element]:
        return [
            one
            for one in self
            if one.tag == tag and all(one.attributes.get(k) == v for k, v in attributes.items())
        ]

    def one(self, tag: str, **attributes: str) -> Element:
        found = self.all(tag, **attributes)
        assert len(found) == 1, f"{len(found)} of <{tag}> {attributes} in {self.text[:300]}"
        return found[0]

    def find_form(self, action: str, index: int = 0) -> Element:
        """Return a form by its action, which may also have the parameter `back`."""
        forms = self.all("form")
        return [f for f in forms if without_back(f.attributes.get("action", "")) == action][index]

    def form(self, action: str, index: int = 0) -> dict[str, str]:
        """Return the fields that a form would submit, including those linked by a `form` attribute."""
        found = self.find_form(action, index)
        owner = found.attributes.get("id")
        inside = [one for one in found if "form" not in one.attributes]
        inside += [one for one in self if owner and one.attributes.get("form") == owner]
        sent: dict[str, Any] = {
            one.attributes["name"]: one.attributes.get("value", "")
            for one in inside
            if one.tag == "input"
            and one.attributes.get("type") != "checkbox"
            and (one.attributes.get("type") != "radio" or "checked" in one.attributes)
        }
        if sent.get("shown") == "scopes":
            sent["scope"] = [
                box.attributes["value"] for box in found.all("input", name="scope", checked="")
            ]
        areas = [one for one in inside if one.tag == "textarea"]
        return sent | {one.attributes["name"]: one.raw.removeprefix("\n") for one in areas}

    def json_texts(self) -> list[str]:
        """Return the raw text of each JSON viewer."""
        return [item.raw for item in self.all("pre", **{"class": "json-raw"})]

    def buttons(self) -> list[str]:
        return [one.text for one in self.all("button")]


class _Builder(HTMLParser):
    def __init__(self) -> None:
        super().__init__(convert_charrefs=True)
        self.open = [Element("#page", {})]

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        assert len({name for name, _ in attrs}) == len(attrs), (tag, attrs)
        element = Element(tag, {name: value or "" for name, value in attrs})
        self.open[-1].children.append(element)
        if tag not in _VOID:
            self.open.append(element)

    def handle_endtag(self, tag: str) -> None:
        assert self.open[-1].tag == tag, f"</{tag}> ends <{self.open[-1].tag}>"
        self.open.pop()

    def handle_data(self, data: str) -> None:
        self.open[-1].children.append(data)


@lru_cache(maxsize=8)
def parse(text: str) -> Element:
    """Parse a page. Unbalanced tags fail the test. The result is cached, so do not change it."""
    builder = _Builder()
    builder.feed(text)
    builder.close()
    assert len(builder.open) == 1, f"<{builder.open[-1].tag}> is never closed"
    return builder.open[0]


def without_back(url: str) -> str:
    """Return a URL without the parameter that leads back to a filtered list."""
    return re.sub(r"(?<=[?&])back=[^&#]*&|[?&]back=[^&#]*(?=#|$)", "", url)
