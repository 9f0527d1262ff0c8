"""Uses the client that openapi-python-client generated from the coordinator's document. `run` starts it."""

import sys

from generated import Client, models
from generated.api.default import (
    acknowledge_events,
    consume_events,
    get_saga,
    get_status,
    get_transaction,
    list_transactions,
    run_transaction,
    start_saga,
)

client = Client(sys.argv[1], raise_on_unexpected_status=True)


def transfer(amount):
    return models.Transfer(from_="ledger-a/alice", to="ledger-b/bob", amount=amount)


event = models.NewEvent(type_="Paid", subject="bob", json={"amount": 5})
paid = run_transaction.sync_detailed("T/1", client=client, body=models.NewTransaction(transfer=transfer(5), events=[event]))
assert (paid.status_code, paid.parsed.outcome) == (200, models.Outcome.COMMITTED), paid
assert get_transaction.sync("T/1", client=client).decided == paid.parsed.decided

overdraft = run_transaction.sync_detailed("T2", client=client, body=models.NewTransaction(transfer=transfer(10**9)))
assert (overdraft.status_code, overdraft.parsed.transaction.reason) == (409, "INSUFFICIENT_FUNDS"), overdraft
other = run_transaction.sync("T2", client=client, body=models.NewTransaction(transfer=transfer(1)))
assert (other.status, other.code) == (422, "OTHER_CONTENT"), other
aborted = list_transactions.sync(client=client, state=models.StateFilter.ABORTED)
assert [one.transaction_id for one in aborted.transactions] == ["T2"], aborted

read = consume_events.sync("generated", client=client, body=models.Nothing())
assert [(one.id, one.json) for one in read.events] == [("T/1/1", {"amount": 5})], read
done = models.Acknowledgement(subscription=read.subscription, position=read.position)
assert acknowledge_events.sync_detailed("generated", client=client, body=done).status_code == 200

steps = [models.Step(name="pay", pivot=True, do=models.Work(transfer=transfer(7)))]
saga = start_saga.sync("S1", client=client, body=models.NewSaga(steps=steps), max_wait="60s")
assert saga.state == models.SagaState.COMPLETED, saga
assert get_saga.sync("S1", client=client).steps[0].do.state == models.StepState.DONE
assert get_status.sync(client=client).needs == []
print("the generated client works")
