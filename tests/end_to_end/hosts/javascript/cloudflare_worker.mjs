import { Receiver } from "restante-agent/callbacks";

import { handle } from "./handler.mjs";

const receiver = new Receiver(handle);
export default { fetch: receiver.fetch };
