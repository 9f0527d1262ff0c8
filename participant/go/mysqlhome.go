package covenant

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
)

// This file finds the agent's tables while a connection has selected the database of a tenant.

// A home is what is known about the MySQL database that has the agent's tables.
type home struct {
	// name is nil until findHome has found the database, which it seeks only after the tables were missing in the selected one.
	name atomic.Pointer[string]
	// hasUse says that the application has sent USE.
	hasUse atomic.Bool
}

func tableIn(database, table string) string {
	if database == "" {
		return "covenant_" + table
	}
	return "`" + strings.ReplaceAll(database, "`", "``") + "`.covenant_" + table
}

// matching is a FROM clause that gives a row only if the database has that identity, or if identity is empty. The identity
// includes the database's name, because one database may be a copy of another.
func matching(database, identity string) string {
	from, name := " FROM "+tableIn(database, "identity"), "DATABASE()"
	if database != "" {
		name = fmt.Sprintf("X'%x'", database)
	}
	if identity == "" {
		return from
	}
	return from + " WHERE LEFT(SHA2(CONCAT(seed, " + name + "), 256), 32) = '" + identity + "'"
}

// isElsewhere says that the error may come from looking for the agent's tables in another database.
func isElsewhere(err error) bool {
	own, _ := errors.AsType[*Error](err)
	return own != nil && own.Code == "WRONG_DATABASE" || slices.Contains([]uint16{myNoTable, myNoSchema, 1044, 1142, 1143}, errorNumber(err))
}

// atHome runs a step on the agent's tables, and passes it their database, or "" for the selected one. If the step fails because a
// tenant's database is selected, it is repeated with the agent's.
func (m *mysqlSession) atHome(ctx context.Context, step func(database string) error) error {
	known := m.pool.home
	if name := known.name.Load(); name != nil {
		return step(*name)
	}
	err := step("")
	if !isElsewhere(err) || !m.hasChosenDatabase(ctx) {
		return err
	}
	name := m.findHome(ctx)
	if name == "" {
		return err
	}
	known.name.Store(&name)
	return step(name)
}

// hasChosenDatabase reports whether USE or a hook of the pool may have selected another database than the pool's default.
func (m *mysqlSession) hasChosenDatabase(ctx context.Context) bool {
	if m.pool.home.hasUse.Load() {
		return true
	}
	if m.pool.hookKeys.areAlike(context.Background(), m.sharing.first) {
		return false
	}
	// A hook that insists on a tenant fails here.
	usual, err := m.pool.settingsFor(ctx, context.Background())
	own, _ := readMySQL(ctx, m.lease.sql, nil) // After an error, the search fails too.
	return err != nil || usual["database"] != own["database"]
}

// findHome returns the database with the agent's identity, or "". It drops errors, because the caller's own says more.
func (m *mysqlSession) findHome(ctx context.Context) string {
	agent, failure := m.transaction.covenant.directory.lookUp(ctx, m.name)
	if failure != nil {
		return ""
	}
	rows, err := m.lease.sql.QueryContext(ctx, "SELECT table_schema FROM information_schema.tables WHERE table_name = 'covenant_identity'")
	if err != nil {
		return ""
	}
	var names []string
	for name := ""; rows.Next() && rows.Scan(&name) == nil; {
		names = append(names, name)
	}
	_ = rows.Close()
	for _, name := range names {
		// A read without a lock would take the transaction's snapshot.
		if m.lease.sql.QueryRowContext(ctx, "SELECT 1"+matching(name, agent.identity)+" LOCK IN SHARE MODE").Scan(new(int)) == nil {
			return name
		}
	}
	return ""
}
