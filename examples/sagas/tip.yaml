# Pays a tip, but only if the shop's account has not changed since the first ticket.
steps:
  - name: tip
    do:
      version: {account: bank/shop, is: 1}
      transfer: {from: bank/alice, to: bank/shop, amount: 300}
    undo:
      version: {account: bank/shop, is: 2}
      transfer: {from: bank/shop, to: bank/alice, amount: 300}
