-- The coordinator's log, format 1. It runs as one transaction, together with server.sql.
SET LOCAL synchronous_commit = on;

-- An administrator may have made the schema for a login that cannot create one.
DO $$ BEGIN
    IF to_regnamespace('covenant_log') IS NULL THEN
        CREATE SCHEMA covenant_log;
    END IF;
END $$;

-- Writers lock one of these rows, and never change it. A lock leaves no old version behind, and its commit still waits
-- for the synchronous standbys.
CREATE TABLE covenant_log.part (name text PRIMARY KEY);
INSERT INTO covenant_log.part VALUES ('state'), ('members');

-- The keys of each part, as {"KEY": {"value": TEXT, "revision": NUMBER}}. The revision is in the primary key, so the
-- newest row is found at once, however many old ones a prepared transaction keeps from being vacuumed.
CREATE TABLE covenant_log.document (
    part text,
    revision bigint,
    entries jsonb NOT NULL,
    PRIMARY KEY (part, revision)
) WITH (vacuum_truncate = false);
INSERT INTO covenant_log.document SELECT name, 0, '{}' FROM covenant_log.part;

-- The recent log.
CREATE TABLE covenant_log.batch (position bigint PRIMARY KEY, bytes bytea NOT NULL) WITH (vacuum_truncate = false);
ALTER TABLE covenant_log.batch ALTER bytes SET STORAGE EXTERNAL;

-- The journal's values, for all batches that have been deleted.
CREATE TABLE covenant_log.value (key bytea PRIMARY KEY, bytes bytea NOT NULL) WITH (vacuum_truncate = false);

-- STABLE makes it read one snapshot. Otherwise the batches could seem to go beyond the head.
CREATE FUNCTION covenant_log.read(wanted text, batches_from bigint DEFAULT 0, batches_to bigint DEFAULT 0)
RETURNS TABLE (kind text, content text) LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_sort = off SET jit = off AS $$
BEGIN
    RETURN QUERY SELECT 'server', covenant_log.server();
    RETURN QUERY SELECT 'started', extract(epoch FROM pg_postmaster_start_time())::text;
    RETURN QUERY SELECT 'keys', entries::text FROM covenant_log.document WHERE part = wanted ORDER BY revision DESC LIMIT 1;
    IF batches_from < batches_to THEN
        RETURN QUERY SELECT 'batch', encode(bytes, 'hex') FROM covenant_log.batch
            WHERE position >= batches_from AND position < batches_to ORDER BY position;
    END IF;
END $$;

-- Makes all changes if all conditions hold, and none otherwise. The caller learns which by reading.
CREATE FUNCTION covenant_log.write(
    wanted text,
    at_server text DEFAULT NULL, expected jsonb DEFAULT '{}', absent text[] DEFAULT '{}', reaches bigint DEFAULT 0,
    clears boolean DEFAULT false, puts jsonb DEFAULT '{}', deletes text[] DEFAULT '{}',
    batch_at bigint DEFAULT NULL, new_batch bytea DEFAULT NULL, trim_from bigint DEFAULT 0, trim_to bigint DEFAULT 0,
    fold_keys bytea[] DEFAULT '{}', fold_values bytea[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    last bigint;
    stored jsonb;
BEGIN
    PERFORM FROM covenant_log.part WHERE name = wanted FOR UPDATE;
    IF NOT FOUND THEN
        RAISE 'the table covenant_log.part has lost a row';
    END IF;
    IF puts = '{}' AND deletes = '{}' THEN
        RETURN;
    END IF;
    SELECT revision, entries INTO STRICT last, stored FROM covenant_log.document
        WHERE part = wanted ORDER BY revision DESC LIMIT 1;
    IF NOT stored @> expected OR stored ?| absent OR at_server <> covenant_log.server() THEN
        RETURN;
    END IF;
    IF reaches > 0 AND ((stored #>> '{state:head,value}')::jsonb ->> 'offset')::bigint < reaches THEN
        RETURN;
    END IF;
    -- Only 0.1.6 asks for this.
    IF clears THEN
        TRUNCATE covenant_log.batch, covenant_log.value;
    END IF;
    IF new_batch IS NOT NULL THEN
        INSERT INTO covenant_log.batch VALUES (batch_at, new_batch);
    END IF;
    IF trim_from < trim_to THEN
        DELETE FROM covenant_log.batch WHERE position >= trim_from AND position < trim_to;
        DELETE FROM covenant_log.value WHERE key = ANY (fold_keys);
        INSERT INTO covenant_log.value SELECT * FROM unnest(fold_keys, fold_values) AS one (key, bytes) WHERE bytes IS NOT NULL;
    END IF;
    IF wanted = 'state' THEN
        puts := puts || jsonb_build_object('state:synchronous', (current_setting('synchronous_standby_names') <> '')::text);
    END IF;
    UPDATE covenant_log.document
        SET revision = last + 1, entries = (stored - deletes) || (
            SELECT coalesce(jsonb_object_agg(key, jsonb_build_object('value', value, 'revision', last + 1)), '{}')
            FROM jsonb_each(puts))
        WHERE part = wanted AND revision = last;
END $$;
