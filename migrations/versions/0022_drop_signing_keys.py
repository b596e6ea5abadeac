"""Drop the agents' stored signing keys, because each access token now comes with its own."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0022"
down_revision = "0021"

ID = sa.BINARY(16)
INSTANT = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")
BLOB = sa.LargeBinary().with_variant(mysql.MEDIUMBLOB(), "mysql", "mariadb")
ALGORITHM = sa.String(24).with_variant(
    mysql.VARCHAR(24, charset="ascii", collation="ascii_bin"), "mysql", "mariadb"
)
KEYS = "restante_signing_key"


def upgrade() -> None:
    op.drop_table(KEYS)


def downgrade() -> None:
    op.create_table(
        KEYS,
        sa.Column("key_id", ID, primary_key=True),
        sa.Column("principal_id", ID, nullable=False),
        sa.Column("credential_id", ID, nullable=False),
        sa.Column("algorithm", ALGORITHM, nullable=False),
        sa.Column("secret_encrypted", BLOB),
        sa.Column("public_jwk", sa.Text),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("expires_at", INSTANT),
        sa.Column("revoked_at", INSTANT),
        sa.CheckConstraint(
            "(secret_encrypted IS NULL) <> (public_jwk IS NULL)", name="secret_or_public_key"
        ),
        mysql_engine="InnoDB",
        mysql_default_charset="utf8mb4",
        mysql_collate="utf8mb4_bin",
    )
    for column in ("credential_id", "expires_at", "principal_id", "revoked_at"):
        op.create_index(f"ix_{KEYS}_{column}", KEYS, [column])
