"""Completes the steps of adyen.yaml from Adyen's webhooks.

Your webhook's endpoint checks the HMAC signature, and calls handle() for each NotificationRequestItem. If that raises, it
answers with an error, so that Adyen sends the webhook again.
"""

import json
import re
from collections.abc import Callable
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import Request, urlopen

# The step that each event completes. A change in the dashboard has the reference of the payment, and completes none.
STEPS = {"AUTHORISATION": "1/do", "CAPTURE": "2/do", "CANCEL_OR_REFUND": "1/undo"}
# These come days after a success. Adyen may still mend the failure by itself, so they are no refusals.
LATE_FAILURES = ("CAPTURE_FAILED", "REFUND_FAILED", "REFUNDED_REVERSED")


class TooEarlyError(Exception):
    """The coordinator cannot take this failure as final yet."""


def handle(item: dict[str, Any], coordinator: str, alert: Callable[[str], None]) -> None:
    """`coordinator` is a URL, and `alert` must reach a person."""
    event, key, reason = item["eventCode"], item["merchantReference"], item.get("reason", "")
    if event in LATE_FAILURES:
        alert(f"{event} for {key}: {reason}")
    elif event in STEPS and re.search(f"/{STEPS[event]}(/[0-9]+)?$", key):
        try:
            complete(item, coordinator)
        except HTTPError as error:
            # The saga is unknown, or has the opposite outcome. A repeat would change neither.
            if error.code not in (404, 409):
                raise
            alert(f"{event} for {key} was not taken: {error.read().decode()}")


def complete(item: dict[str, Any], coordinator: str) -> None:
    key = item["merchantReference"]
    url = f"{coordinator}/v1/actions/{quote(key, safe='')}"
    if item["success"] == "true":
        call("PUT", url, {"outcome": "DONE", "json": {"pspReference": item["pspReference"]}})
        return
    call("PUT", url, {"outcome": "REFUSED", "reason": f"{item['eventCode']} failed: {item.get('reason', '')}"})
    # After a lost response, a refusal counts only when the step's grace period is over. Adyen has no second webhook for
    # the repeat of a request, so this one must come again.
    saga_id = re.sub("/[0-9]+/(un)?do(/[0-9]+)?$", "", key)
    try:
        saga = call("GET", f"{coordinator}/v1/sagas/{quote(saga_id, safe='')}")
    except HTTPError as error:
        # A saga that compensates comes inside an error.
        if not (saga := json.load(error).get("saga")):
            raise
    runs = [run for step in saga["steps"] for run in (step["do"], step["undo"]) if run]
    if any(run["id"] == key and run["outcome_unknown"] for run in runs):
        raise TooEarlyError(key)


def call(method: str, url: str, body: dict[str, Any] | None = None) -> dict[str, Any]:
    data = json.dumps(body).encode() if body else None
    with urlopen(Request(url, data, {"Content-Type": "application/json"}, method=method), timeout=5) as response:
        answer: dict[str, Any] = json.load(response)
        return answer
