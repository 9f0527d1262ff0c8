# Takes one item from the service `stock`.
steps:
  - name: take
    do: {action: stock, text: take}
    undo: {action: stock, text: release}
