"""Imitates Stripe's PaymentIntents and Refunds. The statuses are those of its API description."""

from .books import WHOLE, Answer, Course, Json, Order, courses, order_named

VERSION = "2026-12-16.endive"
CANCELLABLE = ["requires_payment_method", "requires_confirmation", "requires_action", "requires_capture"]
INTENT = [*CANCELLABLE, "processing", "succeeded", "canceled"]
REFUND = ["pending", "requires_action", "succeeded", "failed", "canceled"]
STATUSES = {"authorise": INTENT, "capture": INTENT, "cancel": INTENT, "refund": REFUND}


def error(code: str) -> Json:
    return {"error": {"code": code}}


class Intent:
    """A PaymentIntent with its refunds, the latest first."""

    def __init__(self, order: Order, card: str, statuses: list[str]) -> None:
        self.order, self.card, self.share, order.payment = order, card, WHOLE, self
        self.refunds: list[Course] = []
        self.course = Course(statuses or ["requires_capture"], self.become)

    def become(self, status: str) -> None:
        if status == "requires_capture" and not self.order.held:
            self.order.authorise()
        elif status == "succeeded":
            self.order.capture(self.share)
        elif status in ("canceled", "requires_payment_method"):
            self.order.release()

    def left(self) -> int:
        """What can still be refunded."""
        captured = self.share if self.course.status == "succeeded" else 0
        return captured - sum(one.share for one in self.refunds if one.status not in ("failed", "canceled"))

    def unexpected(self) -> Answer:
        return 400, {"error": {"code": "payment_intent_unexpected_state", "payment_intent": self.course.shown()}}

    def capture(self, statuses: list[str], share: int = WHOLE) -> Answer:
        if self.course.status != "requires_capture" or "expired" in self.card:
            return self.unexpected()
        self.share = share
        self.course.follow(statuses or ["succeeded"])
        return 200, self.course.shown()

    def cancel(self, statuses: list[str]) -> Answer:
        if self.course.status not in CANCELLABLE:
            return self.unexpected()
        self.course.follow(statuses or ["canceled"])
        return (200, self.course.shown()) if self.course.status == "canceled" else self.unexpected()

    def refund(self, statuses: list[str], share: int = WHOLE) -> Answer:
        if not (share := min(share, self.left())):
            return 400, error("charge_already_refunded") if self.refunds else error("charge_not_refundable")

        def become(status: str) -> None:
            if status == "succeeded":
                self.order.refund(share)

        self.refunds.insert(0, Course(statuses or ["succeeded"], become, share))
        return 200, self.refunds[0].shown()

    def get(self, query: Json) -> Answer:
        shown = self.course.advance().shown() | {"latest_charge": "ch_1"}
        if query.get("expand[]") == "latest_charge.refunds":
            refunds = {"data": [one.advance().shown() for one in self.refunds]}
            shown["latest_charge"] = {"refunded": bool(self.refunds) and not self.left(), "refunds": refunds}
        return 200, shown


intents: dict[str, Intent] = {}


def create(body: Json) -> Answer:
    order, card = order_named(body["metadata[order]"]), body["payment_method"]
    statuses = order.begin("authorise")
    if "payment_method_types[]" in body:
        return 400, error("payment_method_types_no_longer_supported")
    if "declined" in card:
        return 402, error("card_declined")
    intent = Intent(order, card, statuses)
    intents[intent.course.id] = intent
    return 200, intent.course.shown()


def answer(method: str, path: list[str], body: Json) -> Answer:
    match method, *path:
        case "POST", "v1", "payment_intents":
            return create(body)
        case "POST", "v1", "payment_intents", name, "capture":
            return intents[name].capture(intents[name].order.begin("capture"))
        case "POST", "v1", "payment_intents", name, "cancel":
            return intents[name].cancel(intents[name].order.begin("cancel"))
        case "GET", "v1", "payment_intents", name:
            return intents[name].get(body)
        case "POST", "v1", "refunds":
            intent = intents[body["payment_intent"]]
            return intent.refund(intent.order.begin("refund") or ["pending", "succeeded"])
        case "GET", "v1", "refunds", name:
            return 200, courses[name].advance().shown()
    return 404, error("resource_missing")
