"""Keeps what has really happened to each order, whatever its provider says. Amounts are percent of the price."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Protocol

Json = dict[str, Any]
Answer = tuple[int, Json]
WHOLE, HALF = 100, 50


class Payment(Protocol):
    """What anybody can do with a payment, also in the provider's dashboard. Without statuses, all goes well."""

    def capture(self, statuses: list[str], share: int = WHOLE) -> Answer: ...
    def cancel(self, statuses: list[str]) -> Answer: ...
    def refund(self, statuses: list[str], share: int = WHOLE) -> Answer: ...


class HttpError(Exception):
    """A planned HTTP status. The request has no effect."""


@dataclass
class Order:
    """What has happened to an order, and what is planned for it."""

    events: list[str] = field(default_factory=list)
    alerts: list[str] = field(default_factory=list)
    held: int = 0
    paid: int = 0
    payment: Payment | None = None
    # The plan. For each kind of request: its statuses, and what somebody else does right before it. Each is used once.
    statuses: dict[str, list[str]] = field(default_factory=dict)
    before: dict[str, list[str]] = field(default_factory=dict)

    def begin(self, request: str) -> list[str]:
        """Follows the plan for a request, and returns its statuses."""
        self.change(self.before.pop(request, []))
        statuses = self.statuses.pop(request, [])
        if statuses and statuses[0].isdigit():
            raise HttpError(int(statuses[0]))
        return statuses

    def change(self, changes: list[str]) -> None:
        """Does from outside each of: capture, capture-half, cancel, refund, refund-half."""
        if not (payment := self.payment):
            return
        for change in changes:
            if change == "cancel":
                payment.cancel([])
            else:
                act = payment.capture if change.startswith("capture") else payment.refund
                act([], HALF if change.endswith("half") else WHOLE)

    def authorise(self, share: int = WHOLE) -> None:
        self.held += share
        self.events.append("authorised")

    def capture(self, share: int, *, is_final: bool = True) -> None:
        self.paid += share
        self.held = 0 if is_final else self.held - share
        self.events.append("captured")

    def release(self) -> None:
        if self.held:
            self.held = 0
            self.events.append("cancelled")

    def refund(self, share: int) -> None:
        self.paid -= share
        self.events.append("refunded")


class Course:
    """The status of an object, and those that later GET requests show. `effect` gets each in its turn."""

    def __init__(self, statuses: list[str], effect: Callable[[str], None], share: int = WHOLE) -> None:
        self.id, self.status, self.effect, self.share = f"ID{len(courses)}", "", effect, share
        courses[self.id] = self
        self.follow(statuses)

    def follow(self, statuses: list[str]) -> None:
        self.coming = list(statuses)
        self.advance()

    def advance(self) -> "Course":
        if self.coming:
            self.status = self.coming.pop(0)
            self.effect(self.status)
        return self

    def shown(self) -> Json:
        return {"id": self.id, "status": self.status}


courses: dict[str, Course] = {}
orders: dict[str, Order] = {}


def order_named(name: str) -> Order:
    return orders.setdefault(name, Order())
