-- The statements of the barrier, for Rust and Python. On SQLite, bytea is replaced by BLOB.

-- name: tables
CREATE TABLE IF NOT EXISTS covenant_barrier (
    key text COLLATE "C" PRIMARY KEY,
    saga_id text NOT NULL,
    time_ms bigint NOT NULL,                -- its last use, since 1970
    outcome bigint NOT NULL DEFAULT 0,      -- an ActionOutcome; 0 is the same as no row
    detail bytea NOT NULL DEFAULT '',       -- the result if it is DONE, otherwise the reason
    digest bytea,                           -- SHA-256 of the operation, if the handler was called
    undoes text NOT NULL DEFAULT '',
    accepted bigint NOT NULL DEFAULT 0,     -- 1: it is or was ACCEPTED
    undone bigint NOT NULL DEFAULT 0,       -- 1: it is answered CANCELLED
    unreported bigint NOT NULL DEFAULT 0);  -- 1: its completion waits; 2: the coordinator rejected it
CREATE INDEX IF NOT EXISTS covenant_barrier_unreported ON covenant_barrier (time_ms) WHERE unreported = 1;
CREATE TABLE IF NOT EXISTS covenant_barrier_id (
    one bigint PRIMARY KEY, service text NOT NULL, id text NOT NULL, flushes bigint NOT NULL);

-- name: identify
INSERT INTO covenant_barrier_id VALUES (1, $1, $2, 0) ON CONFLICT (one) DO UPDATE SET flushes = 0 RETURNING service, id;

-- name: lock
-- It writes even for a repeat, so the COMMIT also makes durable what was read.
INSERT INTO covenant_barrier (key, saga_id, time_ms) VALUES ($1, $2, $3)
ON CONFLICT (key) DO UPDATE SET time_ms = excluded.time_ms
RETURNING key, outcome, CAST(detail AS bytea), digest, undoes, accepted, undone;

-- name: start
-- UNKNOWN is only ever committed by a handler that commits by itself. It prevents a second effect.
UPDATE covenant_barrier SET outcome = 6, digest = $2, undoes = $3,
    detail = 'the handler committed the transaction itself, which it must not do; check its effect manually'
WHERE key = $1;

-- name: answer
UPDATE covenant_barrier SET outcome = $2, detail = $3, accepted = CASE WHEN $2 = 3 THEN 1 ELSE accepted END WHERE key = $1;

-- name: mark_undone
UPDATE covenant_barrier SET undone = 1 WHERE key = $1;

-- name: complete
UPDATE covenant_barrier SET outcome = $2, detail = $3, undone = 0, unreported = CASE WHEN saga_id = '' THEN 0 ELSE 1 END
WHERE key = $1;

-- name: unreported
SELECT key, outcome, detail, digest, undoes, accepted, undone FROM covenant_barrier
WHERE unreported = 1 ORDER BY time_ms LIMIT 64;

-- name: reported
UPDATE covenant_barrier SET unreported = $2, time_ms = $3 WHERE key = $1;

-- name: flush
-- A worker may have committed its completion without a sync. This later commit syncs the same log.
UPDATE covenant_barrier_id SET flushes = flushes + 1;

-- name: sqlite_settings
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
PRAGMA fullfsync = ON;
PRAGMA foreign_keys = ON;

-- name: history
-- The keys from $1 to below $2 that sort after $3. On SQLite the COLLATE clauses are removed, because it compares bytes anyway.
SELECT key, outcome, CAST(detail AS bytea), time_ms FROM covenant_barrier
WHERE key COLLATE "C" >= $1 AND key COLLATE "C" < $2 AND key COLLATE "C" > $3 AND outcome <> 0
ORDER BY key COLLATE "C" LIMIT $4;
