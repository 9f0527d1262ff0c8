package covenant

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/go-sql-driver/mysql"
)

// The error numbers that docs/reference/sql-branches.md explains, and a few more.
const (
	myNoSchema      = 1046
	myDuplicate     = 1062
	myNoTable       = 1146
	myNotRolledBack = 1196
	myLockTimeout   = 1205
	myCancelled     = 1317
	myNoSuchXID     = 1397
	myWrongXAState  = 1399
	myOutsideXA     = 1400
	myLocked        = 3572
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

// myEndingConflicts roll back the whole branch, with its savepoints.
var myEndingConflicts = []uint16{1020, 1213, 1613, 1614, 3101}

// myTimeouts are the settings that a transaction may shorten. They count seconds.
var myTimeouts = [...]string{"innodb_lock_wait_timeout", "lock_wait_timeout", "wait_timeout"}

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

func errorNumber(err error) uint16 {
	if said, ok := errors.AsType[*mysql.MySQLError](err); ok {
		return said.Number
	}
	return 0
}

func explainMySQL(name string, err error) *Error {
	switch number := errorNumber(err); {
	case number == myLockTimeout || number == myLocked || slices.Contains(myEndingConflicts, number):
		return newError(ErrConflict, "CONFLICT", "%v", err).from(err)
	case number == myWrongXAState:
		if strings.Contains(err.Error(), "ROLLBACK ONLY") {
			return newError(ErrConflict, "CONFLICT", "%s has rolled the transaction back after a conflict: %v", name, err).from(err)
		}
		return newError(ErrMisuse, "ENDED_BY_APPLICATION", "%s refused a statement that commits by itself, such as DDL or COMMIT, and nothing took effect; run it outside the transaction", name).from(err)
	}
	return nil
}

func (*mysqlSession) isServerError(err error) bool {
	return errorNumber(err) != 0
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

// myVariables names the variables with a timeout's current value, the session's own value, and the value that the library has
// set. The last is NULL while the timeout is not lowered.
func myVariables(timeout string) (now, own, ours string) {
	return "@@session." + timeout, "@covenant_own_" + timeout, "@covenant_" + timeout
}

// lowering is the statement that shortens the timeouts that are longer than the limits. The caller must send it.
func (m *mysqlSession) lowering(l limits) string {
	lock := min(cmp.Or(l.lock, l.left), cmp.Or(l.left, l.lock))
	var changes []string
	for i, most := range []time.Duration{lock, lock, l.left} {
		if most > 0 {
			now, own, ours := myVariables(myTimeouts[i])
			least := fmt.Sprintf("CAST(LEAST(%s, %d) AS UNSIGNED)", now, int64((most-1)/time.Second)+1)
			changes = append(changes, fmt.Sprintf("%s = IF(%s = %s, %[1]s, %[2]s), %[3]s = %s, SESSION %s = %[4]s", own, now, ours, least, myTimeouts[i]))
		}
	}
	m.mayBeLowered = true
	return "SET " + strings.Join(changes, ", ")
}

func (m *mysqlSession) lower(ctx context.Context, l limits) error {
	if l.lock == 0 && l.left == 0 {
		return nil
	}
	return m.run(ctx, m.lowering(l))
}

// raising is the statement that takes back what was lowered, unless the application has set something else since.
func raising() string {
	var changes []string
	for _, timeout := range myTimeouts {
		now, own, ours := myVariables(timeout)
		changes = append(changes, fmt.Sprintf("SESSION %s = CAST(IF(%s = %s, %s, %[2]s) AS UNSIGNED), %[3]s = NULL", timeout, now, ours, own))
	}
	return "SET " + strings.Join(changes, ", ")
}

func (m *mysqlSession) raise(ctx context.Context) error {
	if !m.mayBeLowered {
		return nil
	}
	err := m.run(ctx, raising())
	m.mayBeLowered = err != nil
	return err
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
	if !m.hasRow && mentions(query, "savepoint") {
		m.fence(ctx)
	}
	if m.transaction.child == "" || !mentions(query, "share") || !sharedLockForm.MatchString(bareMySQL(query)) {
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

// isCaughtOnPurpose reports whether an error is one that frameworks provoke and handle, and that leaves no work half done.
func isCaughtOnPurpose(query string, failed error) bool {
	bare := strings.TrimRight(bareMySQL(query), "; \t\r\n")
	if strings.Contains(bare, ";") || explainMySQL("", failed) != nil || isCancelled(failed) {
		return false
	}
	switch firstWord(bare) {
	case "SELECT", "SHOW", "DESCRIBE", "DESC", "EXPLAIN", "RELEASE":
		return true
	case "INSERT", "UPDATE", "REPLACE":
		return slices.Contains([]uint16{1022, myDuplicate, 1586}, errorNumber(failed))
	}
	return false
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
	if m.failed != nil && mentions(query, "savepoint") && firstWord(query) != "RELEASE" {
		// The statement may have moved a savepoint to after the error, so no rollback is trusted to undo the error any more.
		clear(m.savepoints)
	}
	return nil
}

// explainOwn says what the failure of one of the library's statements means.
func (m *mysqlSession) explainOwn(err error) *Error {
	if err == nil {
		return nil
	}
	if own, ok := errors.AsType[*Error](err); ok {
		return own
	}
	switch errorNumber(err) {
	case 0:
		m.isBroken = true
		return unreachable(m.name, err)
	case myNoTable, myNoSchema:
		return wrongDatabase(m.name)
	case 1044, 1142, 1143:
		return notAllowed(m.name, "GRANT SELECT ON covenant_identity TO app; GRANT INSERT ON covenant_proof TO app; GRANT SELECT, INSERT ON covenant_key TO app; GRANT SELECT, INSERT, DELETE ON covenant_session TO app", err)
	}
	return cmp.Or(explainMySQL(m.name, err), newError(ErrAborted, "DATABASE_ERROR", "%s: %v", m.name, err).from(err))
}
