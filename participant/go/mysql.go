package covenant

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"covenant.example/covenant.git/participant/go/internal/sqltext"
)

// Only MariaDB runs the first kind of comment, and only MySQL the second. That saves asking which of them the server is.
const (
	myDetaching  = "/*M! SET STATEMENT pseudo_slave_mode = 1 FOR */ "
	myIsDetached = "SELECT /*M! @@in_transaction = 0 */ /*!80029 @@session.xa_detach_on_prepare */"
)

// Newer releases of MariaDB set CONNECTION_ID() to 0 at a detached XA PREPARE, so a variable keeps the id.
const (
	myNotedID = "@covenant_connection := GREATEST(CAST(IFNULL(@covenant_connection, 0) AS UNSIGNED), CONNECTION_ID())"
	myOwnID   = "/*M! GREATEST(@covenant_connection, */ CONNECTION_ID() /*M! ) */"
)

const savepointName = "(?:`([^`]+)`|(\\w+))\\s*;?\\s*$"

var (
	savepointForm  = regexp.MustCompile(`(?i)^\s*SAVEPOINT\s+` + savepointName)
	rollbackToForm = regexp.MustCompile(`(?i)^\s*ROLLBACK\s+(?:WORK\s+)?TO\s+(?:SAVEPOINT\s+)?` + savepointName)
	sharedLockForm = regexp.MustCompile(`(?i)\bLOCK\s+IN\s+SHARE\s+MODE\b`)
)

// A mysqlSession runs an XA transaction in MySQL or MariaDB. There a failed statement undoes only itself, and the branch could
// be prepared with half its work. So the session remembers errors, in case the transaction is or becomes global.
type mysqlSession struct {
	*branch
	isOpen, isActive bool
	// hasRow says that announce has inserted its row into covenant_session, and hasFence that fence has inserted its two.
	hasRow, hasFence, hasTriedFence bool
	// takesBlocks says that the server is MariaDB, which runs a block of statements in one round trip. announce finds that out.
	takesBlocks bool
	// hasProof says that checkInBlock has inserted the proof, so that prepare need not.
	hasProof bool
	// mayBeLowered says that the session may have shortened timeouts, which raise must restore.
	mayBeLowered bool
	// failed is the first error of a statement that was not caught on purpose, and that no rollback to a savepoint has undone.
	failed error
	// savepoints has the value of failed at each of the application's savepoints, and ownSavepoints at each of the library's.
	savepoints, ownSavepoints map[string]error
	statements                keptStatements
}

func (m *mysqlSession) run(ctx context.Context, query string) error {
	_, err := m.lease.sql.ExecContext(ctx, query)
	return err
}

// insertMatching inserts one row, unless this is another database than the one with that identity.
func (m *mysqlSession) insertMatching(ctx context.Context, table, row, identity string) error {
	return m.atHome(ctx, func(home string) error {
		result, err := m.lease.sql.ExecContext(ctx, "INSERT INTO "+tableIn(home, table)+" "+row+matching(home, identity))
		if err != nil {
			return err
		}
		count, err := result.RowsAffected()
		if err == nil && count != 1 {
			return wrongDatabase(m.name)
		}
		return err
	})
}

func (m *mysqlSession) open(ctx context.Context, l limits) *Error {
	var err error
	if m.level != "" {
		err = m.run(ctx, "SET TRANSACTION ISOLATION LEVEL "+m.level)
	}
	if err == nil {
		err = m.run(ctx, "XA START "+m.id().forMySQL())
	}
	if number := errorNumber(err); number == myOutsideXA || number == myWrongXAState {
		return inTransactionAlready(m.name)
	} else if err != nil {
		return m.explainOwn(err)
	}
	m.isOpen, m.isActive, m.savepoints, m.ownSavepoints = true, true, map[string]error{}, map[string]error{}
	_, failure := m.announce(ctx, l)
	return failure
}

