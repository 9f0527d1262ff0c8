package covenant

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

// This file reads and writes the settings by which an application may choose its tenant. docs/reference/frameworks.md lists them.
// Every value comes from the server. A text tells only when to ask, how long a change lasts, and the names of variables.

const (
	maxVariables = 256
	// catalogAge is how long the names from the catalog are used before it is read again.
	catalogAge = time.Minute

	dottedName = `[a-z_][a-z0-9_]*(?:[.][a-z_][a-z0-9_]*)+`
	// notCompared are set by the transaction itself, or by the driver.
	notCompared = "lock_timeout|statement_timeout|idle_in_transaction_session_timeout|application_name|client_encoding"

	// pgWithoutHidden gives a clause that puts an empty table in the place of each catalog that the role may not read.
	pgWithoutHidden = `SELECT coalesce('WITH ' || string_agg(t || ' AS (SELECT (NULL::' || t || ').*)', ', '), '')
FROM unnest('{pg_proc,pg_policy,pg_attrdef,pg_rewrite}'::text[]) t WHERE NOT has_table_privilege(t, 'SELECT')`
	// pgStrongerRole switches to another role if the login has all rights of the current one. A login inherits the rights of its
	// roles, but not the status of a superuser.
	pgStrongerRole = `CASE WHEN current_setting('is_superuser') = 'off' AND pg_has_role(session_user, current_user, 'USAGE') THEN set_config('role', %s, true) END`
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
	pgReadSettings = `SELECT json_object_agg(name, encode(convert_to(setting, 'UTF8'), 'hex'))::text FROM (
SELECT name, setting FROM pg_settings WHERE source IN ('session', 'client') AND name !~ '^(transaction_|` + notCompared + `)|[.]'
UNION ALL VALUES ('role', current_user::text), ('database', current_database()::text)
UNION ALL SELECT name, coalesce(current_setting(name, true), '') FROM unnest($1::text[]) name) s`

	// A condition outside this UNION fails with error 3566 in MySQL 8.0.30.
	myCatalog = `SELECT JSON_ARRAYAGG(t) FROM (SELECT routine_definition AS t FROM information_schema.routines
WHERE routine_schema = DATABASE() AND routine_definition LIKE '%@%' UNION ALL SELECT action_statement
FROM information_schema.triggers WHERE event_object_schema = DATABASE() AND action_statement LIKE '%@%') s`
	myReadSettings = "SELECT CONCAT('`', REPLACE(DATABASE(), '`', '``'), '`'), " +
		"IFNULL(/*M! CONCAT('`', REPLACE( */ CURRENT_ROLE() /*M! , '`', '``'), '`') */, 'NONE'), QUOTE(@@session.time_zone), QUOTE(@@session.sql_mode)"
)

var (
	variableForm     = regexp.MustCompile(`(?i)\b(?:(?:SET|RESET|SHOW)\s+(?:(?:LOCAL|SESSION)\s+)?|(?:set_config|current_setting)\s*\(\s*')(` + dottedName + `)`)
	userVariableForm = regexp.MustCompile(`(?:^|[^@\w])(@\w{1,64})\b`)
	targetForm       = regexp.MustCompile(`(?i)\b(?:(?:RE)?SET\s+(?:(?:LOCAL|SESSION)\s+)?|set_config\s*\(\s*')([\w.]+)`)
	ignoredForm      = regexp.MustCompile(`(?i)\b(?:transaction|constraints|characteristics|statement|` + notCompared + `)\b`)
	lastingCallForm  = regexp.MustCompile(`(?i),\s*(?:false|'f'|'false')\s*\)`)
	builtInForm      = regexp.MustCompile(`(?i)^(?:pg_.*|current_.*|count|min|max|sum|avg|coalesce|exists|now|nextval)$`)
	parameterForm    = regexp.MustCompile(`\$\d|@\w`)
	numberForm       = regexp.MustCompile(`^-?\d+(\.\d+)?$`)
)

// settings have each value by name, as an expression of SQL. An empty value stands for the default. A variable has no entry only
// if its name was not known at the reading.
type settings map[string]string

func isVariable(name string) bool {
	return strings.ContainsAny(name, ".@")
}

// changesTo is what must be written to get from s to next.
func (s settings) changesTo(next settings) settings {
	changes := settings{}
	for _, names := range []settings{s, next} {
		for name := range names {
			if s[name] != next[name] && (!isVariable(name) || s[name] != "" && next[name] != "") {
				changes[name] = next[name]
			}
		}
	}
	return changes
}

func (s settings) with(changes settings) settings {
	both := maps.Clone(s)
	maps.Copy(both, changes)
	return both
}

