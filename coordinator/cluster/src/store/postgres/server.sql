-- Names this copy of the log, as DATABASE/TIMELINE. It fails on a server that is no longer the primary.
CREATE OR REPLACE FUNCTION covenant_log.server() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    -- Neon keeps PostgreSQL's timeline through a restore, and changes its own.
    timeline text := coalesce(current_setting('neon.timeline_id', true), '');
BEGIN
    IF current_setting('transaction_read_only')::boolean THEN
        RAISE 'the server is read-only' USING ERRCODE = 'read_only_sql_transaction';
    END IF;
    -- A dump adds each table's key after its rows.
    IF to_regclass('covenant_log.document_pkey') IS NULL OR to_regclass('covenant_log.batch_pkey') IS NULL
        OR to_regclass('covenant_log.value_pkey') IS NULL THEN
        RAISE 'the tables of the log are incomplete, as while a dump is loaded';
    END IF;
    IF timeline = '' THEN
        BEGIN
            -- The control file has the timeline only after a checkpoint.
            timeline := left(pg_walfile_name(pg_current_wal_lsn()), 8);
        EXCEPTION WHEN object_not_in_prerequisite_state OR feature_not_supported THEN
            -- Aurora has no WAL files, and keeps its storage through a failover.
        END;
    END IF;
    RETURN format('%s.%s.%s/%s', (pg_control_system()).system_identifier,
        (SELECT oid FROM pg_database WHERE datname = current_database()), 'covenant_log.document'::regclass::oid, timeline);
END $$;
