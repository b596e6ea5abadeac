/** A worker beside a web server. Its handler finishes when /finish is requested. */
import express from "express";
import { Agent, Client } from "restante-agent";

// Jest brings this library, as many packages do.
if (process.argv.includes("--signal-exit")) (await import("signal-exit")).default(() => {});

const app = express();
const finished = new Promise((resolve) => {
  app.post("/finish", (_request, response) => response.end(resolve));
});
app.listen(process.env.PORT, "127.0.0.1");

const hasOwnHandler = process.argv.includes("--own-handler");
if (hasOwnHandler) process.once("SIGTERM", () => console.log("The application got SIGTERM."));

await new Agent(new Client(), async () => {
  console.log("The handler has started.");
  await finished;
  return "finished";
}).run();

// This is longer than CLEANUP_MS in node_signals.js, so the SDK would have ended the process first.
if (hasOwnHandler) setTimeout(() => process.exit(7), 6000);
