"""The users of `examples/workflows` under faults, and the checks on the requests that its steps record."""

import contextlib
import functools
import http.client
import itertools
import json
import random
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from .cluster import Cluster
from .journal import complete_records, read_growing
from .processes import DEADLINE_S, poll
from .sdks import Client, ClientError, ClientProcess, Project, Worker

CONTEXT_TURNS = 30
PERIODS_PER_RESTART = 12
# The senders of the cart. The first two use HTTP, whose response has the sequence, and the others the SDK.
DEVICES = ("phone", "tablet", "laptop", "watch")
FAULTS_PER_BATCH = 8


class Sizes(NamedTuple):
    turns: int
    question_bytes: int
    # The number of items that each device adds to the cart.
    changes: int
    items: int
    chunk: int


class Send(NamedTuple):
    """An acknowledged message."""

    value: str
    begun: float
    acknowledged: float
    sequence: int | None


def message_violations(sends: Sequence[Send], received: Sequence[str]) -> Iterator[str]:
    """Checks that each message is received once, by its sequence and after all that preceded its send.

    The last condition includes the order of each sender.
    """
    by_value = {send.value: send for send in sends}
    if lost := sorted(by_value.keys() - set(received)):
        yield f"{len(lost)} messages are lost, such as {lost[:5]}"
    if surplus := Counter(received) - Counter(by_value.keys()):
        yield f"these messages were not sent, or repeated: {list(surplus)[:5]}"
    ordered = [by_value[value] for value in received if value in by_value]
    numbered = [(send.sequence, send.value) for send in ordered if send.sequence is not None]
    for first, second in itertools.pairwise(numbered):
        if first[0] >= second[0]:
            yield f"the sequence does not increase from {first} to {second}"
    latest = None
    for send in ordered:
        if latest and send.acknowledged < latest.begun:
            yield f"{send.value} was acknowledged before {latest.value} was sent, but received after it"
        if not latest or send.begun > latest.begun:
            latest = send


def question(number: int, size: int = 20) -> str:
    """Returns a question. The default size is the part that the model records."""
    return f"question {number}".ljust(size, ".")


def read_calls(directory: Path, service: str, subject: str) -> dict[tuple[Any, ...], Any]:
    """Returns a subject's requests by the rest of their keys. A repetition must be identical."""
    found: dict[tuple[Any, ...], Any] = {}
    text = read_growing(directory / "calls.jsonl")
    # The examples write no tab, but each of their records starts with the same key.
    for line in complete_records(text.replace('{"service"', '\t{"service"')):
        if f'"{service}"' in line and (call := json.loads(line))["key"][0] == subject:
            first = found.setdefault(tuple(call["key"][1:]), call["request"])
            assert first == call["request"], f"{line} repeats a step whose request was {first}"
    return found


