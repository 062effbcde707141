"""The cart of `examples/workflows` loses no item while it keeps closing and the leader changes."""

import contextlib
import itertools
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.cluster import QUICK_FAILOVER, Cluster
from harness.examples import Send, message_violations, read_calls, retried
from harness.processes import poll
from harness.sdks import SDKS, Client, Project, step

SENDERS = 20
ITEMS_PER_CHECKOUT = 5


class Customer:
    """The worker and the client of one SDK."""

    def __init__(self, sdk, cluster, project):
        url = ",".join(node.url for node in cluster.nodes)
        self.name = sdk
        self.sends = []
        # The cart that acknowledged each item.
        self.carts = {}
        self._numbers = itertools.count(1)
        self._directory = project.directory
        self._client = Client(project.client(sdk, url, cluster.submit_token), f"examples.{sdk}", "examples")
        project.worker(sdk, "examples", url, "--concurrency=2", token=cluster.workflow_token, module="worker")

    def shop(self, sender, count, pause_s):
        chance = random.Random(sender)
        for number in range(count):
            time.sleep(chance.uniform(0, pause_s))
            item = f"{sender}-{number}"
            begun = time.monotonic()
            self.carts[item] = self._change({"action": "add", "item": item}, item)
            self.sends.append(Send(item, begun, time.monotonic(), None))
            if next(self._numbers) % ITEMS_PER_CHECKOUT == 0:
                self.check_out(f"checkout {item}")

    def check_out(self, key):
        self._change({"action": "checkout"}, key)

    def orders(self):
        return {cart: items for (cart,), items in read_calls(self._directory, "order", self.name).items()}

    def ordered(self):
        return [item for items in self.orders().values() for item in items]

    def _change(self, change, key):
        cart = step("cart", self.name, [], unique=self.name)
        return retried(lambda: self._client.send_or_start(cart, "changes", change, key))


@pytest.mark.parametrize(
    ("stops", "items", "pause_s"),
    [
        pytest.param([signal.SIGTERM], 2, 0.2, id="sample"),
        pytest.param([signal.SIGKILL, signal.SIGTERM] * 2, 8, 2, id="full", marks=pytest.mark.long),
    ],
)
def test_each_acknowledged_item_is_in_one_order(
    stack, taskd, npm_package, tmp_path, seed, stops, items, pause_s
):
    settings = QUICK_FAILOVER if signal.SIGKILL in stops else {"election.hold_down": "1s"}
    cluster = Cluster(stack, taskd, tmp_path, "examples", settings)
    project = Project(stack, tmp_path)
    customers = [Customer(sdk, cluster, project) for sdk in SDKS]

    @contextlib.contextmanager
    def shopping(phase):
        """Runs the block when a third of the phase's items have been acknowledged."""
        count = len(customers[0].sends) + SENDERS * items // 3
        with ThreadPoolExecutor(SENDERS * len(customers)) as pool:
            senders = [
                pool.submit(customer.shop, f"{seed}-{phase}-{number}", items, pause_s)
                for number in range(SENDERS)
                for customer in customers
            ]
            try:
                poll("the first items", lambda: any(len(customer.sends) >= count for customer in customers))
                yield
            finally:
                for sender in senders:
                    sender.result()

    with shopping("start"):
        poll("the first orders", lambda: all(customer.orders() for customer in customers))
    for phase, number in enumerate(stops):
        leader = cluster.leader()
        with shopping(phase):
            leader.stop(number)
            cluster.leader()
            leader.start()
    for customer in customers:
        customer.check_out("last checkout")

    with contextlib.suppress(TimeoutError):
        poll("the orders", lambda: all(len(each.ordered()) >= len(each.sends) for each in customers), 180)
    unfinished = "/v1/tasks?workflows=true&state=blocked,queued,running"
    poll("the last carts", lambda: not cluster.leader().get(unfinished)["tasks"])
    assert cluster.leader().get("/v1/status")["leader"]["epoch"] > len(stops)
    for customer in customers:
        orders = customer.orders()
        ordered = customer.ordered()
        assert not list(message_violations(customer.sends, ordered))
        moved = sum(item not in orders.get(cart, ()) for item, cart in customer.carts.items())
        assert moved > 0
        print(
            f"{customer.name}: {len(ordered):,} items of {SENDERS} senders are each in one of {len(orders)} "
            f"orders after {len(stops)} leader changes; {moved:,} moved to a later cart"
        )
