package covenant

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"covenant.example/covenant.git/participant/go/internal/sqltext"
)

// This file reads the settings by which an application may choose its tenant. docs/reference/frameworks.md lists them.

const (
	maxVariables = 256
	// catalogAge is how long the names from the catalog are used before it is read again.
	catalogAge = time.Minute

	cureForTenants = "use a transaction for each tenant, qualified names, or one connection"

	// pgWithoutHidden gives a clause that puts an empty table in the place of each catalog that the role may not read.
	pgWithoutHidden = `SELECT coalesce('WITH ' || string_agg(t || ' AS (SELECT (NULL::' || t || ').*)', ', '), '')
FROM unnest('{pg_proc,pg_policy,pg_attrdef,pg_rewrite}'::text[]) t WHERE NOT has_table_privilege(t, 'SELECT')`
	// pgCatalog reads the constants of stored trees, because pg_get_expr would wait for the lock of each table.
	// 2077 and 3294 are the fixed ids of current_setting, and those of an application's own objects begin at 16384.
	pgCatalog = `SELECT string_agg(DISTINCT found[1], ' ') FROM (SELECT prosrc FROM pg_proc WHERE oid >= 16384
UNION SELECT 'current_setting(''' || (SELECT string_agg(chr(code::int), '' ORDER BY at)
FROM unnest(string_to_array(bytes, ' ')) WITH ORDINALITY u (code, at) WHERE at > 4 AND code::int BETWEEN 32 AND 126) || ''''
FROM (SELECT DISTINCT (regexp_matches(tree, ':funcid (?:2077|3294) [^[]*[[] ([-0-9 ]+) []]', 'g'))[1]
FROM (SELECT concat(polqual, polwithcheck) FROM pg_policy UNION ALL SELECT adbin::text FROM pg_attrdef
UNION ALL SELECT ev_action::text FROM pg_rewrite WHERE oid >= 16384
UNION ALL SELECT to_jsonb(p) ->> 'prosqlbody' FROM pg_proc p WHERE oid >= 16384 AND prosrc = '') t (tree)) b (bytes)) s (text),
regexp_matches(text, '(?:current_setting|set_config) *[(][[:space:]]*''(` + dottedName + `)''', 'gi') found`
	pgSets = `set_config|(^|[^a-z_])SET +(LOCAL|SESSION|ROLE|SCHEMA|search_path|[a-z_]+[.])`
	// pgSetters finds the functions that change settings, or call one that does.
	pgSetters = `SELECT coalesce(json_object_agg(name, is_lasting), '{}')::text FROM (WITH RECURSIVE setter (name, is_lasting) AS (
SELECT lower(proname), prosrc !~* 'SET +LOCAL|, *(true|''t'') *[)]' FROM pg_proc WHERE oid >= 16384 AND prosrc ~* '` + pgSets + `'
AND pronamespace::regnamespace::text <> 'covenant_agent'
UNION SELECT lower(proname), is_lasting FROM pg_proc, setter WHERE oid >= 16384 AND strpos(lower(prosrc), name || '(') > 0)
SELECT name, bool_and(is_lasting) AS is_lasting FROM setter GROUP BY 1) found`
	pgReadSettings = `SELECT json_object_agg(name, encode(convert_to(setting, 'UTF8'), 'hex'))::text FROM (
SELECT lower(name) AS name, setting FROM pg_settings WHERE source IN ('session', 'client')
AND name !~ '^(transaction_.*|trace_notify|client_min_messages|` + notCompared + `)$|[.]'
UNION ALL SELECT 'role', current_user::text WHERE current_user <> session_user
UNION ALL VALUES ('login', session_user::text), ('database', current_database()::text)
UNION ALL SELECT name, current_setting(name, true) FROM unnest('{%s}'::text[]) name WHERE current_setting(name, true) <> '') s`
	pgHasDeferredTriggers = `SELECT coalesce(max(tgname::text), '') FROM pg_trigger JOIN pg_locks ON relation = tgrelid AND pid = pg_backend_pid()
AND mode = 'RowExclusiveLock' WHERE tgdeferrable AND NOT tgisinternal AND tgenabled <> 'D'`

	// A condition outside this UNION fails with error 3566 in MySQL 8.0.30.
	myCatalog = `SELECT IFNULL(JSON_ARRAYAGG(JSON_ARRAY(n, t)), '[]') FROM (SELECT routine_name AS n, routine_definition AS t
FROM information_schema.routines WHERE routine_schema = DATABASE() AND routine_definition LIKE '%@%' UNION ALL SELECT '', action_statement
FROM information_schema.triggers WHERE event_object_schema = DATABASE() AND action_statement LIKE '%@%') s`
	myReadSettings = `'database', HEX(DATABASE()), 'role', HEX(NULLIF(CURRENT_ROLE(), 'NONE')),
'time_zone', HEX(NULLIF(@@session.time_zone, @@global.time_zone)), 'sql_mode', HEX(NULLIF(@@session.sql_mode, @@global.sql_mode))`
)

