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
import { isDeepStrictEqual } from "node:util";
import pg from "pg";

// Add a row to the outbox. A repeated key is accepted only with an equal publication.
async function enqueue(client, key, publication) {
  const text = JSON.stringify(publication);
  const { rows } = await client.query(
    "SELECT publication FROM restante_outbox WHERE idempotency_key = $1",
    [key],
  );
  if (rows.length === 0) {
    await client.query(
      "INSERT INTO restante_outbox (idempotency_key, publication) VALUES ($1, $2)",
      [key, text],
    );
  } else if (!isDeepStrictEqual(JSON.parse(rows[0].publication), JSON.parse(text))) {
    throw new Error(`The outbox already has the key ${key} with a different publication.`);
  }
}

async function placeOrder(client, item) {
  const id = randomUUID();
  await client.query("INSERT INTO shop_order (id, item) VALUES ($1, $2)", [id, item]);
  const publication = {
    recipients: ["demo-agent"],
    type: "order.placed",
    payload: { order_id: id, item },
  };
  await enqueue(client, `order-placed-${id}`, publication);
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
