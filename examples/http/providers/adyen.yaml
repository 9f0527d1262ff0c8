# Written for the version of the Checkout API in the url of services.toml.
# Adyen reports outcomes by webhooks, whose merchantReference is the request's `reference`. That is the step's key here,
# so adyen_webhooks.py can complete the step. If you add a step before these, change their numbers there.
name: adyen-order
inputs: {merchant: text, shopper: text, card: text, cents: integer, rate: text}
steps:
  - name: authorise
    do:
      http: adyen
      request: POST /payments
      repeatable: true
      json:
        merchantAccount: $merchant
        reference: $step.key
        merchantOrderReference: $saga.id
        amount: {currency: USD, value: $cents}
        paymentMethod: {type: scheme, storedPaymentMethodId: $card}
        shopperReference: $shopper
        shopperInteraction: ContAuth
        recurringProcessingModel: CardOnFile
        returnUrl: https://shop.example/paid
        additionalData: {manualCapture: "true"}
      # A partial authorisation counts as done, so that it gets its undo. The capture of the whole amount then fails.
      done-if: {resultCode: [Authorised, PartiallyAuthorised, Success]}
      refused-if:
        - resultCode: [Refused, Cancelled, Error]
        # These take no money unless the shopper acts, and the saga shows the shopper nothing.
        - resultCode: [RedirectShopper, IdentifyShopper, ChallengeShopper, PresentToShopper]
        - resultCode: [AuthenticationFinished, AuthenticationNotRequired]
      pending-if: {resultCode: [Pending, Received]}
    undo:
      # A reversal cancels the payment, or refunds it if anybody has captured it.
      http: adyen
      request: POST /payments/$authorise.pspReference/reversals
      repeatable: true
      json: {merchantAccount: $merchant, reference: $step.key}
      pending-if: {status: received}
  - name: capture
    undo: none
    do:
      http: adyen
      request: POST /payments/$authorise.pspReference/captures
      repeatable: true
      json: {merchantAccount: $merchant, reference: $step.key, amount: {currency: USD, value: $cents}}
      pending-if: {status: received}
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
