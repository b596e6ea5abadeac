"""Turn a valid request into many invalid ones, each changed in exactly one place."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, TypeVar

from tests.simulations.fuzz import payloads
from tests.simulations.fuzz.payloads import percent_encode

T = TypeVar("T")
JSONPath = tuple[str | int, ...]
Schema = Mapping[str, Any]

JSON = "application/json"
FORM = "application/x-www-form-urlencoded"
HEADERS = (
    *("Idempotency-Key", "X-Request-Id", "traceparent", "If-Match", "If-None-Match", "Accept"),
    *("Origin", "Referer", "User-Agent", "Content-Digest", "Signature", "Signature-Input"),
    *("Authorization", "Cookie", "Host", "X-Forwarded-For", "X-Forwarded-Host", "Forwarded"),
    *("HX-Request", "HX-Target", "HX-Current-URL", "Last-Event-ID", "Accept-Language", "Range"),
    *("Content-Encoding", "Content-Type", "Expect", "Accept-Encoding", "X-HTTP-Method-Override"),
)
MAX_HEADER_LENGTH = 8_000


@dataclass(frozen=True, slots=True)
class FuzzedRequest:
    """An HTTP request. `url` is sent as written, and `mutation` says which part was changed."""

    method: str
    url: str
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    mutation: str = ""

    def __str__(self) -> str:
        return f"{self.method} {self.url[:200]} ({self.mutation}) {(self.body or b'')[:200]!r}"


@dataclass(frozen=True, slots=True)
class Target:
    """A valid request to one endpoint, and the parts of it that can be mutated.

    Attributes:
        segments: The values of the path parameters.
        body: The JSON body, and `body_paths` the places in it to mutate.
        parameters: The names of the query parameters.
        statuses: The documented response statuses, if the endpoint has any.

    """

    request: FuzzedRequest
    segments: tuple[str, ...] = ()
    body: Any = None
    body_paths: tuple[JSONPath, ...] = ()
    parameters: tuple[str, ...] = ()
    form: Mapping[str, str] | None = None
    statuses: frozenset[int] | None = None


@dataclass(frozen=True, slots=True)
class Sampler:
    """Picks up to `size` of the possible mutations for one place."""

    rng: random.Random
    size: int

    def __call__(self, choices: Sequence[T]) -> Sequence[T]:
        """Return a random sample."""
        return self.rng.sample(choices, min(self.size, len(choices)))


def mutate(target: Target, sample: Sampler) -> Iterator[FuzzedRequest]:
    """Yield a sample of mutations for every mutable part of the target."""
    for mutator in (_mutate_body, _mutate_form, _mutate_query, _mutate_path, _mutate_headers):
        yield from mutator(target, sample)


def _mutate_body(target: Target, sample: Sampler) -> Iterator[FuzzedRequest]:
    if target.body is None:
        return
    request = replace(target.request, headers={**target.request.headers, "Content-Type": JSON})
    for path in target.body_paths:
        mutation = f"body /{'/'.join(map(str, path))}"
        for value in (payloads.ALL_CONTROLS, *sample(payloads.json_values())):
            yield replace(request, body=replace_at(target.body, path, value), mutation=mutation)
    for name in sample([path[0] for path in target.body_paths if path]):
        body = duplicate_key(target.body, str(name))
        yield replace(request, body=body, mutation=f"body /{name} twice")
    for name in sample(payloads.UNKNOWN_KEYS):
        yield replace(request, body=_dump({**target.body, name: {}}), mutation="unknown key")


def _mutate_form(target: Target, sample: Sampler) -> Iterator[FuzzedRequest]:
    if target.form is None:
        return
    request = replace(target.request, headers={**target.request.headers, "Content-Type": FORM})
    for name, value in target.form.items():
        others = [_pair(*item) for item in target.form.items() if item[0] != name]
        repeated = "&".join([_pair(name, value)] * 2)
        for text in (*sample(_bad_pairs(name)), *sample(("", repeated))):
            yield replace(request, body="&".join([*others, text]).encode(), mutation=f"form {name}")


def _mutate_query(target: Target, sample: Sampler) -> Iterator[FuzzedRequest]:
    path, _, query = target.request.url.partition("?")
    for name in (*target.parameters, f"{payloads.MARKER}'"):
        others = [pair for pair in query.split("&") if pair and pair.partition("=")[0] != name]
        pair = _pair(name, "1")
        repeats = (f"{pair}&{pair}", "&" * 2_000, f"{pair}&" * 99)
        for text in (*sample(_bad_pairs(name)), *sample(repeats)):
            url = f"{path}?{'&'.join([*others, text])}"
            yield replace(target.request, url=url, mutation=f"query {name}")


def _mutate_path(target: Target, sample: Sampler) -> Iterator[FuzzedRequest]:
    encoded = map(percent_encode, payloads.strings())
    choices = (*encoded, *payloads.BAD_ENCODINGS, *payloads.PATH_SEGMENTS)
    for segment in target.segments:
        for text in sample(choices):
            url = target.request.url.replace(segment, text, 1)
            yield replace(target.request, url=url, mutation="path")


def _mutate_headers(target: Target, sample: Sampler) -> Iterator[FuzzedRequest]:
    request = target.request
    if target.body is not None:
        headers = {**request.headers, "Content-Type": JSON}
        request = replace(request, headers=headers, body=_dump(target.body))
    for name in sample(HEADERS):
        for text in sample(payloads.strings()):
            value = text.encode("utf-8", "surrogatepass").decode("latin-1")[:MAX_HEADER_LENGTH]
            # An HTTP library cannot send line breaks or NUL in a header. raw_http.py covers them.
            if not any(character in value for character in "\r\n\0"):
                headers = {**request.headers, name: value.strip(" \t")}
                yield replace(request, headers=headers, mutation=f"header {name}")


def _bad_pairs(name: str) -> list[str]:
    key = percent_encode(name)
    values = (*map(percent_encode, payloads.strings()), *payloads.BAD_ENCODINGS)
    return [*(f"{key}={value}" for value in values), key]


def _pair(name: str, value: str) -> str:
    return f"{percent_encode(name)}={percent_encode(value)}"


def schema_paths(schema: Schema, document: Schema, *, depth: int = 6) -> Iterator[JSONPath]:
    """Yield the path of every property and array item in any variant of a JSON schema."""
    if depth == 0:
        return
    if reference := schema.get("$ref"):
        resolved: Any = document
        for step in reference.removeprefix("#/").split("/"):
            resolved = resolved[step]
        yield from schema_paths(resolved, document, depth=depth - 1)
    for keyword in ("oneOf", "anyOf", "allOf"):
        for variant in schema.get(keyword, ()):
            yield from schema_paths(variant, document, depth=depth)
    children = list(schema.get("properties", {}).items())
    if isinstance(items := schema.get("items"), Mapping):
        children.append((0, items))
    for step, child in children:
        yield (step,)
        yield from ((step, *rest) for rest in schema_paths(child, document, depth=depth - 1))


def value_paths(value: Any) -> Iterator[JSONPath]:
    """Yield the path of every node in a JSON value, starting with the root."""
    yield ()
    if isinstance(value, dict | list):
        for step, child in value.items() if isinstance(value, dict) else enumerate(value):
            yield from ((step, *rest) for rest in value_paths(child))


def replace_at(body: Any, path: JSONPath, value: bytes) -> bytes:
    """Serialize `body` with raw bytes at `path`. Missing parents are created."""
    if not path:
        return value
    step, rest = path[0], path[1:]
    if isinstance(step, int):
        first, *others = body if isinstance(body, list) and body else [{}]
        return b"[" + b",".join([replace_at(first, rest, value), *map(_dump, others)]) + b"]"
    fields = body if isinstance(body, dict) else {}
    texts = {name: _dump(child) for name, child in fields.items() if name != step}
    texts[step] = replace_at(fields.get(step), rest, value)
    return b"{" + b",".join(_dump(name) + b":" + text for name, text in texts.items()) + b"}"


def duplicate_key(body: dict[str, Any], name: str) -> bytes:
    """Serialize `body` with one of its keys repeated."""
    comma = b"," if body else b""
    return _dump(body)[:-1] + comma + _dump(name) + b":" + _dump(body.get(name)) + b"}"


def _dump(value: Any) -> bytes:
    return json.dumps(value).encode()
