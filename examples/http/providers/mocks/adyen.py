"""Imitates version 72 of Adyen's Checkout API, and its webhooks. The result codes are those of its API description."""

import time
from queue import Queue

from .books import HALF, WHOLE, Answer, Json, Order, order_named

AUTHORISED = {"Authorised": WHOLE, "PartiallyAuthorised": HALF, "Success": WHOLE}
DECLINED = ["Refused", "Cancelled", "Error"]
UNFINISHED = ["RedirectShopper", "IdentifyShopper", "ChallengeShopper", "PresentToShopper"]
AUTHENTICATED = ["AuthenticationFinished", "AuthenticationNotRequired"]
# The response to a capture or a reversal is always `received`, so their statuses are those of their webhooks. A late
# failure, such as CAPTURE_FAILED, may be planned after a success.
STATUSES = {
    "authorise": [*AUTHORISED, *DECLINED, *UNFINISHED, *AUTHENTICATED, "Pending", "Received"],
    "capture": ["success", "failure"],
    "cancel": ["success", "failure"],
}
MAX_REFERENCE = 80
WEBHOOK_DELAY_S = 0.3

webhooks: Queue[tuple[float, Order, Json]] = Queue()


def send(order: Order, item: Json) -> None:
    webhooks.put((time.monotonic() + WEBHOOK_DELAY_S, order, item))


def error(message: str) -> Json:
    return {"errorType": "validation", "message": message}


class Payment:
    """A payment. Each change reports its outcome by a webhook."""

    def __init__(self, order: Order, card: str, reference: str) -> None:
        self.order, self.card, self.reference, order.payment = order, card, reference, self
        self.id = f"PSP{len(payments)}"
        payments[self.id] = self

    def report(self, event: str, reason: str, reference: str = "") -> None:
        """Sends a webhook, which is a failure if it has a reason."""
        item = {"eventCode": event, "merchantReference": reference or self.reference, "pspReference": self.id}
        send(self.order, item | {"success": "false" if reason else "true", "reason": reason})

    def authorise(self, statuses: list[str]) -> Answer:
        if share := AUTHORISED.get(statuses[-1]):
            self.order.authorise(share)
        if share or statuses[-1] in DECLINED or len(statuses) > 1:
            self.report("AUTHORISATION", "" if share else statuses[-1])
        return 200, {"resultCode": statuses[0]} | ({"pspReference": self.id} if statuses[0] in AUTHORISED else {})

    def modified(self, event: str, reason: str, statuses: list[str], reference: str) -> Answer:
        self.report(event, reason, reference)
        for late in statuses[1:]:
            self.order.paid = 0 if late == "CAPTURE_FAILED" else WHOLE
            self.report(late, "rejected by the card scheme", reference)
        return 201, {"status": "received"}

    def capture(self, statuses: list[str], share: int = WHOLE, reference: str = "") -> Answer:
        works = share <= self.order.held and "expired" not in self.card and "failure" not in statuses
        if works:
            self.order.capture(share)
        return self.modified("CAPTURE", "" if works else "Insufficient balance on payment", statuses, reference)

    def cancel(self, statuses: list[str]) -> Answer:
        reason = "" if self.order.held else "Insufficient balance on payment"
        self.order.release()
        return self.modified("CANCELLATION", reason, statuses, "")

    def refund(self, statuses: list[str], share: int = WHOLE) -> Answer:
        if share := min(share, self.order.paid):
            self.order.refund(share)
        return self.modified("REFUND", "" if share else "Insufficient balance on payment", statuses, "")

    def reverse(self, statuses: list[str], reference: str) -> Answer:
        works = (self.order.held or self.order.paid) and "failure" not in statuses
        if works and self.order.paid:
            self.order.refund(self.order.paid)
        elif works:
            self.order.release()
        return self.modified("CANCEL_OR_REFUND", "" if works else "Insufficient balance on payment", statuses, reference)


payments: dict[str, Payment] = {}


def answer(method: str, path: list[str], body: Json) -> Answer:
    if len(reference := body.get("reference", "")) > MAX_REFERENCE:
        return 422, error("the reference is too long")
    match method, *path:
        case "POST", "v72", "payments":
            order, card = order_named(body["merchantOrderReference"]), body["paymentMethod"]["storedPaymentMethodId"]
            statuses = order.begin("authorise") or ["Refused" if "declined" in card else "Authorised"]
            return Payment(order, card, reference).authorise(statuses)
        case "POST", "v72", "payments", name, "captures":
            return payments[name].capture(payments[name].order.begin("capture"), reference=reference)
        case "POST", "v72", "payments", name, "reversals":
            return payments[name].reverse(payments[name].order.begin("cancel"), reference)
    return 404, error("no such path")