var (
	pgSetsForm = regexp.MustCompile("(?i)" + pgSets)
	mySetsForm = regexp.MustCompile(`(?i)\b(?:SET|INTO)\s+@|:=`)
	wordForm   = regexp.MustCompile(`\w+`)
	// safeVariableForm matches the names that an application may make up, and that need no quotes.
	safeVariableForm = regexp.MustCompile(`^(?:@\w+|[\pL\w$]+(?:\.[\pL\w$]+)+)$`)
)

// settings have each value by name, in quotes. An empty value stands for the default. A variable has no entry only if its name
// was not known at the reading.
type settings map[string]string

func (s settings) shown(name string) string {
	if value := s[name]; len(value) > 102 {
		return strings.ToValidUTF8(value[:101], "") + "'"
	}
	return cmp.Or(s[name], "the default")
}

// difference returns the sorted names on which two readings disagree.
func (s settings) difference(other settings) (names []string) {
	both := maps.Clone(s)
	maps.Copy(both, other)
	for _, name := range slices.Sorted(maps.Keys(both)) {
		one, isInOne := s[name]
		two, isInTwo := other[name]
		if one != two && (isInOne && isInTwo || !safeVariableForm.MatchString(name)) {
			names = append(names, name)
		}
	}
	return names
}

// A server knows the variables that an application uses in one database, and the functions that set some.
type server struct {
	mu        sync.Mutex
	variables []string
	// setters says of each function that changes settings whether it does so lastingly. An empty name stands for hidden ones.
	setters   map[string]bool
	catalogAt time.Time
}

// add remembers the variables among some names, and returns all that are known, oldest first.
func (v *server) add(names ...string) []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, name := range names {
		name = strings.ToLower(name)
		isOurs := strings.HasPrefix(name, "covenant.") || strings.HasPrefix(name, "@covenant_")
		if !isOurs && len(v.variables) < maxVariables && !slices.Contains(v.variables, name) && safeVariableForm.MatchString(name) {
			v.variables = append(v.variables, name)
		}
	}
	return v.variables
}

func (v *server) catalog() (setters map[string]bool, isFresh bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.setters, time.Since(v.catalogAt) < catalogAge
}

// isSetter reports whether a function, or the text of a DO, is known to change a setting.
func (v *server) isSetter(function string) bool {
	setters, _ := v.catalog()
	isNamed := func(name string) bool { _, ok := setters[name]; return ok }
	return isNamed("") || slices.ContainsFunc(wordForm.FindAllString(function, -1), isNamed) || pgSetsForm.MatchString(function)
}

func askPostgres(ctx context.Context, l lease, text string) (string, error) {
	return (&postgresSession{branch: &branch{lease: l}}).ask(ctx, pgSQL(text))
}

