"""Draw a random handler with its agents, and the responses of their scripted model. All of it is JSON.

A program has these keys:

- `agents`: by name, the `tools`, whether the output `is_typed`, and Pydantic AI's `retries`.
- `scripts`: for each run, its `agent` and the model's `turns`. A turn has `calls`, or is `bad`, or
  else is the answer. A bad turn with `times` is served only so often, and only in a handler. After
  that, the next turn replaces it.
- `decisions`: a person's decision for each call that needs approval, by the call's argument `key`.
- `handler`: the statements. Each has a `kind` and `runs`, and says what `then` happens to its result.
- `faults`: by the number of the handler's run, a crash or a stop and its position in the run's log.
"""

from __future__ import annotations

from random import Random

LARGE_AMOUNT, EDITED_AMOUNT, REPLY = 900, 173, "Ask the customer first."
RESULTS = {"text": 5, "data": 2, "typed": 2, "number": 1, "file": 2, "error": 2, "other error": 1}
BAD_RESPONSES = ["error", "unknown tool", "broken JSON", "wrong arguments", "wrong output"]
INVALID = "invalid"
"""Replaces the key of a call with invalid arguments, which the Agents SDK puts to a person."""
STATEMENTS = {"run": 8, "conversation": 3, "parallel": 3, "each": 3, "catch": 3}
CHANGES = {"assign": "account", "append": "notes", "new key": "coupon"}
"""The effects that change the context, with the field that a refusal must name."""


