package covenant

import (
	"context"
	"database/sql"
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
	// usual is the pool's default database. It is nil until the application has sent USE.
	usual atomic.Pointer[string]
}

func selectedDatabase(ctx context.Context, conn *sql.Conn) (name string, err error) {
	err = conn.QueryRowContext(ctx, "SELECT IFNULL(DATABASE(), '')").Scan(&name)
	return name, err
}

// beforeUse learns the pool's default database from the connection that gets the first USE.
func (h *home) beforeUse(ctx context.Context, conn *sql.Conn) error {
	if h.usual.Load() != nil {
		return nil
	}
	name, err := selectedDatabase(ctx, conn)
	if err == nil {
		h.usual.CompareAndSwap(nil, &name)
	}
	return err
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
	if !isElsewhere(err) {
		return err
	}
	name := m.findHome(ctx)
	if name == "" {
		return err
	}
	known.name.Store(&name)
	return step(name)
}

// findHome returns the pool's default database if that has the agent's identity, or "". It drops errors, because the caller's own
// says more.
func (m *mysqlSession) findHome(ctx context.Context) string {
	isHome := func(name string) bool {
		agent, failure := m.transaction.covenant.directory.lookUp(ctx, m.name)
		// A read without a lock would take the transaction's snapshot.
		return name != "" && failure == nil && m.lease.sql.QueryRowContext(ctx, "SELECT 1"+matching(name, agent.identity)+" LOCK IN SHARE MODE").Scan(new(int)) == nil
	}
	if usual := m.pool.home.usual.Load(); usual != nil && isHome(*usual) {
		return *usual
	}
	// A hook may have selected a tenant's database for the branch's context.
	var name string
	if m.pool.hookKeys.areAlike(context.Background(), m.sharing.taken) || m.pool.withAnother(ctx, context.Background(), func(ctx context.Context, l lease) (err error) {
		name, err = selectedDatabase(ctx, l.sql)
		return err
	}) != nil || !isHome(name) {
		return ""
	}
	return name
}