func (m *mysqlSession) announce(ctx context.Context, l limits) (bool, *Error) {
	if !l.isAnnounced {
		return true, m.explainOwn(m.lower(ctx, l))
	}
	// The agent reads this uncommitted row to learn which transaction the connection works for.
	// Only MariaDB can insert it in the same round trip, whatever the driver's settings are.
	err := m.atHome(ctx, func(home string) error {
		row := func(id string) string {
			return "INSERT INTO " + tableIn(home, "session") + " VALUES (" + id + ", '" + m.id().String() + "')"
		}
		result, err := m.lease.sql.ExecContext(ctx, "/*M! BEGIN NOT ATOMIC */ "+m.lowering(l)+" /*M! ; "+row(myNotedID)+"; END */")
		if err == nil {
			count, _ := result.RowsAffected() // This driver always knows it.
			if m.takesBlocks = count > 0; !m.takesBlocks {
				err = m.run(ctx, row("CONNECTION_ID()"))
			}
		}
		return err
	})
	// The row is still there if a rollback to a savepoint did not reach it.
	if errorNumber(err) == myDuplicate {
		err = nil
	}
	m.hasRow = true
	return true, m.explainOwn(err)
}

// fence must precede a savepoint. In MySQL, a rollback that undoes a later announcement leaves a lock on the gap around its row
// in covenant_session, which would hold up other transactions. fence inserts two rows that confine that gap to this branch.
func (m *mysqlSession) fence(ctx context.Context) {
	if m.hasRow || m.hasTriedFence || m.transaction.isTest || m.transaction.log == noLog {
		return
	}
	m.hasTriedFence = true
	// Errors are ignored: a transaction with one database needs no such table, and the savepoint reports a lost connection.
	below, above := m.fenceRows()
	_ = m.atHome(ctx, func(home string) error {
		result, err := m.lease.sql.ExecContext(ctx, "INSERT INTO "+tableIn(home, "session")+" SELECT CONNECTION_ID(), x FROM (SELECT '"+below+"' AS x UNION SELECT '"+above+"') f WHERE VERSION() NOT LIKE '%MariaDB%'")
		if err == nil {
			count, _ := result.RowsAffected() // This driver always knows it.
			m.hasFence = count > 0
		}
		return err
	})
}

// fenceRows returns two texts that sort around the branch's id. They are no XA ids, so the agent ignores them. They differ for
// each branch, because a prepared one keeps its rows locked while its connection serves others.
func (m *mysqlSession) fenceRows() (below, above string) {
	id := m.id().String()
	return id[:len(id)-1] + "!", id + "~"
}

// deleteRows deletes the branch's rows in covenant_session. It names no missing row, because the server would lock its gap.
func (m *mysqlSession) deleteRows(ctx context.Context) error {
	var ids []string
	if m.hasFence {
		below, above := m.fenceRows()
		ids = append(ids, below, above)
	}
	if m.hasRow {
		ids = append(ids, m.id().String())
	}
	// With a list of ids, MySQL scans the connection's rows and locks the gaps around them.
	for _, id := range ids {
		if err := m.atHome(ctx, func(home string) error { return m.run(ctx, deleting(home, id)) }); err != nil {
			return err
		}
	}
	return nil
}

func deleting(home, id string) string {
	table := tableIn(home, "session")
	return "DELETE " + table + " FROM " + table + " FORCE INDEX (PRIMARY) WHERE connection_id = " + myOwnID + " AND xa_id = '" + id + "'"
}

func (m *mysqlSession) isolation(ctx context.Context) (level string, _ *Error) {
	err := m.lease.sql.QueryRowContext(ctx, "SELECT /*M! @@session.tx_isolation */ /*!80000 @@session.transaction_isolation */").Scan(&level)
	return strings.ReplaceAll(level, "-", " "), m.explainOwn(err)
}

