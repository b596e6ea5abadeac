"""Let an inbound webhook supersede events, and name the places of a delivery's values."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0009"
down_revision = "0008"

TABLE = "restante_source"
PLACES = ("signature_header", "type_from", "id_from", "title_from")


def upgrade() -> None:
    op.add_column(TABLE, sa.Column("supersede_types", sa.Text))
    for name in PLACES:
        op.add_column(TABLE, sa.Column(name, sa.String(500)))


def downgrade() -> None:
    for name in ("supersede_types", *PLACES):
        op.drop_column(TABLE, name)