// A settingKind is what a statement may do to the settings.
type settingKind int

const (
	setsNothing settingKind = iota
	// setsUnseen is the call of a function, which may set something that the text does not show.
	setsUnseen
	setsLocally
	setsLastingly
)

func settingKindOf(text string, isMySQL bool) (kind settingKind) {
	first := firstWord(text)
	if first == "SET" || first == "RESET" || first == "USE" || !isMySQL && strings.Contains(text, ";") {
		for words := range statementsIn(text, false) {
			if len(words) < 2 || !slices.Contains([]string{"SET", "RESET", "USE"}, words[0]) || ignoredForm.MatchString(strings.Join(words, " ")) {
				continue
			}
			if kind = max(kind, setsLocally); isMySQL || words[1] != "LOCAL" {
				kind = setsLastingly
			}
		}
	}
	switch {
	case isMySQL && kind != setsNothing && isAboutLastStatement(text):
		return setsNothing
	case isMySQL:
	case mentions(text, "set_config") && lastingCallForm.MatchString(text):
		return setsLastingly
	case mentions(text, "set_config"):
		return max(kind, setsLocally)
	case first == "CALL" || first == "DO" || first == "SELECT" && beginsWithCall(text):
		return max(kind, setsUnseen)
	}
	return kind
}

// isAboutLastStatement reports whether a text for MySQL asks about the previous statement, so that no reading may precede it.
func isAboutLastStatement(text string) bool {
	return mentions(text, "row_count") || mentions(text, "found_rows")
}

// isRepeatable reports whether a text for PostgreSQL has only SET, RESET and SAVEPOINT, without arguments.
func isRepeatable(text string) bool {
	for words := range statementsIn(text, false) {
		if !slices.Contains([]string{"SET", "RESET", "SAVEPOINT"}, words[0]) {
			return false
		}
	}
	return text != "" && !parameterForm.MatchString(text)
}

// onlySets reports whether a text can be repeated, because it does nothing but give settings constant values.
func onlySets(text string) bool {
	for words := range statementsIn(text, false) {
		if !slices.Contains([]string{"SET", "RESET", "USE"}, words[0]) && (words[0] != "SELECT" || !mentions(text, "set_config")) {
			return false
		}
	}
	bare := strings.ToLower(bareMySQL(text))
	return strings.Count(bare, "(") == strings.Count(bare, "set_config") && strings.Count(strings.ReplaceAll(bare, "@@", "@"), "@") <= strings.Count(bare, "=")
}

// beginsWithCall reports whether a query is SELECT f(...) or SELECT * FROM f(...), with a function of the application.
func beginsWithCall(query string) bool {
	_, rest := nextToken(query, false)
	name, rest := nextToken(rest, false)
	if name == "*" {
		_, rest = nextToken(rest, false)
		name, rest = nextToken(rest, false)
	}
	after, rest := nextToken(rest, false)
	if after == "." {
		name, rest = nextToken(rest, false)
		after, _ = nextToken(rest, false)
	}
	return after == "(" && !builtInForm.MatchString(name)
}

// variables are the names of the settings that an application has made up in one database. PostgreSQL does not list them.
type variables struct {
	mu        sync.Mutex
	names     []string
	catalogAt time.Time
}

// add remembers names, and returns all that are known, oldest first.
func (v *variables) add(names ...string) []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, name := range names {
		name = strings.ToLower(name)
		isOurs := strings.HasPrefix(name, "covenant.") || strings.HasPrefix(name, "@covenant_")
		if !isOurs && len(v.names) < maxVariables && !slices.Contains(v.names, name) {
			v.names = append(v.names, name)
		}
	}
	return v.names
}

func matches(form *regexp.Regexp, text string) (found []string) {
	for _, match := range form.FindAllStringSubmatch(strings.ReplaceAll(text, `"`, ""), -1) {
		found = append(found, match[1])
	}
	return found
}

// learn remembers the variables that a statement of the application names, and returns what it may do to the settings.
func (p Pool) learn(text string) settingKind {
	kind := settingKindOf(text, p.isMySQL)
	if p.isMySQL && strings.Contains(text, "@") {
		p.variables.add(matches(userVariableForm, bareMySQL(text))...)
	} else if !p.isMySQL && (kind != setsNothing || mentions(text, "current_setting") || firstWord(text) == "SHOW") {
		p.variables.add(matches(variableForm, text)...)
	}
	return kind
}

// isComplete reports whether a reading has all variables that are known now.
func (p Pool) isComplete(s settings) bool {
	names := p.variables.add()
	return len(names) == 0 || s[names[len(names)-1]] != ""
}

