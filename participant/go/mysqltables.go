package covenant

import (
	"cmp"
	"context"
	"database/sql"
	"regexp"
	"slices"
	"strings"

	"covenant.example/covenant.git/participant/go/internal/sqltext"
)

// This file finds changes to tables without transactions. MariaDB gives the same warning for them as for a temporary table.

// maxKeptBytes is the most bytes of statements that a branch keeps.
const maxKeptBytes = 256 << 10

// mySuspects lists the tables without transactions. An empty name says that this is MySQL, or that the session has had no
// temporary table.
const mySuspects = `SELECT '' /*M! FROM information_schema.session_status
	WHERE variable_name LIKE 'COM%TEMPORARY_TABLE' HAVING SUM(variable_value) = 0
	UNION ALL SELECT table_name FROM information_schema.tables JOIN information_schema.engines USING (engine)
	WHERE transactions <> 'YES' AND table_type <> 'TEMPORARY'
	AND table_schema NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys') */`

const myName = "(?:`[^`]+`|\"[^\"\\\\]+\"|[\\w$[:^ascii:]]+)"

var (
	myWord      = regexp.MustCompile(`[\w$[:^ascii:]]+`)
	myTemporary = regexp.MustCompile(`(?i)\bTEMPORARY[\s*/]+TABLE\b\s*(?:IF\s+(?:NOT\s+)?EXISTS\b\s*)?(` + myName + `(?:\.` + myName + `)?)`)
)

// keptStatements has the texts that a branch has run, apart from single SELECTs, up to maxKeptBytes.
type keptStatements struct {
	texts map[string]bool
	bytes int
	// hasTemporary says that temporary tables have explained a warning, and isHidden that texts may not name all used tables.
	hasTemporary, isHidden bool
}

func (k *keptStatements) add(query string) {
	if k.texts[query] || sqltext.FirstWord(query) == "SELECT" && !strings.Contains(query, ";") {
		return
	}
	if k.texts == nil {
		k.texts = map[string]bool{}
	}
	if k.bytes += len(query); k.bytes <= maxKeptBytes {
		k.texts[query] = true
	}
}

// suspect is called after the warning that a rollback was incomplete. isFound is false if temporary tables alone explain the
// warning. Otherwise table is one without transactions that the branch may have changed, or "" if none can be named.
func (k *keptStatements) suspect(ctx context.Context, conn *sql.Conn) (table string, isFound bool) {
	used := map[string]bool{}
	for text := range k.texts {
		for _, word := range myWord.FindAllString(strings.ToLower(text), -1) {
			used[word] = true
		}
	}
	k.isHidden = k.bytes > maxKeptBytes || used["call"] || used["execute"]
	if !k.isHidden && !used["temporary"] {
		return "", true
	}
	tables, err := conn.QueryContext(ctx, mySuspects)
	if err != nil {
		return "", true
	}
	isUnused := func(word string) bool { return !used[word] }
	for err == nil && !isFound && tables.Next() {
		err = tables.Scan(&table)
		isFound = k.isHidden || !slices.ContainsFunc(myWord.FindAllString(strings.ToLower(table), -1), isUnused)
	}
	if cmp.Or(err, tables.Close(), tables.Err()) != nil {
		return "", true
	}
	k.hasTemporary = !isFound
	return table, isFound
}

// checkTables returns an error with a partial effect if the last rollback has warned, and temporary tables do not explain that.
func (m *mysqlSession) checkTables(ctx context.Context, hasWarned bool) *Error {
	if !hasWarned {
		return nil
	}
	switch table, isFound := m.statements.suspect(ctx, m.lease.sql); {
	case !isFound:
		return nil
	case table != "":
		return partial("NOT_TRANSACTIONAL", "the table %s in %s has no transactions, and beside a temporary table MariaDB does not tell whether it was changed. Nothing else has taken effect; use InnoDB", table, m.name)
	}
	return partial("NOT_TRANSACTIONAL", "the transaction changed a table in %s that has no transactions, such as one of MyISAM. That change has taken effect, and nothing else has; use InnoDB", m.name)
}

// dropTemporaryTables runs between check and the prepare. MariaDB writes to freed memory if a temporary table is dropped while
// the branch is prepared.
func (m *mysqlSession) dropTemporaryTables(ctx context.Context) *Error {
	if !m.statements.hasTemporary {
		return nil
	}
	if m.statements.isHidden {
		return newError(ErrMisuse, "TEMPORARY_TABLE", "MariaDB cannot safely prepare a transaction that keeps a temporary table, and one in %s may be hidden in a procedure or among too many statements; create it with a statement of its own, or outside a global transaction", m.name)
	}
	for text := range m.statements.texts {
		for _, found := range myTemporary.FindAllStringSubmatch(text, -1) {
			if err := m.run(ctx, "DROP TEMPORARY TABLE IF EXISTS "+found[1]); err != nil {
				return m.explainOwn(err)
			}
		}
	}
	return nil
}

func (m *mysqlSession) hasWarned(ctx context.Context) (bool, error) {
	// The driver does not tell whether there are warnings.
	warnings, err := m.lease.sql.QueryContext(ctx, "SHOW WARNINGS")
	if err != nil {
		return false, err
	}
	found, err := readWarnings(warnings)
	return found, cmp.Or(err, warnings.Close(), warnings.Err())
}

func readWarnings(warnings *sql.Rows) (found bool, err error) {
	for err == nil && warnings.Next() {
		var level, message string
		var number int
		err = warnings.Scan(&level, &number, &message)
		found = found || number == myNotRolledBack
	}
	return found, err
}
