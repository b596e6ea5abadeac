"""Compare what a handler has done with what the same program does without an adapter."""

from __future__ import annotations

import difflib
import json
import re
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import dataclass, field

from tests.sdk.agents.programs import CHANGES, INVALID, REPLY
from tests.sdk.agents.provider import MARK

INTERRUPTED = ("crash", "release")


@dataclass
class Verdict:
    """The reason for a justified refusal, and the broken promises, each with its evidence."""

    refusal: str | None = None
    faults: dict[str, str] = field(default_factory=dict)

    @property
    def status(self):
        return "failed" if self.faults else "refused" if self.refusal else "equal"


def _dump(value):
    """Return JSON without the serial numbers of responses."""
    return MARK.sub(r"\1", json.dumps(value, indent=1, sort_keys=True, ensure_ascii=False))


def _show_difference(actual, candidates):
    def compare(candidate):
        return list(
            difflib.unified_diff(candidate.splitlines(), actual.splitlines(), lineterm="", n=2)
        )

    return "\n".join(min(map(compare, candidates), key=len, default=[actual])[2:40])


class _Judge:
    def __init__(self, program, plain, durable):
        self.program, self.plain, self.durable = program, plain, durable
        self.verdict, self.last_run = Verdict(), durable.runs[-1]
        self.is_complete = self.last_run["outcome"] == "ack"
        self.tools = {}  # By the key of a call.
        self.decisions = {}  # By the ID of each call that can wait for a person.
        for index, script in enumerate(program["scripts"]):
            tools = {tool["name"]: tool for tool in program["agents"][script["agent"]]["tools"]}
            for number, turn in enumerate(script["turns"]):
                self.add_turn(f"call_s{index}t{number}", turn, tools)

    def add_turn(self, prefix, turn, tools):
        if turn.get("bad") in ("broken JSON", "wrong arguments"):
            self.decisions[f"{prefix}c0"] = self.program["decisions"][INVALID]
        for position, call in enumerate(turn.get("calls", [])):
            key, tool = call["arguments"].get("key"), tools[call["tool"]]
            self.tools[key] = tool
            decision = "nested" if tool.get("is_native") else self.program["decisions"].get(key)
            self.decisions[f"{prefix}c{position}"] = decision

    def report(self, fault, evidence):
        self.verdict.faults.setdefault(fault, str(evidence))

    def normalize(self, exchange):
        """Return a request as text, without the differences that a person's answer causes."""
        request = json.loads(_dump(exchange.request))
        lists = (
            [request["input"]]
            if "input" in request
            else [m["content"] for m in request["messages"]]
        )
        for items in lists:
            if isinstance(items, list):
                items[:] = self.sort_results(list(map(self.normalize_item, items)))
        return _dump(request)

    def normalize_item(self, item):
        call_id = item.get("tool_use_id") or ("output" in item and item["call_id"])
        if (decision := self.decisions.get(call_id)) in ("decline", "respond"):
            text = json.dumps(item)
            if REPLY in text or (decision == "decline" and "declined" in text):
                return {"refused_call": call_id}
        with suppress(KeyError, ValueError):
            return item | {"arguments": json.loads(item["arguments"])}
        return item | {"signature": "checked"} if "signature" in item else item

    def sort_results(self, items):
        """Sort the results of a response with approvals, which a framework can add in two rounds."""
        places = defaultdict(list)
        for index, item in enumerate(items):
            call_id = item.get("refused_call") or item.get("tool_use_id")
            if call_id := call_id or ("output" in item and item["call_id"]):
                places[call_id.rpartition("c")[0]].append((call_id, index, item))
        for results in places.values():
            if any(self.decisions.get(call_id) for call_id, _, _ in results):
                for (_, index, _), (_, _, item) in zip(results, sorted(results), strict=True):
                    items[index] = item
        return items

    def check_requests(self):
        allowed = {self.normalize(exchange) for exchange in self.plain.exchanges}
        sent = list(map(self.normalize, self.durable.exchanges))
        for request in sent:
            if request not in allowed and "other request" not in self.verdict.faults:
                self.report("other request", _show_difference(request, allowed))
        needed = {self.normalize(exchange) for exchange in self.plain.model.exchanges}
        if self.is_complete and (missing := needed - set(sent)):
            self.report("missing request", _show_difference(min(missing), set(sent)))
        if self.list_stale(self.durable) - self.list_stale(self.plain):
            self.report("lost reasoning", "A thinking block no longer fits its signature.")
        self.check_repetitions(sent)
        self.check_one_path(sent)

    def check_repetitions(self, sent):
        """Check that only a run that was interrupted or has failed loses a good response."""
        lost_runs = sum(run["outcome"] not in ("ack", "ask") for run in self.durable.runs)
        pairs = zip(sent, self.durable.exchanges, strict=False)
        for request, count in Counter(
            text for text, item in pairs if "bad" not in item.turn
        ).items():
            if count > 1 + lost_runs:
                self.report("repeated request", request)

    def list_stale(self, history):
        """Return the requests with stale thinking. A framework can cause that without an adapter too."""
        return {self.normalize(item) for item in history.exchanges if item.has_stale_thinking}

    def check_one_path(self, sent):
        """Check that the job has acted on only one of the responses to a request."""
        acts = [self.durable.list_entries("tool", "sent", "asked"), self.last_run.get("result")]
        serials = defaultdict(set)
        for mark, serial in MARK.findall(json.dumps(acts)):
            serials[sent[int(serial)]].add(f"{mark}n{serial}")
        for marks in serials.values():
            if len(marks) > 1:
                self.report("two paths", sorted(marks))

    def check_actions(self):
        expected = set(map(_dump, self.plain.list_entries("tool", "sent")))
        done = Counter(map(_dump, self.durable.list_entries("tool", "sent")))
        for action in done.keys() - expected:
            self.report("other action", _show_difference(action, expected))
        if self.is_complete and (missing := expected - done.keys()):
            self.report("missing action", min(missing))
        for action, count in (done - self.count_repeatable()).items():
            if count > 1:
                self.report("repeated action", action)

    def count_repeatable(self):
        """Count the actions that may be repeated: those of an interrupted run, and failed tools."""
        repeatable = Counter()
        for run in self.durable.runs:
            for entry in run["log"]:
                has_failed = entry[0] == "tool" and self.tools[entry[1]]["result"].endswith("error")
                if run["outcome"] in INTERRUPTED or (has_failed and run["outcome"] != "ask"):
                    repeatable[_dump(entry)] += 1
        return repeatable

    def check_questions(self):
        expected, asked = (
            Counter(name for _, name, _ in history.list_entries("asked"))
            for history in (self.plain, self.durable)
        )
        if asked - expected:
            self.report("other question", asked - expected)
        if self.is_complete and expected - asked:
            self.report("missing question", expected - asked)
        for _, name, question in self.durable.list_entries("asked"):
            if self.program["describes_approvals"] and name in self.tools:
                self.check_description(question)

    def check_description(self, question):
        serial = MARK.search(question["payload"]["proposal"]["mark"])[2]
        customer = re.search(
            r"customer-\w+", json.dumps(self.durable.exchanges[int(serial)].request)
        )[0]
        if question["to"] != "refunds" or customer not in question["payload"]["text"]:
            self.report("wrong description", question)

    def check_ending(self):
        reasons = [run["reason"] for run in self.durable.runs if run["outcome"] == "reject"]
        for reason in reasons:
            self.verdict.refusal = self.find_cause(reason)
            if self.verdict.refusal is None:
                self.report("needless refusal", reason)
        if self.is_complete:
            result, expected = (_dump(run["result"]) for run in (self.last_run, self.plain.runs[0]))
            if result != expected:
                self.report("other result", _show_difference(result, [expected]))
        elif not reasons:
            self.report("never ends", self.last_run.get("reason", "")[-1500:])

    def find_cause(self, reason):
        """Return what the program really does that justifies a refusal, or None."""
        if not reason.startswith("not_durable: "):
            return None
        for _, key, _ in self.durable.list_entries("tool"):
            if CHANGES.get(self.tools[key]["effect"], "no field") in reason:
                return "changed context"
        for statement in self.program["handler"]:
            is_unguarded = statement["kind"] == "each" and statement["guard"] is None
            if (
                is_unguarded
                and len(self.durable.runs) > statement["changes_in_run"]
                and "step" in reason
            ):
                return "changed list"
        tools = [tool for agent in self.program["agents"].values() for tool in agent["tools"]]
        if any(tool.get("is_native") for tool in tools) and "RestanteRunner.run" in reason:
            return "as_tool"
        return None


def judge(program, plain, durable):
    """Return the verdict on the `durable` history."""
    checks = _Judge(program, plain, durable)
    checks.check_ending()
    checks.check_requests()
    checks.check_actions()
    checks.check_questions()
    return checks.verdict
