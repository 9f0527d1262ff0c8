// Uses the types that openapi-typescript generated from the coordinator's document. `run` compiles and starts it.

import assert from "node:assert/strict";
import createClient from "openapi-fetch";
import type { components, paths } from "./coordinator.js";

const client = createClient<paths>({ baseUrl: process.argv[2] });
const transfer = (amount: number) => ({ from: "ledger-a/alice", to: "ledger-b/bob", amount });

const paid = await client.PUT("/v1/transactions/{id}", {
  params: { path: { id: "TS/1" } },
  body: { transfer: transfer(5), events: [{ type: "Paid", subject: "bob", json: { amount: 5 } }] },
});
assert.equal(paid.data?.outcome, "COMMITTED");

const overdraft = await client.PUT("/v1/transactions/{id}", {
  params: { path: { id: "TS2" } },
  body: { transfer: transfer(10 ** 9) },
});
assert.equal(overdraft.error?.transaction?.reason, "INSUFFICIENT_FUNDS");

const saga = await client.PUT("/v1/sagas/{id}", {
  params: { path: { id: "TS3" }, query: { max_wait: "60s" } },
  body: { steps: [{ name: "pay", pivot: true, do: { transfer: transfer(7) } }] },
});
// A 202 may say only that the outcome is unknown.
assert(saga.data && "state" in saga.data);
assert.equal(saga.data.state, "COMPLETED");
assert.deepEqual((await client.GET("/v1/status")).data?.needs, []);

// @ts-expect-error: types that accepted everything would also compile the calls above.
"FAILED" satisfies components["schemas"]["Outcome"];

console.log("the generated TypeScript client works");
