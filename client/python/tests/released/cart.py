"""Concurrent writers fill one shopping cart, and no item is lost, even if nodes fail.

Start `rondel dev`, run this program in the same directory, and try `rondel dev kill node2` meanwhile.
"""

import argparse
import uuid
from concurrent.futures import ThreadPoolExecutor

import rondel


def merge(carts: list[list[str] | None]) -> list[str]:
    """Keeps the items of all concurrent carts. A concurrent delete is `None`, and loses."""
    return sorted({item for cart in carts for item in cart or []})


def add_item(carts: rondel.Bucket, customer: str, item: str) -> None:
    while True:
        try:
            carts.update(customer, lambda cart: merge([cart, [item]]), default=[])
            return
        except rondel.RondelError as error:
            # Adding an item twice changes nothing, so even an unknown outcome may be retried.
            if not error.retryable:
                raise


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--writers", type=int, default=4)
    parser.add_argument("--items", type=int, default=1000)
    arguments = parser.parse_args()

    customer = uuid.uuid4().hex
    items = [f"item-{number}" for number in range(arguments.items)]

    with rondel.connect() as client, ThreadPoolExecutor(arguments.writers) as writers:
        carts = client.bucket("carts", resolver=merge)
        list(writers.map(lambda item: add_item(carts, customer, item), items))
        cart = carts.get(customer)

    print(f"added {len(items)} items, and the cart has {len(cart.value) if cart else 0}")


if __name__ == "__main__":
    main()
