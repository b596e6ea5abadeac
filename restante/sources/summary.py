"""Describe a source, for the JSON of the admin API and the commands."""

from __future__ import annotations

from typing import Any

from restante.models.sources import Source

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
        **{name: getattr(source, name) for name in _FIELDS},
        "deliveries": {
            outcome.value: {
                "count": count.deliveries,
                "last_at": count.last_at,
                "last_detail": count.last_detail,
            }
            for outcome, count in source.counts.items()
        },
    }