func (m *mysqlSession) claim(ctx context.Context, key string) (earlier string, _ *Error) {
	t := m.transaction
	if err := m.lower(ctx, limits{lock: cmp.Or(t.lockTimeout, DefaultLockTimeout)}); err != nil {
		return "", m.explainOwn(err)
	}
	err := m.insertMatching(ctx, "key", fmt.Sprintf("(`key`, transaction_id) SELECT X'%x', '%s'", key, t.id), t.covenant.directory.identityOf(m.name))
	if err == nil && t.lockTimeout == 0 {
		return "", m.explainOwn(cmp.Or(m.raise(ctx), m.lower(ctx, t.limits())))
	}
	if errorNumber(err) == myDuplicate {
		// The failed INSERT holds a shared lock on the row, so it is still there.
		err = m.atHome(ctx, func(home string) error {
			return m.lease.sql.QueryRowContext(ctx, fmt.Sprintf("SELECT transaction_id FROM %s WHERE `key` = X'%x' LOCK IN SHARE MODE", tableIn(home, "key"), key)).Scan(&earlier)
		})
	}
	failure := m.explainOwn(err)
	if failure != nil && failure.Kind == ErrConflict || isCancelled(err) {
		return "", keyInUse(err)
	}
	return earlier, failure
}

func (m *mysqlSession) failure() *Error {
	if m.failed == nil || !m.transaction.isGlobal.Load() {
		return nil
	}
	return cmp.Or(explainMySQL(m.name, m.failed), swallowed(m.name, m.failed))
}

func (m *mysqlSession) savepoint(ctx context.Context, name string) *Error {
	m.fence(ctx)
	m.ownSavepoints[name] = m.failed
	return m.explainOwn(m.run(ctx, "SAVEPOINT "+name))
}

func (m *mysqlSession) endSavepoint(ctx context.Context, name string, undo bool) *Error {
	if undo {
		if err := m.run(ctx, "ROLLBACK TO SAVEPOINT "+name); err != nil {
			// After some conflicts the server rolls back the whole branch, and its savepoints with it.
			return cmp.Or(explainMySQL(m.name, m.failed), m.explainOwn(err))
		}
		m.failed = m.ownSavepoints[name]
	}
	delete(m.ownSavepoints, name)
	return m.explainOwn(m.run(ctx, "RELEASE SAVEPOINT "+name))
}

func (m *mysqlSession) endXA(ctx context.Context) error {
	err := m.run(ctx, "XA END "+m.id().forMySQL())
	m.isActive = err != nil
	return err
}

func (m *mysqlSession) prepare(ctx context.Context, _ bool) *Error {
	proof := fmt.Sprintf("SELECT %d, '%s'", m.transaction.deadline, m.id())
	if err := m.check(ctx, proof); err != nil {
		return err
	}
	if err := m.dropTemporaryTables(ctx); err != nil {
		return err
	}
	var err error
	if !m.hasProof {
		err = m.insertMatching(ctx, "proof", proof, m.identity)
	}
	// A duplicate means that checkInBlock has inserted the proof, and a wrapper around the driver has hidden that result.
	if m.takesBlocks && errorNumber(err) == myDuplicate {
		err = nil
	}
	if err == nil {
		err = m.endXA(ctx)
	}
	if err == nil {
		m.mayBePrepared = true
		err = m.run(ctx, myDetaching+"XA PREPARE "+m.id().forMySQL())
	}
	if err != nil {
		return m.explainOwn(err)
	}
	isDetached, err := m.isDetached(ctx)
	if err != nil && !m.isServerError(err) {
		return m.explainOwn(err)
	}
	if !isDetached {
		return newError(ErrSetup, "NOT_DETACHED", "%s keeps a prepared transaction attached to its session, so a commit could be lost; use MariaDB 10.11 or later, or MySQL 8.0.30 or later with xa_detach_on_prepare = ON", m.name)
	}
	m.isOpen = false
	return nil
}

