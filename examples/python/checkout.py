"""Inserts an order and lets warehouse.py take the stock, both or neither. order.sql has the tables."""

from os import getenv

import httpx
from covenant_sql import Conflict, Covenant, Transaction
from covenant_sql.httpx import Transport

covenant = Covenant(
    getenv("COVENANT_ENDPOINT", "http://127.0.0.1:7400"),
    databases={"orders": getenv("ORDERS_URL", "postgres://shop:shop@127.0.0.1/orders")},
    keys_in="orders",
)
warehouse = httpx.Client(base_url=getenv("WAREHOUSE_URL", "http://127.0.0.1:8001"), transport=Transport(), timeout=10)


def check_out(tx: Transaction) -> None:
    tx.connection("orders").execute("INSERT INTO orders (item) VALUES ('pen')")
    response = warehouse.post("/take/pen")
    if response.status_code == 409:
        raise Conflict("CONFLICT", response.text)
    response.raise_for_status()


done = covenant.run("order-18", check_out)
print("already placed" if done.already_done else "placed")
