# Written for version 2 of the Orders and Payments APIs, with the header Prefer of services.toml.
# The buyer has approved the order already. Name the saga after the order, so that no second saga works on it.
# PayPal may refuse a repeat, so a refusal after a lost response is not believed.
name: paypal-order
inputs: {order: text, rate: text}
steps:
  - name: authorise
    do:
      http: paypal
      request: POST /v2/checkout/orders/$order/authorize
      repeatable: true
      json: {}
      repeat-within: 5h
      # An order that may have taken money counts as done, so that it gets its undo. That includes an authorization which
      # is CAPTURED, PARTIALLY_CAPTURED or VOIDED. PayPal refuses a capture that would take far too much.
      done: [200, 201, 422]
      done-if: {status: [COMPLETED, SAVED]}
      refused-if:
        - {details.0.issue: [INSTRUMENT_DECLINED, TRANSACTION_REFUSED, PAYER_CANNOT_PAY, ORDER_NOT_APPROVED, ORDER_EXPIRED]}
        - {purchase_units.0.payments.authorizations.0.status: DENIED}
        - {status: [CREATED, APPROVED, PAYER_ACTION_REQUIRED, VOIDED]}
      # After another error, such as ORDER_ALREADY_AUTHORIZED, only the order shows whether the buyer has paid.
      pending-if: [{purchase_units.0.payments.authorizations.0.status: PENDING}, {name: UNPROCESSABLE_ENTITY}]
      poll: {request: GET /v2/checkout/orders/$order}
      lookup: {request: GET /v2/checkout/orders/$order}
    undo:
      http: paypal
      request: POST /v2/payments/authorizations/$authorise.purchase_units[0].payments.authorizations[0].id/void
      repeatable: true
      json: {}
      # A void succeeds after a partial capture, and fails after a refund. Only the order shows whether the money is back.
      done: [200, 422]
      pending-if: [{status: "*"}, {name: "*"}]
      poll:
        request: GET /v2/checkout/orders/$order
        at: purchase_units[0].payments
        done-if:
          - {authorizations.0.status: [VOIDED, DENIED]}
          - {captures.0.status: [REFUNDED, DECLINED, FAILED]}
        refused-if:
          - {captures.0.status: [COMPLETED, PARTIALLY_REFUNDED]}
          - {captures.1.status: [COMPLETED, PARTIALLY_REFUNDED]}
          - {captures.2: "*"}
          - {authorizations.0.status: [CREATED, PARTIALLY_CAPTURED]}
        pending-if:
          - {authorizations.0.status: PENDING}
          - {captures.0.status: PENDING}
          - {captures.1.status: PENDING}
          - {refunds.0.status: PENDING}
  - name: capture
    do:
      http: paypal
      request: POST /v2/payments/authorizations/$authorise.purchase_units[0].payments.authorizations[0].id/capture
      repeatable: true
      json: {final_capture: true}
      # If somebody has refunded it meanwhile, nothing is shipped. The undo of authorise finds any money that is left.
      done-if: {status: COMPLETED}
      refused-if: {status: [DECLINED, FAILED, REFUNDED, PARTIALLY_REFUNDED]}
      pending-if: {status: PENDING}
      poll: {request: GET /v2/payments/captures/$response.id}
    undo:
      http: paypal
      request: POST /v2/payments/captures/$capture.id/refund
      repeatable: true
      json: {}
      done-if: {status: COMPLETED}
      refused-if: {status: [CANCELLED, FAILED]}
      pending-if: {status: PENDING}
      poll: {request: GET /v2/payments/refunds/$response.id}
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
