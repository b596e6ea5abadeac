const { Ask } = require("restante-agent");
const { makeDelivery } = require("restante-agent/testing");

const handle = ({ event, answer }) => answer?.result.decision ?? new Ask("approvals", event.payload);

test("the handler asks, and then returns the decision", () => {
  const question = handle(makeDelivery({ text: "Refund?" }));
  expect(question).toStrictEqual(new Ask("approvals", { text: "Refund?" }));
  expect(handle(makeDelivery({}, { answer: "accept", question }))).toBe("accept");
});
