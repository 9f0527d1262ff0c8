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


def handle(item: dict[str, Any], coordinator: str, alert: Callable[[str], None]) -> None:
    """`coordinator` is a URL, and `alert` must reach a person."""
    event, key, reason = item["eventCode"], item["merchantReference"], item.get("reason", "")
    if event in LATE_FAILURES:
        alert(f"{event} for {key}: {reason}")
    elif event in STEPS and re.search(f"/{STEPS[event]}(/[0-9]+)?$", key):
        done = {"outcome": "DONE", "json": {"pspReference": item["pspReference"]}}
        completion = done if item["success"] == "true" else {"outcome": "REFUSED", "reason": f"{event} failed: {reason}"}
        url, headers = f"{coordinator}/v1/actions/{quote(key, safe='')}", {"Content-Type": "application/json"}
        try:
            urlopen(Request(url, json.dumps(completion).encode(), headers, method="PUT"), timeout=5).close()
        except HTTPError as error:
            # The saga is unknown, or has the opposite outcome. A repeat would change neither.
            if error.code not in (404, 409):
                raise
            alert(f"{event} for {key} was not taken: {error.read().decode()}")
