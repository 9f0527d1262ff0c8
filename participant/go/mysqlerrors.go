package covenant

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/go-sql-driver/mysql"

	"covenant.example/covenant.git/participant/go/internal/sqltext"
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

// myEndingConflicts roll back the whole branch, with its savepoints.
var myEndingConflicts = []uint16{1020, 1213, 1613, 1614, 3101}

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

// isCaughtOnPurpose reports whether an error is one that frameworks provoke and handle, and that leaves no work half done.
func isCaughtOnPurpose(query string, failed error) bool {
	bare := strings.TrimRight(sqltext.BareMySQL(query), "; \t\r\n")
	if strings.Contains(bare, ";") || explainMySQL("", failed) != nil || isCancelled(failed) {
		return false
	}
	switch sqltext.FirstWord(bare) {
	case "SELECT", "SHOW", "DESCRIBE", "DESC", "EXPLAIN", "RELEASE":
		return true
	case "INSERT", "UPDATE", "REPLACE":
		return slices.Contains([]uint16{1022, myDuplicate, 1586}, errorNumber(failed))
	}
	return false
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