func (m *mysqlSession) commitAlone(ctx context.Context) *Error {
	if m.transaction.limits().isAnnounced {
		if err := m.check(ctx, ""); err != nil {
			return err
		}
	} else if err := m.deleteRows(ctx); err != nil {
		return m.explainOwn(err)
	}
	// This fails if an error that the application caught has rolled back the whole branch.
	if err := m.endXA(ctx); err != nil {
		return m.explainOwn(err)
	}
	if err := m.run(ctx, "XA COMMIT "+m.id().forMySQL()+" ONE PHASE"); err != nil {
		if failure := m.explainOwn(err); failure.Kind == ErrConflict {
			return failure
		}
		m.isBroken = true
		return commitUnconfirmed(m.name, err)
	}
	m.isOpen = false
	return nil
}

func (m *mysqlSession) restore(ctx context.Context) error {
	if m.isActive {
		_ = m.endXA(ctx) // It fails after a deadlock, and XA ROLLBACK then still works.
	}
	if m.isOpen {
		if err := m.run(ctx, "XA ROLLBACK "+m.id().forMySQL()); err != nil {
			return err
		}
		if m.mayBePrepared = false; m.transaction.isGlobal.Load() {
			hasWarned, err := m.hasWarned(ctx)
			if lasting := m.checkTables(ctx, hasWarned); lasting != nil {
				_ = m.transaction.fail(lasting) // Run reports it.
			}
			if err != nil {
				return err
			}
		}
	}
	return m.raise(ctx)
}

func (m *mysqlSession) rollBackPrepared(ctx context.Context) error {
	rollBack := "XA ROLLBACK " + m.id().forMySQL()
	err := m.run(ctx, rollBack)
	if number := errorNumber(err); number == myOutsideXA || number == myWrongXAState {
		// Without autocommit, the session counts as inside a transaction of its own, and may not finish another.
		m.isBroken = true
		for _, query := range []string{"ROLLBACK", "SET autocommit = 1", rollBack} {
			if err = m.run(ctx, query); err != nil {
				break
			}
		}
	}
	if errorNumber(err) == myNoSuchXID {
		return nil
	}
	return err
}

func (m *mysqlSession) admit(ctx context.Context, query string) *Error {
	m.statements.add(query)
	if !m.hasRow && sqltext.Mentions(query, "savepoint") {
		m.fence(ctx)
	}
	if m.transaction.child == "" || !sqltext.Mentions(query, "share") || !sharedLockForm.MatchString(sqltext.BareMySQL(query)) {
		return nil
	}
	isMariaDB := false
	if err := m.lease.sql.QueryRowContext(ctx, "SELECT 0 /*M! + 1 */").Scan(&isMariaDB); err != nil || !isMariaDB {
		return m.explainOwn(err)
	}
	if level, err := m.isolationLevel(ctx); err != nil || level == "SERIALIZABLE" {
		return err
	}
	return newError(ErrMisuse, "SHARED_LOCK", "MariaDB would free the lock of LOCK IN SHARE MODE in %s before the caller commits, so the statement was not sent; use FOR UPDATE", m.name)
}

func (m *mysqlSession) saw(query string, failed error) *Error {
	if failed != nil {
		if !isCaughtOnPurpose(query, failed) {
			m.failed = cmp.Or(m.failed, failed)
		}
		if number := errorNumber(failed); slices.Contains(myEndingConflicts, number) || number == myWrongXAState {
			// These errors fail the whole transaction, because no rollback to a savepoint undoes them.
			return explainMySQL(m.name, failed)
		}
	} else if found := savepointForm.FindStringSubmatch(query); found != nil {
		m.savepoints[strings.ToLower(found[1]+found[2])] = m.failed
		return nil
	} else if found := rollbackToForm.FindStringSubmatch(query); found != nil {
		if before, ok := m.savepoints[strings.ToLower(found[1]+found[2])]; ok {
			m.failed = before
		}
		return nil
	}
	if m.failed != nil && sqltext.Mentions(query, "savepoint") && sqltext.FirstWord(query) != "RELEASE" {
		// The statement may have moved a savepoint to after the error, so no rollback is trusted to undo the error any more.
		clear(m.savepoints)
	}
	return nil
}
