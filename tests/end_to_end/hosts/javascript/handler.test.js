const { AskFailed } = require("restante-agent");
const { getQuestions, makeDelivery, runHandler } = require("restante-agent/testing");

const handle = async ({ payload, ask }) => (await ask("review", "approvals", payload)).decision;
const answer = (review) => runHandler(handle, makeDelivery({}, { answers: { review } }));

test("the handler asks, and then returns the decision", async () => {
  const delivery = makeDelivery({ text: "Refund?" });
  await runHandler(handle, delivery);
  expect(getQuestions(delivery)).toStrictEqual({ review: { to: "approvals", payload: { text: "Refund?" } } });
  expect(await answer("accept")).toBe("accept");
  await expect(answer({ status: "expired" })).rejects.toThrow(AskFailed);
});
