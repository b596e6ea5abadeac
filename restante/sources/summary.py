"""Describe a source as JSON, for the admin API and the commands."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from restante.models.sources import Source
from restante.storage.clock import format_timestamp

_FIELDS = (
    *(column.name for column in Source.__table__.columns if not column.name.endswith("_id")),
    *("has_secret", "old_secret_expires_at", "last_delivery_at", "refused"),
    "filter_drops_everything",
)


def summarize_source(source: Source, public_url: str) -> dict[str, Any]:
    """Return a source's settings and the counts of its deliveries. It never has a secret."""
    return {
        "source_id": source.public_id,
        "url": source.build_url(public_url),
        "project": source.project.slug,
        **{name: _to_json(getattr(source, name)) for name in _FIELDS},
        "deliveries": {
            outcome.value: {
                "count": count.deliveries,
                "last_at": format_timestamp(count.last_at),
                "last_detail": count.last_detail,
            }
            for outcome, count in source.counts.items()
        },
    }


def _to_json(value: object) -> object:
    if isinstance(value, datetime):
        return format_timestamp(value)
    return list(value) if isinstance(value, tuple) else value
