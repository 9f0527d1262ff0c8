"""Imitates Shippo's transactions, which buy labels. The statuses are those of its API description."""

from .books import Answer, Course, Json, courses, order_named

VERSION = "2018-02-08"
STATUSES = {"ship": ["WAITING", "QUEUED", "SUCCESS", "ERROR", "REFUNDED", "REFUNDPENDING", "REFUNDREJECTED"]}


def error(detail: str) -> Json:
    return {"detail": detail}


def buy(body: Json) -> Course:
    order = order_named(body["metadata"])

    def become(status: str) -> None:
        # The refund of a label is rejected if the label was used.
        if status in ("SUCCESS", "REFUNDREJECTED"):
            order.events.append("shipped")

    return Course(order.begin("ship") or ["QUEUED", "ERROR" if body["rate"] == "none" else "SUCCESS"], become)


def answer(method: str, path: list[str], body: Json) -> Answer:
    label = buy(body) if method == "POST" else courses[path[-1]].advance()
    return 201 if method == "POST" else 200, {"object_id": label.id, "status": label.status}
