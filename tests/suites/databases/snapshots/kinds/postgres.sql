-- Every kind of object that pg_dump writes, but for subscriptions, which a backup leaves out, and security labels, which need a
-- provider. A superuser runs it.
CREATE SCHEMA "Odd; Schema: x" AUTHORIZATION app;
CREATE EXTENSION btree_gist;
CREATE EXTENSION file_fdw;
CREATE FUNCTION second() RETURNS language_handler LANGUAGE c AS '$libdir/plpgsql', 'plpgsql_call_handler';
CREATE LANGUAGE second HANDLER second;
CREATE ACCESS METHOD heap2 TYPE TABLE HANDLER heap_tableam_handler;
CREATE COLLATION bytewise (locale = 'C');
CREATE CONVERSION western FOR 'LATIN1' TO 'UTF8' FROM iso8859_1_to_utf8;

CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE TYPE pair AS (a int, b text);
CREATE TYPE span AS RANGE (subtype = float8);
CREATE TYPE code;
CREATE FUNCTION code_in(cstring) RETURNS code LANGUAGE internal IMMUTABLE STRICT AS 'int4in';
CREATE FUNCTION code_out(code) RETURNS cstring LANGUAGE internal IMMUTABLE STRICT AS 'int4out';
CREATE TYPE code (input = code_in, output = code_out, like = int4);
CREATE CAST (code AS int) WITHOUT FUNCTION;
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TRANSFORM FOR int LANGUAGE sql (FROM SQL WITH FUNCTION prsd_lextype(internal), TO SQL WITH FUNCTION int4recv(internal));

CREATE FUNCTION same(int, int) RETURNS boolean LANGUAGE sql IMMUTABLE AS 'SELECT $1 = $2';
CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE FUNCTION ignore() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
CREATE PROCEDURE looks_like_a_dump() LANGUAGE plpgsql AS $$ BEGIN
--
-- Name: none; Type: EXTENSION; Schema: -; Owner: -; Tablespace: none
--
ALTER TABLE item OWNER TO nobody;
END $$;
CREATE AGGREGATE total(int) (sfunc = int4pl, stype = int);
CREATE OPERATOR === (function = same, leftarg = int, rightarg = int);
CREATE OPERATOR CLASS same_ops FOR TYPE int USING hash AS OPERATOR 1 ===, FUNCTION 1 hashint4(int);
CREATE TEXT SEARCH PARSER words (start = prsd_start, gettoken = prsd_nexttoken, end = prsd_end, lextypes = prsd_lextype);
CREATE TEXT SEARCH TEMPLATE plain (lexize = dsimple_lexize);
CREATE TEXT SEARCH DICTIONARY small (template = simple);
CREATE TEXT SEARCH CONFIGURATION search (copy = english);

CREATE FOREIGN DATA WRAPPER nowhere;
CREATE SERVER files FOREIGN DATA WRAPPER file_fdw;
CREATE USER MAPPING FOR app SERVER files;
CREATE FOREIGN TABLE far (n int) SERVER files OPTIONS (filename '/dev/null');

CREATE SEQUENCE ticket;
SELECT setval('ticket', 41);
CREATE TABLE item (
    id serial PRIMARY KEY, name text COLLATE bytewise UNIQUE, n positive CONSTRAINT "Few" CHECK (n < 9), mood mood, weight real,
    twice int GENERATED ALWAYS AS (2 * n) STORED, during span, EXCLUDE USING gist (id WITH =, during WITH &&));
INSERT INTO item (name, n, weight) VALUES (E'a\r\n😀', 1, 1.2345678), ('\.', 2, 'NaN');
ALTER TABLE item ADD CONSTRAINT later CHECK (n > 1) NOT VALID;
CREATE TABLE special (note text) INHERITS (item) USING heap2;
CREATE UNLOGGED TABLE line (id int GENERATED ALWAYS AS IDENTITY, item int REFERENCES item DEFERRABLE);
INSERT INTO line (item) VALUES (1);
CREATE TABLE typed OF pair;
CREATE TABLE "Odd; Schema: x"."two
""lines" AS VALUES ('--'), ('-- Name: a; Type: TABLE; Schema: b; Owner: c'), (''), ('\.');
CREATE UNIQUE INDEX lower_name ON item (lower(name)) WHERE n > 0;
CREATE STATISTICS together ON n, mood FROM item;
CREATE VIEW by_key AS SELECT id, name FROM item GROUP BY id;
CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM item;
CREATE MATERIALIZED VIEW unfilled AS SELECT 1 AS n WITH NO DATA;
CREATE RULE never AS ON DELETE TO typed DO INSTEAD NOTHING;
CREATE TRIGGER kept BEFORE INSERT ON item FOR EACH ROW EXECUTE FUNCTION keep();
CREATE CONSTRAINT TRIGGER checked AFTER INSERT ON line FOR EACH ROW EXECUTE FUNCTION keep();
CREATE EVENT TRIGGER dropped ON sql_drop EXECUTE FUNCTION ignore();
ALTER TABLE item ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON item TO app USING (n = 1);
CREATE PUBLICATION items FOR TABLE item;
COMMENT ON COLUMN item.n IS 'How many';
GRANT SELECT, UPDATE (n) ON item TO app;
ALTER DEFAULT PRIVILEGES GRANT SELECT ON SEQUENCES TO app;

CREATE TABLE day (n int PRIMARY KEY) PARTITION BY LIST (n);
DO $$ BEGIN
    IF current_setting('server_version_num')::int >= 150000 THEN
        EXECUTE 'CREATE PUBLICATION odd FOR TABLES IN SCHEMA "Odd; Schema: x"';
    END IF;
    FOR n IN 1..50 LOOP
        EXECUTE format('CREATE TABLE day%s PARTITION OF day FOR VALUES IN (%1$s); INSERT INTO day VALUES (%1$s)', n);
    END LOOP;
END $$;
-- One transaction cannot lock this many on a server with the smallest lock table.
SELECT count(lo_from_bytea(0, int4send(n))) FROM generate_series(1, 3000) n;
