import express from "express";
import { Receiver } from "restante-agent/callbacks";

import { handle } from "./handler.mjs";

const receiver = new Receiver(handle);
const app = express();
app.post("/hook", receiver.handleNode);
app.use(express.json());
app.listen(process.env.PORT, "127.0.0.1");
