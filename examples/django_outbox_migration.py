"""A Django migration that creates the outbox's tables.

Copy it into your app's `migrations` folder, and change its dependency. Beside it, save the SQL for
your kind of database:

    restante-agent outbox init --database-url postgresql:// --print > outbox.sql

Reversing the migration drops both tables, including any unsent rows.
"""

from pathlib import Path

from django.db import migrations

STATEMENTS = Path(__file__).with_name("outbox.sql").read_text().split(";\n")[:-1]
REVERSE = ["DROP TABLE restante_outbox_poison", "DROP TABLE restante_outbox"]


class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.RunSQL(STATEMENTS, reverse_sql=REVERSE)]
