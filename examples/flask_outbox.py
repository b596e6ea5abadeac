"""A Flask shop with an outbox. To run it, follow docs/how-to/publish-with-an-outbox.md."""

import os

import click
from flask import Flask
from flask_migrate import Migrate
from flask_sqlalchemy import SQLAlchemy

from restante_agent.outbox import add_tables, enqueue

app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = os.environ["RESTANTE_OUTBOX_DATABASE_URL"]
db = SQLAlchemy(app)
add_tables(db.metadata)
Migrate(app, db, directory="instance/shop-migrations")


class Order(db.Model):
    id = db.Column(db.Integer, primary_key=True)


@app.cli.command("place-order")
@click.argument("order_id", type=int)
@click.argument("recipient")
def place_order(order_id: int, recipient: str) -> None:
    db.session.add(Order(id=order_id))
    enqueue(
        db.session,
        recipient,
        {"order_id": order_id},
        type="order.placed",
        idempotency_key=f"order-placed-{order_id}",
    )
    db.session.commit()
