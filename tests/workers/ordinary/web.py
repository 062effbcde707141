"""Takes orders until SIGTERM, as the shop's web server would. Any error of the cluster ends the process."""

import itertools
import os
import signal
import time

import psycopg

from . import ledger, shop

INTERVAL_S = 0.5


def take(order: str) -> None:
    shop.charge.using(key=order).submit(order)
    while True:
        try:
            with psycopg.connect(shop.DATABASE) as connection:
                shop.outbox.add(connection, shop.perform.using(key=order).step(order, "receipt"))
            return
        except psycopg.OperationalError:
            # The commit may have succeeded, in which case the key merges the two rows.
            time.sleep(INTERVAL_S)


def main() -> None:
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    shop.outbox.create_table()
    for number in itertools.count():
        order = f"{os.environ['SUITE_WORKER']}.{number}"
        take(order)
        # A customer repeats the latest order, which another deployment may have taken.
        for earlier in ledger.lines(ledger.ORDERS)[-1:]:
            shop.charge.using(key=earlier).submit(earlier)
        ledger.append(ledger.ORDERS, order)
        if number == 0:
            print("the shop is connected", flush=True)
        time.sleep(INTERVAL_S)
        if signals:
            return


if __name__ == "__main__":
    main()
