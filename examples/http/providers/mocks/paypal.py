"""Imitates version 2 of PayPal's Orders and Payments. The statuses are those of its API description."""

from .books import HALF, WHOLE, Answer, Course, Json, Order, courses, order_named

AUTHORIZATION = ["CREATED", "CAPTURED", "DENIED", "PARTIALLY_CAPTURED", "VOIDED", "PENDING"]
STATUSES = {
    "order": ["CREATED", "SAVED", "APPROVED", "VOIDED", "COMPLETED", "PAYER_ACTION_REQUIRED"],
    "authorise": AUTHORIZATION,
    "capture": ["COMPLETED", "DECLINED", "PARTIALLY_REFUNDED", "PENDING", "REFUNDED", "FAILED"],
    "cancel": AUTHORIZATION,
    "refund": ["CANCELLED", "FAILED", "PENDING", "COMPLETED"],
}


def error(issue: str) -> Json:
    return {"name": "UNPROCESSABLE_ENTITY", "details": [{"issue": issue}]}


class Authorization:
    """The authorization of an order, with its captures and refunds."""

    def __init__(self, order: Order, name: str, statuses: list[str]) -> None:
        self.order, self.name, order.payment = order, name, self
        self.captures: list[Course] = []
        self.refunds: list[Course] = []
        self.course = Course([], self.become)
        authorizations[self.course.id] = self
        order.authorise()
        self.course.follow(statuses or ["CREATED"])

    def become(self, status: str) -> None:
        if status in ("DENIED", "VOIDED"):
            self.order.release()
        elif status in ("CAPTURED", "PARTIALLY_CAPTURED"):
            self.add_capture([], WHOLE if status == "CAPTURED" else HALF)

    def add_capture(self, statuses: list[str], share: int) -> Course:
        def become(status: str) -> None:
            if status in ("COMPLETED", "PARTIALLY_REFUNDED", "REFUNDED"):
                self.order.capture(share, is_final=share == WHOLE)
                self.course.status = "CAPTURED" if share == WHOLE else "PARTIALLY_CAPTURED"
            if status in ("PARTIALLY_REFUNDED", "REFUNDED"):
                self.order.refund(share if status == "REFUNDED" else HALF)

        self.captures.append(capture := Course(statuses or ["COMPLETED"], become, share))
        authorizations[capture.id] = self
        return capture

    def capture(self, statuses: list[str], share: int = WHOLE) -> Answer:
        issues = {
            "CREATED": "AUTHORIZATION_EXPIRED" if "expired" in self.name else "",
            "CAPTURED": "AUTHORIZATION_ALREADY_CAPTURED",
            "PARTIALLY_CAPTURED": "MAX_CAPTURE_AMOUNT_EXCEEDED",
            "VOIDED": "AUTHORIZATION_VOIDED",
        }
        is_pending = any(one.status == "PENDING" for one in self.captures)
        if issue := issues.get("CAPTURED" if is_pending else self.course.status, "AUTHORIZATION_DENIED"):
            return 422, error(issue)
        return 201, self.add_capture(statuses, share).shown()

    def cancel(self, statuses: list[str]) -> Answer:
        if issue := {"CAPTURED": "PREVIOUSLY_CAPTURED", "VOIDED": "PREVIOUSLY_VOIDED"}.get(self.course.status):
            return 422, error(issue)
        self.course.follow(statuses or ["VOIDED"])
        return 200, self.course.shown()

    def refund(self, statuses: list[str], share: int = WHOLE) -> Answer:
        if not (share := min(share, self.order.paid)):
            return 422, error("CAPTURE_FULLY_REFUNDED")

        def become(status: str) -> None:
            if status == "COMPLETED":
                self.order.refund(share)
                self.captures[-1].status = "PARTIALLY_REFUNDED" if self.order.paid else "REFUNDED"

        self.refunds.append(Course(statuses or ["COMPLETED"], become, share))
        return 201, self.refunds[-1].shown()


# By their own ids, and by those of their captures.
authorizations: dict[str, Authorization] = {}


def shown(name: str, status: str = "") -> Json:
    if not isinstance(payment := order_named(name).payment, Authorization):
        return {"id": name, "status": status or "APPROVED", "purchase_units": [{}]}
    lists = {"authorizations": [payment.course], "captures": payment.captures, "refunds": payment.refunds}
    payments = {kind: [one.shown() for one in found] for kind, found in lists.items() if found}
    return {"id": name, "status": status or "COMPLETED", "purchase_units": [{"payments": payments}]}


def authorize(name: str) -> Answer:
    order = order_named(name)
    if order.before.get("authorise"):
        Authorization(order, name, [])
    statuses, status = order.begin("authorise"), "".join(order.begin("order"))
    if order.payment or "declined" in name:
        return 422, error("ORDER_ALREADY_AUTHORIZED" if order.payment else "INSTRUMENT_DECLINED")
    if status in ("", "COMPLETED", "SAVED"):
        Authorization(order, name, statuses)
    return 201, shown(name, status)


def answer(method: str, path: list[str], body: Json) -> Answer:
    match method, *path:
        case "POST", "v2", "checkout", "orders", name, "authorize":
            return authorize(name)
        case "GET", "v2", "checkout", "orders", name:
            if isinstance(found := order_named(name).payment, Authorization):
                for course in [found.course, *found.captures]:
                    course.advance()
            return 200, shown(name)
        case "POST", "v2", "payments", "authorizations", name, "capture":
            payment = authorizations[name]
            return payment.capture(payment.order.begin("capture") or ["PENDING", "COMPLETED"])
        case "POST", "v2", "payments", "authorizations", name, "void":
            return authorizations[name].cancel(authorizations[name].order.begin("cancel"))
        case "POST", "v2", "payments", "captures", name, "refund":
            payment = authorizations[name]
            return payment.refund(payment.order.begin("refund") or ["PENDING", "COMPLETED"])
        case "GET", "v2", "payments", "captures" | "refunds", name:
            return 200, courses[name].advance().shown()
    return 404, {"name": "RESOURCE_NOT_FOUND"}
