# Sells a ticket: reserves the money, books a seat at the service `seats`, and takes the money.
name: ticket
owner: box-office
steps:
  - name: hold
    do:
      reserve: {account: bank/alice, amount: 1000, reservation: ticket-1, expires-after: 1h}
    undo:
      release: {account: bank/alice, reservation: ticket-1}
  - name: book
    deadline: 5m
    do: {action: seats, json: {seat: 12A}}
    undo: {action: seats, text: cancel}
  - name: pay
    pivot: true
    do:
      post: {from: bank/alice, to: bank/shop, amount: 1000, reservation: ticket-1}
