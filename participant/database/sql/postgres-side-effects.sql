-- What the agent's tables and the branches would do to the server's other users: code, what, why, fix.
SELECT 'publication', format('the publication %I is for all tables, and so includes the agent''s', pubname),
    'a subscriber that lacks them stops, and its slot then keeps all WAL',
    '/* right after the agent''s first start, create them on each subscriber: '
        'pg_dump --schema-only --no-owner --schema covenant_agent URL | psql SUBSCRIBER */'
FROM pg_publication WHERE puballtables

UNION ALL
SELECT 'partial_subscription', 'this database subscribes to tables, but not to all those of an agent',
    'if it is to replace its publisher, it would lack that one''s identity and used keys',
    '/* for a move, publish FOR ALL TABLES, as in docs/operating/tasks.md; otherwise nothing is needed */'
FROM pg_subscription_rel s JOIN pg_class c ON c.oid = srrelid JOIN pg_namespace n ON n.oid = relnamespace
HAVING count(*) > 0 AND count(*) FILTER (WHERE nspname = 'covenant_agent') < 5

UNION ALL
SELECT 'track_utility', 'pg_stat_statements.track_utility = on',
    'every prepared transaction adds two entries to pg_stat_statements, and these push out those of your own queries',
    'ALTER SYSTEM SET pg_stat_statements.track_utility = off; SELECT pg_reload_conf()'
WHERE current_setting('pg_stat_statements.track_utility', true) = 'on' AND current_setting('server_version_num')::int4 < 170000
