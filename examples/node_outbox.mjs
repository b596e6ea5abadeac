// Commit an order and its event together in PostgreSQL, with plain SQL and no Restante library.
//
// Start the demo server with `make serve`, and set DATABASE_URL to a PostgreSQL database. Then run,
// in the root folder of the clone:
//
//     source .venv/bin/activate
//     source instance/demo-producer.env
//     npm install pg
//     restante-agent outbox init --database-url "$DATABASE_URL"
//     node examples/node_outbox.mjs
//     restante-agent outbox relay --database-url "$DATABASE_URL" --until-empty

import { randomUUID } from "node:crypto";
import pg from "pg";

async function placeOrder(client, item) {
  const id = randomUUID();
  await client.query("INSERT INTO shop_order (id, item) VALUES ($1, $2)", [id, item]);
  const publication = {
    recipients: ["demo-agent"],
    project: "demo",
    type: "order.placed",
    payload: { order_id: id, item },
  };
  await client.query(
    "INSERT INTO restante_outbox (idempotency_key, publication) VALUES ($1, $2)",
    [`order-placed-${id}`, JSON.stringify(publication)],
  );
}

const client = new pg.Client({ connectionString: process.env.DATABASE_URL });
await client.connect();
try {
  await client.query("CREATE TABLE IF NOT EXISTS shop_order (id uuid PRIMARY KEY, item text)");

  await client.query("BEGIN");
  await placeOrder(client, "teapot");
  await client.query("COMMIT");
  console.log("Committed the teapot order and its event.");

  await client.query("BEGIN");
  await placeOrder(client, "piano");
  await client.query("ROLLBACK");
  console.log("Rolled back the piano order and its event.");
} finally {
  await client.end();
}
