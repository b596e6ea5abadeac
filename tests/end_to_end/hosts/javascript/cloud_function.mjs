import { http } from "@google-cloud/functions-framework";
import { Receiver } from "restante-agent/callbacks";

import { handle } from "./handler.mjs";

const receiver = new Receiver(handle);
http("hook", receiver.handleNode);
