-- What the catalogs show to be wrong, one row for each finding: code, refused, what, why, fix.
-- $1: the tables; $2: the commands for each; $3: whether branches are prepared; $4: whether the WAL is flushed.
-- A table that does not exist yet has no findings. Nothing here needs a privilege.
WITH ours AS (
    SELECT c.oid, c.relpersistence, c.relreplident, n.nspname, c.relname, format('%I.%I', n.nspname, c.relname) AS name,
        string_to_array(wanted.commands, ' ') AS commands
    FROM unnest($1, $2) AS wanted (name, commands)
    JOIN pg_class c ON c.relname = regexp_replace(wanted.name, '.*[.]', '')::name
    JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE wanted.name = n.nspname || '.' || c.relname OR (wanted.name = c.relname AND pg_table_is_visible(c.oid))
), policies AS (
    SELECT polrelid, polpermissive, command,
        coalesce(pg_get_expr(polqual, polrelid), CASE WHEN polcmd = 'a' THEN 'true' END) = 'true'
            AND coalesce(pg_get_expr(polwithcheck, polrelid), 'true') = 'true' AS allows_all
    FROM ours JOIN pg_policy ON polrelid = ours.oid, unnest(commands) AS command
    WHERE polcmd::text IN ('*', translate(left(command, 1), 'SIUD', 'rawd'))
        AND EXISTS (SELECT FROM unnest(polroles) AS one WHERE CASE WHEN one = 0 THEN true ELSE pg_has_role(one, 'USAGE') END)
), me AS (
    SELECT oid, rolsuper FROM pg_roles WHERE rolname = current_user
)
SELECT 'unlogged', true, format('the table %s is unlogged', name), 'a crash empties it, and a standby has no copy of it',
    format('ALTER TABLE %s SET LOGGED', name)
FROM ours WHERE relpersistence = 'u'

UNION ALL
SELECT 'privilege', true, format('the role %I lacks %s on %s', current_user, string_agg(command, ', '), name),
    'Covenant runs these commands on the table', format('GRANT %s ON %s TO %I', string_agg(command, ', '), name, current_user)
FROM ours, unnest(commands) AS command
WHERE NOT CASE WHEN command = 'DELETE' THEN has_table_privilege(oid, command) ELSE has_any_column_privilege(oid, command) END
GROUP BY name

UNION ALL
SELECT 'privilege', true, format('the role %I may not call pg_logical_emit_message', current_user),
    'Covenant calls it to make earlier commits durable', format('GRANT EXECUTE ON FUNCTION %s TO %I', oid::regprocedure, current_user)
FROM pg_proc
WHERE $4 AND proname = 'pg_logical_emit_message' AND proargtypes[2] = 'text'::regtype AND NOT has_function_privilege(oid, 'EXECUTE')

UNION ALL
SELECT 'row_security', true, format('row-level security limits the role %I on %s', current_user, name),
    'rows would be missed or left unchanged, without an error',
    CASE WHEN is_restricted THEN format('ALTER TABLE %s DISABLE ROW LEVEL SECURITY', name)
        ELSE format('CREATE POLICY %I ON %s TO %I USING (true)', 'covenant_' || current_user, name, current_user) END
FROM ours, LATERAL (
    SELECT count(*) FILTER (WHERE NOT polpermissive AND allows_all IS NOT TRUE) > 0 AS is_restricted,
        count(DISTINCT command) FILTER (WHERE polpermissive AND allows_all) AS allowed
    FROM policies WHERE polrelid = ours.oid) AS found
WHERE row_security_active(oid) AND (is_restricted OR allowed < cardinality(commands))

UNION ALL
SELECT 'replica_identity', true, format('the table %s is in a publication and has no replica identity', name),
    'PostgreSQL refuses to update or delete its rows', format('ALTER TABLE %s REPLICA IDENTITY FULL', name)
FROM ours
-- CASE, because listing the tables of a publication is slow in a large database.
WHERE CASE WHEN relreplident = 'f' OR EXISTS (SELECT FROM pg_index WHERE indrelid = ours.oid
        AND (indisreplident OR (indisprimary AND relreplident = 'd'))) OR NOT commands && '{UPDATE,DELETE}' THEN false
    ELSE EXISTS (SELECT FROM pg_publication_tables JOIN pg_publication USING (pubname) WHERE schemaname = nspname AND tablename = relname
        AND ((pubdelete AND 'DELETE' = ANY (commands)) OR (pubupdate AND commands @> '{INSERT,UPDATE}'))) END

UNION ALL
SELECT 'subscription', true, format('the subscription %I writes to %s', subname, string_agg(name, ', ' ORDER BY name)),
    'these rows are copies from another database, so their work would be done twice', format('ALTER SUBSCRIPTION %I DISABLE', subname)
FROM ours JOIN pg_subscription_rel ON srrelid = ours.oid
-- By name, because PostgreSQL 13 shows pg_subscription.oid only to superusers.
JOIN (SELECT DISTINCT subid, subname FROM pg_stat_subscription) AS named ON subid = srsubid JOIN pg_subscription USING (subname)
WHERE subenabled AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database()) GROUP BY subname

UNION ALL
SELECT 'asynchronous_standby', false, 'the server has a standby, and synchronous_standby_names is empty',
    'a failover to it loses the newest commits, although they were confirmed or published',
    'ALTER SYSTEM SET synchronous_standby_names = ''*''; SELECT pg_reload_conf()'
WHERE current_setting('synchronous_standby_names') = '' AND EXISTS (SELECT FROM pg_stat_replication r
    WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = r.pid AND slot_type = 'logical'))

UNION ALL
SELECT 'login_role', false, format('branches are prepared by the login %I, and not by its role %s', current_user, owner::regrole),
    'another login of that role could not commit or roll them back', format('ALTER ROLE %I SET role = %s', current_user, owner::regrole)
FROM me, coalesce((SELECT nullif(nspowner, (SELECT oid FROM me)) FROM pg_namespace WHERE nspname = 'covenant'),
    (SELECT datdba FROM pg_database WHERE datname = current_database())) AS owner
WHERE $3 AND current_user = session_user AND NOT rolsuper AND owner <> me.oid AND pg_has_role(owner, 'MEMBER')

UNION ALL
SELECT DISTINCT 'branch_owner', false, format('a branch in doubt belongs to %s', coalesce('the role ' || owner, 'a role that was dropped')),
    'only that role, its members or a superuser can commit it or roll it back',
    CASE WHEN owner IS NULL THEN format('ALTER ROLE %I SUPERUSER /* until the branch has ended */', session_user)
        ELSE format('GRANT %I TO %I', owner, session_user) END
FROM me, pg_prepared_xacts
WHERE $3 AND database = current_database() AND gid LIKE 'covenant:%' AND NOT rolsuper AND pg_has_role(session_user, owner,
    CASE WHEN current_setting('server_version_num')::int4 < 160000 THEN 'MEMBER' ELSE 'SET' END) IS NOT TRUE
