# Written for the Stripe-Version in services.toml.
# Stripe stores the response to a key once it has begun to carry the request out, and looks for it before anything else.
name: stripe-order
inputs: {card: text, cents: integer, rate: text}
steps:
  - name: authorise
    do:
      http: stripe
      request: POST /v1/payment_intents
      repeatable: true
      form:
        amount: $cents
        currency: usd
        payment_method: $card
        allowed_payment_method_types[]: card
        capture_method: manual
        confirm: true
        error_on_requires_action: true
        metadata[order]: $saga.id
      refusal-is-stored: true
      # A payment that can still take money counts as done, so that it gets its undo. Stripe then refuses the capture,
      # unless the status is requires_capture.
      done-if: {status: [requires_capture, requires_action, requires_confirmation, requires_payment_method, succeeded]}
      refused-if: {status: canceled}
      pending-if: {status: processing}
      poll: {request: GET /v1/payment_intents/$response.id}
    undo:
      http: stripe
      request: POST /v1/payment_intents/$authorise.id/cancel
      repeatable: true
      refusal-is-stored: true
      # A captured payment cannot be cancelled, even after its refund. Only the payment shows whether the money is back.
      done: [200, 400]
      done-if: {status: canceled}
      pending-if: {error: "*"}
      poll:
        request: GET /v1/payment_intents/$authorise.id?expand[]=latest_charge.refunds
        done-if:
          - {status: canceled}
          - {latest_charge.refunded: true, latest_charge.refunds.data.0.status: succeeded}
        refused-if:
          - {status: succeeded, latest_charge.refunded: false}
          - {status: [requires_capture, requires_action, requires_confirmation, requires_payment_method]}
        pending-if:
          - {status: processing}
          - {latest_charge.refunds.data.0.status: [pending, requires_action]}
  - name: capture
    do:
      http: stripe
      request: POST /v1/payment_intents/$authorise.id/capture
      repeatable: true
      refusal-is-stored: true
      done-if: {status: succeeded}
      refused-if: {status: [canceled, requires_capture, requires_action, requires_confirmation, requires_payment_method]}
      pending-if: {status: processing}
      poll: {request: GET /v1/payment_intents/$authorise.id}
    undo:
      http: stripe
      request: POST /v1/refunds
      repeatable: true
      form: {payment_intent: $authorise.id}
      refusal-is-stored: true
      done-if: {status: succeeded}
      refused-if: {status: [failed, canceled]}
      pending-if: {status: [pending, requires_action]}
      poll: {request: GET /v1/refunds/$response.id}
  - name: ship
    pivot: true
    do:
      http: shippo
      request: POST /transactions
      json: {rate: $rate, metadata: $saga.id, async: true}
      repeatable: false
      done-if: {status: [SUCCESS, REFUNDREJECTED]}
      refused-if: {status: [ERROR, REFUNDED]}
      pending-if: {status: [QUEUED, WAITING, REFUNDPENDING]}
      poll: {request: GET /transactions/$response.object_id}
