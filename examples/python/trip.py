"""Books a trip with one commit: two airlines are tried in turn, while hotel.py books a room.

trip-orders.sql and trip-stock.sql have the tables.
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from os import getenv

import httpx
from covenant_sql import Covenant, Transaction
from covenant_sql.httpx import Transport

covenant = Covenant(
    getenv("COVENANT_ENDPOINT", "http://127.0.0.1:7400"),
    databases={
        "orders": getenv("ORDERS_URL", "postgres://shop:shop@127.0.0.1/orders"),
        "stock": getenv("STOCK_URL", "mysql://shop:shop@127.0.0.1/stock"),
    },
)
HOTEL = getenv("HOTEL_URL", "http://127.0.0.1:8002")
transport = Transport()


class SoldOut(Exception):
    """There is no seat."""


def book_flight(tx: Transaction) -> str:
    for airline in ("Red Air", "Blue Air"):
        try:
            with tx.nested(airline):  # an exception undoes only this block
                tx.connection("orders").execute("INSERT INTO tickets (airline) VALUES (%s)", [airline])
                take_seat = "UPDATE seats SET free = free - 1 WHERE airline = %s AND free > 0"
                if not tx.connection("stock").execute(take_seat, [airline]).rowcount:
                    raise SoldOut
            return airline
        except SoldOut:
            print(airline, "is sold out")
    raise SoldOut


def book_trip(tx: Transaction) -> str:
    with httpx.Client(transport=transport.bound_to(tx), timeout=10) as hotel, ThreadPoolExecutor() as threads:
        room = threads.submit(hotel.post, f"{HOTEL}/book")  # this call belongs to the trip, not to an airline
        airline = book_flight(tx)
        room.result().raise_for_status()
    return airline


try:
    done = covenant.run(None, book_trip)
    print(f"booked {done.value} and a room in the transaction {done.transaction_id}")
except SoldOut:
    sys.exit("there is no flight, so no room was booked either")
finally:
    covenant.close()  # waits until the hotel's branch is released, if the trip failed