class Examples:
    """A worker of one SDK's examples, with a chat, a cart, subscriptions and batches."""

    def __init__(self, sdk: str, cluster: Cluster, project: Project, process: ClientProcess) -> None:
        self._sdk = sdk
        self._cluster = cluster
        self._project = project
        self._client = Client(process, f"examples.{sdk}", "examples")
        self._worker = self._start_worker()
        self._chat = self._submit("chat", sdk, 0, [])
        self._cart = self._submit("standing_cart", sdk, 0)
        self._turns = 0
        self._sends: list[Send] = []
        # The IDs by customer. The first subscription lasts through all faults.
        self._subscriptions = {sdk: self._submit("subscription", sdk, "500ms", 0)}
        # The number of charges that each customer had when the cancellation was acknowledged.
        self._charged: dict[str, int] = {}
        # The ID and the number of items by name.
        self._batches: dict[str, tuple[str, int]] = {}

    def replace_worker(self) -> None:
        self._worker.process.close()
        self._worker = self._start_worker()

    def actions(self, sizes: Sizes, fault: int, faults: int) -> list[Callable[[], None]]:
        """Returns what the users do concurrently during one of the faults."""

        def share(total: int) -> range:
            return range(total * fault // faults, total * (fault + 1) // faults)

        actions: list[Callable[[], None]] = [
            functools.partial(self._ask, share(sizes.turns), sizes.question_bytes),
            functools.partial(self._replace_subscription, fault),
            *(functools.partial(self._shop, device, share(sizes.changes)) for device in DEVICES),
        ]
        if fault % FAULTS_PER_BATCH == 0:
            actions.append(functools.partial(self._start_batch, f"{self._sdk}-{fault}", sizes))
        return actions

    def finish(self, timeout_s: float) -> Iterator[str]:
        """Ends all workflows, and describes the violations."""
        self._send(self._cart, "changes", {"action": "checkout"}, "last checkout")
        self._send_last(lambda: self._client.send(self._chat, "questions", None, "close"))
        with contextlib.suppress(TimeoutError):
            poll("a restart", lambda: len(self._calls("charge", self._sdk)) > PERIODS_PER_RESTART, timeout_s)
        for customer in self._subscriptions.keys() - self._charged.keys():
            self._cancel(customer)
        ids = [self._chat, *self._subscriptions.values(), *(id for id, _ in self._batches.values())]

        def unfinished() -> dict[str, str]:
            # The response also has the final states of purged tasks.
            finished = self._cluster.leader().post("/v1/tasks/wait", {"ids": ids, "wait_ms": 0})["tasks"]
            states = dict.fromkeys(ids, "unfinished") | {task["id"]: task["state"] for task in finished}
            return {id: state for id, state in states.items() if state != "succeeded"}

        with contextlib.suppress(TimeoutError):
            poll("the end", lambda: len(self._ordered()) >= len(self._sends) and not unfinished(), timeout_s)
        yield from (f"workflow {id} is {state}" for id, state in unfinished().items())
        yield from (f"cart: {problem}" for problem in message_violations(self._sends, self._ordered()))
        yield from self._chat_violations()
        yield from self._subscription_violations()
        for name, (_, count) in self._batches.items():
            if sorted(self._calls("convert", name)) != [(item,) for item in range(count)]:
                yield f"batch {name} has converted {len(self._calls('convert', name))} of {count} items"
            if (announced := self._calls("announcement", name)) != {(): count}:
                yield f"batch {name} has announced {announced}"

    def summary(self) -> str:
        orders = len(self._calls("order", self._sdk))
        periods = sum(len(self._calls("charge", customer)) for customer in self._subscriptions)
        return (
            f"{self._turns} turns, {len(self._sends):,} items in {orders} orders, "
            f"{len(self._subscriptions)} subscriptions with {periods} charges, "
            f"{sum(count for _, count in self._batches.values()):,} items in batches"
        )

    def _start_worker(self) -> Worker:
        url, token = ",".join(node.url for node in self._cluster.nodes), self._cluster.workflow_token
        flags = ("--concurrency", "3")
        return self._project.worker(self._sdk, self._client.app, url, *flags, token=token, module="examples")

    def _ask(self, numbers: range, size: int) -> None:
        for number in numbers:
            self._send(self._chat, "questions", question(number, size), str(number))
            self._turns += 1

    def _shop(self, device: str, numbers: range) -> None:
        for number in numbers:
            item, begun, sequence = f"{device}-{number}", time.monotonic(), None
            change = {"action": "add", "item": item}
            if device in DEVICES[:2]:
                sequence = self._post(change, item)
            else:
                self._send(self._cart, "changes", change, item)
            self._sends.append(Send(item, begun, time.monotonic(), sequence))
            # The cart restarts after each order, while the other devices are sending.
            if device == DEVICES[-1] and number % 4 == 0:
                self._send(self._cart, "changes", {"action": "checkout"}, f"checkout {number}")
            time.sleep(random.uniform(0, 0.05))

    def _replace_subscription(self, fault: int) -> None:
        customer = f"{self._sdk}-{fault}"
        self._subscriptions[customer] = self._submit("subscription", customer, "500ms", 0)
        if fault > 0:
            self._cancel(f"{self._sdk}-{fault - 1}")

    def _cancel(self, customer: str) -> None:
        self._send_last(lambda: self._client.signal(self._subscriptions[customer], "cancel"))
        self._charged[customer] = len(self._calls("charge", customer))

    def _start_batch(self, name: str, sizes: Sizes) -> None:
        self._batches[name] = (self._submit("batch", name, sizes.items, sizes.chunk), sizes.items)

    def _chat_violations(self) -> Iterator[str]:
        prompts = self._calls("model", self._sdk)
        if list(prompts) != [(number,) for number in range(self._turns)]:
            yield f"the chat has {len(prompts)} of {self._turns} turns, or they are out of order"
        for (number,), prompt in prompts.items():
            if prompt != [question(each) for each in range(max(number - CONTEXT_TURNS, 0), number + 1)]:
                yield f"turn {number} of the chat has the questions {prompt}"

    def _subscription_violations(self) -> Iterator[str]:
        for customer, charged in self._charged.items():
            periods = list(self._calls("charge", customer))
            if periods != [(period,) for period in range(len(periods))]:
                yield f"{customer} was charged for {periods}"
            # One renewal can have preceded the cancellation without having been charged yet.
            if len(periods) > charged + 1:
                yield f"{customer} canceled after {charged} charges, but has {len(periods)}"
            if (confirmed := self._calls("confirmation", customer)) != {(): len(periods)}:
                yield f"{customer} has {len(periods)} charges and the confirmation {confirmed}"

    def _ordered(self) -> list[str]:
        return [item for items in self._calls("order", self._sdk).values() for item in items]

    def _calls(self, service: str, subject: str) -> dict[tuple[int, ...], Any]:
        return read_calls(self._project.directory, service, subject)

    def _submit(self, workflow: str, subject: str, *args: object) -> str:
        return str(
            retried(lambda: self._client.submit(workflow, subject, *args, key=f"{workflow}-{subject}"))
        )

    def _send(self, id: str, topic: str, value: object, key: str) -> None:
        retried(lambda: self._client.send(id, topic, value, key))

    def _send_last(self, send: Callable[[], None]) -> None:
        """Sends what ends a workflow. After a lost response, the workflow can be purged before the retry."""
        try:
            retried(send)
        except ClientError as error:
            if error.name != "ResultExpired":
                raise

    def _post(self, change: object, key: str) -> int:
        """Sends a change through random nodes until one acknowledges it, and returns its sequence."""
        path = f"/v1/tasks/{self._cart}/messages/changes"

        def attempt() -> bytes | None:
            with (
                contextlib.suppress(OSError, http.client.HTTPException),
                random.choice(self._cluster.nodes).open(path, {"value": change, "key": key}) as response,
            ):
                body = response.read()
                assert response.status < 300 or response.status in (429, 503, 504), body
                return body if response.status < 300 else None
            return None

        return int(json.loads(poll(f"the acknowledgment of {key}", attempt, 3 * DEADLINE_S))["sequence"])


def retried(request: Callable[[], object]) -> object:
    """Repeats an idempotent request that has failed for lack of a leader."""
    deadline = time.monotonic() + 3 * DEADLINE_S
    while True:
        try:
            return request()
        except ClientError as error:
            if error.name != "RequestError" or error.status not in (None, 503) or time.monotonic() > deadline:
                raise
