"""Inserts an order in PostgreSQL and takes the stock in MariaDB, both or neither. order.sql has the tables."""

from os import getenv

from covenant_sql import Covenant

endpoint = getenv("COVENANT_ENDPOINT", "http://127.0.0.1:7400")
databases = {
    "orders": getenv("ORDERS_URL", "postgres://shop:shop@127.0.0.1/orders"),  # or your own pool
    "stock": getenv("STOCK_URL", "mysql://shop:shop@127.0.0.1/stock"),
}
covenant = Covenant(endpoint, databases, keys_in="orders")

with covenant.transaction(key="order-17") as tx:  # a second run raises AlreadyDone
    order = tx.connection("orders").execute("INSERT INTO orders (item) VALUES ('pen') RETURNING id").fetchone()[0]
    tx.connection("stock").execute("UPDATE stock SET n = n - 1 WHERE item = 'pen'")
    tx.emit("OrderPlaced", {"id": order})
print("placed order", order)