func askPostgres(ctx context.Context, l lease, text string, values ...string) (string, error) {
	return (&postgresSession{branch: &branch{lease: l}}).ask(ctx, pgSQL(text, values...))
}

func (p Pool) readCatalog(ctx context.Context, l lease) (err error) {
	v := p.variables
	v.mu.Lock()
	isFresh := time.Since(v.catalogAt) < catalogAge
	v.mu.Unlock()
	var found sql.NullString
	switch {
	case isFresh:
		return nil
	case p.isMySQL:
		err = l.sql.QueryRowContext(ctx, myCatalog).Scan(&found)
		v.add(matches(userVariableForm, strings.NewReplacer(`\n`, " ", `\t`, " ").Replace(found.String))...)
	default:
		if found.String, err = askPostgres(ctx, l, pgWithoutHidden); err == nil {
			found.String, err = askPostgres(ctx, l, "SELECT * FROM ("+found.String+" "+pgCatalog+") names")
		}
		v.add(strings.Fields(found.String)...)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if err == nil {
		v.catalogAt = time.Now()
	}
	return err
}

// readSettings returns the settings of a connection. In PostgreSQL, its query takes the snapshot of an open transaction.
func (p Pool) readSettings(ctx context.Context, l lease) (found settings, _ error) {
	if err := p.readCatalog(ctx, l); err != nil {
		return nil, err
	}
	if p.isMySQL {
		return readMySQL(ctx, l.sql, p.variables.add())
	}
	text, err := askPostgres(ctx, l, pgReadSettings, "{"+strings.Join(p.variables.add(), ",")+"}")
	err = cmp.Or(err, json.Unmarshal([]byte(text), &found))
	for name, digits := range found {
		if found[name] = "convert_from(decode('" + digits + "', 'hex'), 'UTF8')"; digits == "" {
			// The setting of an extension is empty until that is loaded, and must then get its default.
			found[name] = "(SELECT '' WHERE NOT EXISTS (SELECT FROM pg_settings WHERE name = '" + name + "' AND vartype <> 'string'))"
		}
	}
	return found, err
}

func readMySQL(ctx context.Context, conn *sql.Conn, variables []string) (settings, error) {
	columns, names := []string{myReadSettings}, append([]string{"database", "role", "time_zone", "sql_mode"}, variables...)
	for _, name := range variables {
		columns = append(columns, fmt.Sprintf("CONCAT(HEX(CONCAT(%s)), ' ', COLLATION(%[1]s))", name))
	}
	values, targets, found := make([]sql.NullString, len(names)), make([]any, len(names)), settings{}
	for i := range values {
		targets[i] = &values[i]
	}
	err := conn.QueryRowContext(ctx, strings.Join(columns, ", ")).Scan(targets...)
	for i, name := range names {
		if found[name] = cmp.Or(values[i].String, "NULL"); isVariable(name) && values[i].Valid {
			digits, collation, _ := strings.Cut(values[i].String, " ")
			charset, _, _ := strings.Cut(collation, "_")
			found[name] = fmt.Sprintf("_%s X'%s' COLLATE `%s`", charset, digits, collation)
			if text, err := hex.DecodeString(digits); err == nil && collation == "binary" && numberForm.Match(text) {
				found[name] = string(text)
			}
		}
	}
	return found, err
}

// writeSettings applies changes to a connection. In PostgreSQL they end with the transaction, and a change of "database" fails.
// In MySQL they last, and the role is set first, because it decides which databases may be used.
func (p Pool) writeSettings(ctx context.Context, l lease, changes settings) error {
	var parts []string
	role := "role"
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		switch value := cmp.Or(changes[name], "NULL"); {
		case !p.isMySQL && name == "role":
			role = "coalesce(nullif(" + value + ", session_user::text), 'none')"
		case !p.isMySQL:
			parts = slices.Insert(parts, 0, "set_config('"+name+"', "+value+", true)")
		case name == "role":
			parts = slices.Insert(parts, 0, "SET ROLE "+value)
		case name == "database":
			parts = append(parts, "USE "+value)
		default:
			parts = append(parts, "SET "+name+" = "+value)
		}
	}
	if !p.isMySQL {
		if len(parts) > 0 {
			parts = slices.Insert(parts, 0, fmt.Sprintf(pgStrongerRole, role), fmt.Sprintf(pgStrongerRole, "'none'"))
		}
		parts = append(parts, "set_config('role', "+role+", true)")
		_, err := askPostgres(ctx, l, "SELECT concat("+strings.Join(parts, ", ")+") FROM (SELECT current_setting('role') AS role OFFSET 0) before")
		return err
	}
	for _, part := range parts {
		if _, err := l.sql.ExecContext(ctx, part); err != nil {
			return err
		}
	}
	return nil
}
