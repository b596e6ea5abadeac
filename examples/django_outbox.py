"""Commit a Django model and its event together, through an outbox table.

Start the demo server with `make serve`. Then run, in the root folder of the clone:

    source .venv/bin/activate
    source instance/demo-producer.env
    restante-agent outbox init --database-url sqlite:///instance/django.db
    python examples/django_outbox.py
    restante-agent outbox relay --database-url sqlite:///instance/django.db --until-empty
"""

import uuid

import django
from django.conf import settings
from django.db import connection, models, transaction

from restante_agent.outbox import enqueue

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "instance/django.db"}}
)
django.setup()


class Order(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    item = models.CharField(max_length=80)

    class Meta:
        app_label = "shop"

    def __str__(self) -> str:
        return self.item


@transaction.atomic
def place_order(item: str) -> None:
    order = Order.objects.create(item=item)
    enqueue(
        connection,
        "demo-agent",
        {"order_id": str(order.id), "item": item},
        type="order.placed",
        idempotency_key=f"order-placed-{order.id}",
    )


if __name__ == "__main__":
    if "shop_order" not in connection.introspection.table_names():
        with connection.schema_editor() as editor:  # A real project uses migrations.
            editor.create_model(Order)

    place_order("teapot")
    print("Committed the teapot order and its event.")

    with transaction.atomic():
        place_order("piano")
        transaction.set_rollback(True)
    print("Rolled back the piano order and its event.")
