"""Publish an event after a Django transaction commits, and resend the events that were missed.

Start the demo server with `make serve`, and install Django and ./sdk/python. Then run:

    source instance/demo-producer.env
    python examples/django_publish.py order teapot
    python examples/django_publish.py order-and-crash kettle
    python examples/django_publish.py resend
"""

import logging
import os
import sys
import uuid

import django
from django.conf import settings
from django.db import connection, models, transaction

from restante_agent import Client, Publication, RestanteError, RetryPolicy

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "instance/django.db"}}
)
django.setup()

# Try only once, so that an outage does not hold up web requests. `resend` does the retrying.
client = Client.from_environment(retry=RetryPolicy(attempts=1))
log = logging.getLogger(__name__)


class Order(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    item = models.CharField(max_length=80)
    published = models.BooleanField(default=False, db_index=True)

    class Meta:
        app_label = "shop"

    def __str__(self) -> str:
        return self.item


def publish_order(order: Order) -> None:
    event = Publication(
        recipients=["demo-agent"],
        type="order.placed",
        payload={"order_id": str(order.id), "item": order.item},
        idempotency_key=f"order-placed-{order.id}",
    )
    try:
        client.publish(event)
    except RestanteError:
        log.exception("Could not publish order %s. It will be resent.", order.id)
    else:
        Order.objects.filter(id=order.id).update(published=True)
        print(f"Published the {order.item} order.")


def place_order(item: str) -> None:
    with transaction.atomic():
        order = Order.objects.create(item=item)
        transaction.on_commit(lambda: publish_order(order))


def resend() -> None:
    for order in Order.objects.filter(published=False):
        publish_order(order)


if __name__ == "__main__":
    if "shop_order" not in connection.introspection.table_names():
        with connection.schema_editor() as editor:  # A real project uses migrations.
            editor.create_model(Order)

    match sys.argv[1:]:
        case ["order", item]:
            place_order(item)
        case ["order-and-crash", item]:
            with transaction.atomic():
                transaction.on_commit(lambda: os._exit(0))  # Exit before the event is published.
                place_order(item)
        case ["resend"]:
            resend()
        case _:
            sys.exit(__doc__)