class _Generator:
    def __init__(self, seed):
        self.random, self.call_count = Random(seed), 0
        self.agents, self.scripts, self.decisions = {}, [], {INVALID: "decline"}
        self.uncaught, self.outermost = [], []  # The scripts whose errors a handler does not catch.

    def happens(self, probability):
        return self.random.random() < probability

    def choose(self, weights):
        return self.random.choices(list(weights), list(weights.values()))[0]

    def draw_agent(self, depth=0):
        name = f"agent{len(self.agents)}"
        agent = self.agents[name] = {
            "is_typed": self.happens(0.3),
            "retries": self.choose({0: 1, 1: 2}),
        }
        agent["is_function"] = self.happens(0.3)  # The AI SDK's generateText replaces its agent.
        agent["tools"] = [self.draw_tool(f"tool{n}") for n in range(self.random.randint(1, 3))]
        if depth < 2 and self.happens(0.25):
            tool = {"name": "delegate", "agent": self.draw_agent(depth + 1)}
            agent["tools"].append(tool | {"is_native": self.happens(0.07)})
        return name

    def draw_tool(self, name):
        return {
            "name": name,
            "result": self.choose(RESULTS),
            "approval": self.choose({None: 4, "always": 2, "if large": 1}),
            "effect": self.choose(
                {None: 100, "cache": 15, "client": 15} | dict.fromkeys(CHANGES, 1)
            ),
            "is_blocking": self.happens(0.3),
            "ticks": self.choose({0: 2, 5: 1, 50: 1}),
        }

    def draw_call(self, tool, *, is_caught):
        if "agent" in tool:
            script = self.draw_script(tool["agent"], is_caught=is_caught)
            return {"tool": tool["name"], "arguments": {"input": f"[script {script}]"}}
        self.call_count += 1
        key, amount = f"key{self.call_count}", self.random.choice([5, LARGE_AMOUNT])
        if tool["approval"] == "always" or (tool["approval"] and amount == LARGE_AMOUNT):
            self.decisions[key] = self.choose({"accept": 4, "edit": 2, "decline": 2, "respond": 1})
        return {"tool": tool["name"], "arguments": {"key": key, "amount": amount}}

    def draw_script(self, agent, *, is_caught):
        number, turns = len(self.scripts), []
        self.scripts.append(script := {"agent": agent, "turns": turns})
        if not is_caught:
            self.uncaught.append(script)
        for _ in range(self.choose({0: 1, 1: 4, 2: 3, 3: 1})):
            tools = self.random.choices(
                self.agents[agent]["tools"], k=self.choose({1: 5, 2: 3, 3: 1})
            )
            if any(tool.get("effect") in CHANGES for tool in tools):
                tools = tools[:1]  # Timing would decide what a sibling reads.
            elif len(delegates := [tool for tool in tools if "agent" in tool]) > 1:
                tools = delegates[:2]
            turns.append({"calls": [self.draw_call(tool, is_caught=is_caught) for tool in tools]})
        turns.append({})
        return number

    def draw_run(self, agent, *, is_caught=False, in_step=False):
        script = self.draw_script(agent, is_caught=is_caught)
        if not is_caught:
            self.outermost.append(self.scripts[script]["turns"])
        return {
            "agent": agent,
            "script": script,
            "in_step": in_step,
            "is_untrusted": self.happens(0.25),
            "has_file": self.happens(0.15),
            "names_customer": self.happens(0.7),
        }

    def insert_bad_turns(self, script, **fields):
        agent, turns = script["agent"], script["turns"]
        position = self.random.randrange(len(turns))
        marked = [tool for tool in self.agents[agent]["tools"] if tool.get("approval") == "always"]
        for _ in range(self.choose({1: 3, 2: 1})):
            turn = {"bad": self.random.choice(BAD_RESPONSES), **fields}
            if marked and turn["bad"] == "unknown tool" and self.happens(0.5):
                turn["calls"] = [self.draw_call(marked[0], is_caught=False)]
            turns.insert(position, turn)

    def draw_statement(self, earlier_agents):
        kind, in_step = self.choose(STATEMENTS), self.happens(0.25)
        is_reused = earlier_agents and self.happens(0.5)
        agent = self.random.choice(earlier_agents) if is_reused else self.draw_agent()
        statement = {"kind": kind, "then": self.choose({None: 2, "send": 2, "ask": 1})}
        if kind == "conversation":
            runs = [self.draw_run(agent), self.draw_run(agent)]
        elif kind == "parallel":
            other = agent if in_step else self.draw_agent()
            runs = [self.draw_run(name, in_step=in_step) for name in (agent, other)]
        elif kind == "each":
            guard = self.choose({"list in step": 3, "runs in steps": 3, "fixed list": 3, None: 1})
            statement |= {"guard": guard, "changes_in_run": self.random.randint(1, 3)}
            decision_count = len(self.decisions)
            runs = [self.draw_run(agent, in_step=guard == "runs in steps")]
            if guard == "runs in steps" and len(self.decisions) > decision_count:
                statement["guard"] = (
                    "fixed list"  # A job must reach its questions in a fixed order.
                )
        else:
            runs = [self.draw_run(agent, is_caught=kind == "catch", in_step=in_step)]
        if kind == "catch":
            self.insert_bad_turns(self.scripts[runs[0]["script"]], is_caught=True)
        return statement | {"runs": runs}

    def draw_program(self):
        handler = []
        for _ in range(self.choose({1: 5, 2: 3, 3: 1})):
            handler.append(self.draw_statement([item["runs"][0]["agent"] for item in handler]))
        if self.uncaught and self.happens(0.4):
            self.insert_bad_turns(self.random.choice(self.uncaught))
        for turns in self.outermost:
            if self.happens(0.3):
                outage = {"bad": "error", "times": self.choose({1: 8, 2: 2, 6: 1})}
                turns.insert(self.random.randrange(len(turns)), outage)
        faults = {
            str(self.random.randrange(5)): [
                self.choose({"crash": 2, "stop": 1}),
                self.random.randint(1, 8),
            ]
            for _ in range(self.random.randint(1, 3))
        }
        return {
            "provider": self.choose({"openai": 2, "anthropic": 1}),
            "is_blocking": self.happens(0.3),
            "describes_approvals": self.happens(0.3),
            "agents": self.agents,
            "scripts": self.scripts,
            "decisions": self.decisions,
            "handler": handler,
            "faults": faults,
        }


def draw_program(seed):
    return _Generator(seed).draw_program()
