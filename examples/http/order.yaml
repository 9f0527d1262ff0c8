# An order at three HTTP services: reserves the item, charges the card, and sends the parcel.
name: order
owner: shop
inputs:
  item: text
  amount: integer
  card: {type: text, default: visa}
  city: {type: text, default: Bangkok}
steps:
  - name: reserve
    do:
      http: stock
      request: PUT /reservations/$saga.id
      json: {order: $saga.id, item: $item}
      refused: [409]
      refusal-is-stored: true
    undo:
      http: stock
      request: DELETE /reservations/$saga.id
  - name: charge
    do:
      http: payments
      request: POST /charges
      repeatable: true
      json: {order: $saga.id, card: $card, amount: $amount}
      refusal-is-stored: true
    undo:
      http: payments
      request: POST /refunds
      repeatable: true
      json: {order: $saga.id, refunds: $charge.id}
  - name: ship
    pivot: true
    do:
      http: shipping
      request: POST /shipments
      json: {order: $saga.id, to: $city}