// readCatalog learns the variables and the functions that set some, unless they are known.
func (p Pool) readCatalog(ctx context.Context, l lease) error {
	v, setters := p.server, map[string]bool{}
	if _, isFresh := v.catalog(); isFresh {
		return nil
	}
	if p.isMySQL {
		var text []byte
		var routines [][2]string
		err := l.sql.QueryRowContext(ctx, myCatalog).Scan(&text)
		if err = cmp.Or(err, json.Unmarshal(text, &routines)); err != nil {
			return err
		}
		for _, one := range routines {
			if v.add(matches(userVariableForm, sqltext.BareMySQL(one[1]))...); one[0] != "" && mySetsForm.MatchString(one[1]) {
				setters[strings.ToLower(one[0])] = true
			}
		}
	} else {
		hidden, err := askPostgres(ctx, l, pgWithoutHidden)
		names, found := "", `{"": false}`
		if err == nil {
			names, err = askPostgres(ctx, l, "SELECT * FROM ("+hidden+" "+pgCatalog+") names")
		}
		if err == nil && !strings.Contains(hidden, "pg_proc") {
			found, err = askPostgres(ctx, l, pgSetters)
		}
		if err = cmp.Or(err, json.Unmarshal([]byte(found), &setters)); err != nil {
			return err
		}
		v.add(strings.Fields(names)...)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.setters, v.catalogAt = setters, time.Now()
	return nil
}

// readSettings returns the settings of a connection. In PostgreSQL, its query takes the snapshot of an open transaction.
func (p Pool) readSettings(ctx context.Context, l lease) (_ settings, err error) {
	if err := p.readCatalog(ctx, l); err != nil {
		return nil, err
	}
	variables, found, text := p.server.add(), settings{}, ""
	query := myReadSettings
	for _, name := range variables {
		found[name], query = "", query+", '"+name+"', HEX(CONCAT("+name+"))"
	}
	if p.isMySQL {
		err = l.sql.QueryRowContext(ctx, "SELECT JSON_OBJECT("+query+")").Scan(&text)
	} else {
		text, err = askPostgres(ctx, l, fmt.Sprintf(pgReadSettings, strings.Join(variables, ",")))
	}
	var values map[string]*string
	err = cmp.Or(err, json.Unmarshal([]byte(text), &values))
	for name, digits := range values {
		if digits != nil {
			value, _ := hex.DecodeString(*digits) // The server has encoded it.
			found[name] = "'" + string(value) + "'"
		}
	}
	return found, err
}

func otherSettings(database, why, cure string) *Error {
	return newError(ErrMisuse, "OTHER_SETTINGS", "a transaction has one session in %s, where %s; %s", database, why, cure)
}

func (s *sharing) refusal(format string, args ...any) *Error {
	return otherSettings(s.name, fmt.Sprintf(format, args...), cureForTenants)
}

// unread is the error for a question about the settings that has failed, or nil.
func (s *sharing) unread(ctx context.Context, cause error) *Error {
	if cause == nil {
		return nil
	} else if s.isBroken = true; ctx.Err() != nil {
		return swallowed(s.name, cause)
	} else if !s.session.isServerError(cause) {
		return unreachable(s.name, cause)
	}
	return s.refusal("the settings cannot be read (%v)", cause).from(cause)
}

// canAsk reports whether the settings can be read now. That is not so in SQLite, or in a failed transaction of PostgreSQL.
func (s *sharing) canAsk() bool {
	_, isMySQL := s.session.(*mysqlSession)
	_, isPostgres := s.session.(*postgresSession)
	return isMySQL || isPostgres && s.session.failure() == nil
}

func (s *sharing) read(ctx context.Context) (settings, *Error) {
	now, err := s.pool.readSettings(ctx, s.lease)
	return now, s.unread(ctx, err)
}

// compare refuses a session whose settings are not the right ones.
func (s *sharing) compare(ctx context.Context, right settings, whose string, isExcused func(string) bool) *Error {
	now, err := s.read(ctx)
	if err != nil {
		return err
	} else if names := slices.DeleteFunc(now.difference(right), isExcused); len(names) > 0 {
		return s.refusal("%s is %s, but %s %s", names[0], now.shown(names[0]), whose, right.shown(names[0]))
	}
	return nil
}

// foreign is the error for a change on which the session and a seat disagree. For a call, it shows what may choose a tenant.
func (s *sharing) foreign(ctx context.Context, c *change, own string) *Error {
	now, err := s.read(ctx)
	var state []string
	for _, name := range slices.Sorted(maps.Keys(now)) {
		if c.isOpaque() && now[name] != "" && (name == "role" || name == "search_path" || safeVariableForm.MatchString(name)) {
			state = append(state, name+" is "+now.shown(name))
		}
	}
	shown := cmp.Or(strings.Join(state, " and "), c.name+" is "+now.shown(c.name))
	return cmp.Or(err, s.refusal("%.400s from other work, but this connection %.400s", shown, own))
}
