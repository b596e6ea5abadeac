/** The handler of every receiver. It sends signed requests, with a client that all deliveries share. */
import { Client, Turn } from "restante-agent";

const client = new Client();

/** @type {import("restante-agent").Handler} */
export const handle = async ({ event }) => {
  const { sender, key } = event.payload;
  await client.publish(sender, { key });
  return new Turn({ ack: key, memory: [{ key, value: event.event_id }] });
};
