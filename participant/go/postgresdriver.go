package covenant

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// This file hides the differences between pgx and the other drivers for PostgreSQL, such as lib/pq or a wrapper that traces.

// The SQLSTATEs that docs/reference/sql-branches.md explains, and a few more.
const (
	pgNotNull             = "23502"
	pgNoTransaction       = "25P01"
	pgInFailedTransaction = "25P02"
	pgNoStatement         = "26000"
	pgNoSavepoint         = "3B001"
	pgNoSchema            = "3F000"
	pgNoRight             = "42501"
	pgNoSuchObject        = "42704"
	pgNoTable             = "42P01"
	pgStatementExists     = "42P05"
	pgOutOfMemory         = "53200"
	pgWrongState          = "55000"
	pgCancelled           = "57014"
	pgOtherDatabase       = "CV001"
	pgEndedByApplication  = "CV002"

	pgIdle   = 'I'
	pgActive = 'T'
	pgFailed = 'E'
)

var errNotPgx = errors.New("the driver is not pgx")

// A pgStatement is one statement of the library. Its values have no quotes or backslashes, so they are safe in a text too.
type pgStatement struct {
	sql    string
	values []string
}

func pgSQL(sql string, values ...string) pgStatement {
	return pgStatement{sql, values}
}

func (s pgStatement) parameters() [][]byte {
	values := make([][]byte, len(s.values))
	for i, value := range s.values {
		values[i] = []byte(value)
	}
	return values
}

// asText joins statements, with each value in place of its parameter. No statement has more than nine.
func asText(statements ...pgStatement) string {
	var text strings.Builder
	for i, s := range statements {
		if i > 0 {
			text.WriteString("; ")
		}
		rest := s.sql
		for at := strings.IndexByte(rest, '$'); at >= 0 && len(s.values) > 0; at = strings.IndexByte(rest, '$') {
			text.WriteString(rest[:at] + "'" + s.values[rest[at+1]-'1'] + "'")
			rest = rest[at+2:]
		}
		text.WriteString(rest)
	}
	return text.String()
}

// traits is what the arguments of an application's statement say about the way in which pgx sends it.
type traits struct {
	// isOpaque says that the application's code gets the connection, or may replace the text.
	isOpaque bool
	// isCached says that the pool's own mode applies. Without arguments, pgx may send a text in every mode.
	isCached bool
	// isPreparing says that the text is only prepared, and so sets nothing.
	isPreparing bool
	// args has the values for the parameters of each text.
	args [][]any
}

func traitsOf(args []any) traits {
	found := traits{isCached: len(args) > 0, args: [][]any{args}}
	for i, arg := range args {
		if named, ok := arg.(sql.NamedArg); ok {
			arg = named.Value
		}
		switch arg.(type) {
		case pgx.NamedArgs, pgx.StrictNamedArgs:
			// These rewrite only the placeholders.
		case pgx.QueryRewriter:
			return traits{isOpaque: true, args: found.args}
		case pgx.QueryExecMode:
			found.isCached, found.args[0] = false, args[i+1:]
		case pgx.QueryResultFormats, pgx.QueryResultFormatsByOID:
			found.args[0] = args[i+1:]
		}
	}
	return found
}

func (p *postgresSession) withConn(use func(*pgx.Conn) error) error {
	if p.lease.pgx != nil {
		return use(p.lease.pgx.Conn())
	}
	return p.lease.sql.Raw(func(conn any) error {
		if stdlib, ok := conn.(interface{ Conn() *pgx.Conn }); ok {
			return use(stdlib.Conn())
		}
		return errNotPgx
	})
}

// withPgx gives access to the protocol, where no cache of statements and no setting of the pool applies.
func (p *postgresSession) withPgx(use func(*pgconn.PgConn) error) error {
	return p.withConn(func(conn *pgx.Conn) error { return use(conn.PgConn()) })
}

// preparesKey is the entry of a connection that says whether pgx has prepared a statement of the application on it.
const preparesKey = "covenant.prepares"

// meetDriver sets prepares from the connection. With any other driver than pgx it sets isExposed, because such a driver shows
// neither the transaction's status nor how the server reads a text.
func (p *postgresSession) meetDriver() {
	err := p.withPgx(func(conn *pgconn.PgConn) error {
		p.prepares = conn.CustomData()[preparesKey] == true && !p.pool.losesStatements.Load()
		return nil
	})
	p.isExposed = p.isExposed || err == errNotPgx
}

// notePrepared follows a statement that has succeeded in the pool's own mode, and sets prepares if that mode caches statements.
// The mode alone proves nothing: an application that gives no arguments also works behind a pooler that cannot prepare.
func (p *postgresSession) notePrepared() {
	// The error means another driver than pgx, with which the library never prepares.
	_ = p.withConn(func(conn *pgx.Conn) error {
		data := conn.PgConn().CustomData()
		if data[preparesKey] == nil {
			data[preparesKey] = conn.Config().DefaultQueryExecMode == pgx.QueryExecModeCacheStatement
		}
		p.prepares = data[preparesKey] == true && !p.pool.losesStatements.Load()
		return nil
	})
}

// run sends statements until one fails, with pgx in one round trip. It returns the first value of each as text, or "".
func (p *postgresSession) run(ctx context.Context, statements ...pgStatement) (values []string, err error) {
	if len(statements) == 0 {
		return nil, nil
	}
	err = p.withConn(func(conn *pgx.Conn) error {
		results, err := p.send(ctx, conn, statements)
		values = make([]string, len(statements))
		for i, result := range results {
			if len(result.Rows) > 0 {
				values[i] = string(result.Rows[0][0])
			}
		}
		return err
	})
	if err == errNotPgx {
		return runInTurn(ctx, p.lease.sql, statements)
	}
	return values, err
}

// send runs statements in one round trip, and with prepares set it prepares those that have values. There is only one Sync, so
// the server skips all that follow a failure.
func (p *postgresSession) send(ctx context.Context, conn *pgx.Conn, statements []pgStatement) ([]*pgconn.Result, error) {
	if !p.prepares || !slices.ContainsFunc(statements, func(s pgStatement) bool { return len(s.values) > 0 }) {
		return conn.PgConn().Exec(ctx, asText(statements...)).ReadAll()
	}
	var batch pgconn.Batch
	for _, s := range statements {
		if len(s.values) == 0 {
			batch.ExecParams(s.sql, nil, nil, nil, nil)
			continue
		}
		// pgx asks the server only the first time, and again after DeallocateAll.
		prepared, err := conn.Prepare(ctx, s.sql, s.sql)
		if err != nil {
			return nil, err
		}
		batch.ExecPrepared(prepared.Name, s.parameters(), nil, nil)
	}
	return conn.PgConn().ExecBatch(ctx, &batch).ReadAll()
}

// commit sends a statement that commits. With pgx it reads the answer itself, because only a notice says that the wait for a
// standby was cancelled.
func (p *postgresSession) commit(ctx context.Context, statement string) (isReplicated bool, err error) {
	isReplicated = true
	err = p.withPgx(func(conn *pgconn.PgConn) (refusal error) {
		conn.Frontend().SendQuery(&pgproto3.Query{String: statement})
		err := exchange(ctx, conn, func(message pgproto3.BackendMessage) {
			switch message := message.(type) {
			case *pgproto3.NoticeResponse:
				isReplicated = isReplicated && message.Routine != "SyncRepWaitForLSN"
			case *pgproto3.CommandComplete:
				// After a failed statement, the server rolls back without an error.
				if string(message.CommandTag) == "ROLLBACK" {
					refusal = &pgconn.PgError{Severity: "ERROR", SeverityUnlocalized: "ERROR", Code: pgInFailedTransaction, Message: "COMMIT has rolled back"}
				}
			}
		})
		return cmp.Or(err, refusal)
	})
	if err == errNotPgx {
		_, err = runInTurn(ctx, p.lease.sql, []pgStatement{pgSQL(statement)})
	}
	return isReplicated, err
}

// exchange sends the queued messages, and shows each message of the answer to see.
func exchange(ctx context.Context, conn *pgconn.PgConn, see func(pgproto3.BackendMessage)) (refusal error) {
	if err := conn.Frontend().Flush(); err != nil {
		return err
	}
	for {
		message, err := conn.ReceiveMessage(ctx)
		if err != nil {
			return err
		}
		switch message := message.(type) {
		case *pgproto3.ErrorResponse:
			refusal = pgconn.ErrorResponseToPgError(message)
		case *pgproto3.ReadyForQuery:
			return refusal
		default:
			see(message)
		}
	}
}

func cancelStatement(conn *pgconn.PgConn) {
	ctx, cancel := context.WithTimeout(context.Background(), cleanUpTimeout)
	defer cancel()
	_ = conn.CancelRequest(ctx) // The agent's sweep rolls back what is left.
}

func runInTurn(ctx context.Context, conn *sql.Conn, statements []pgStatement) (values []string, err error) {
	hasValue := func(s pgStatement) bool {
		return strings.HasPrefix(s.sql, "SELECT") || strings.HasPrefix(s.sql, "SHOW")
	}
	values = make([]string, len(statements))
	for at, end := 0, 0; at < len(statements) && err == nil; at = end {
		if end = at + 1; hasValue(statements[at]) {
			var value sql.NullString
			err = conn.QueryRowContext(ctx, asText(statements[at])).Scan(&value)
			values[at] = value.String
			continue
		}
		for end < len(statements) && !hasValue(statements[end]) {
			end++
		}
		_, err = conn.ExecContext(ctx, asText(statements[at:end]...))
	}
	return values, err
}

// ask returns the value of the last statement.
func (p *postgresSession) ask(ctx context.Context, statements ...pgStatement) (string, error) {
	values, err := p.run(ctx, statements...)
	if err != nil {
		return "", err
	}
	return values[len(values)-1], nil
}

func (p *postgresSession) status() (status byte, err error) {
	err = p.withPgx(func(conn *pgconn.PgConn) error {
		if status = conn.TxStatus(); conn.IsClosed() {
			return errors.New("the connection is closed")
		}
		return nil
	})
	if err == errNotPgx {
		return p.expected, nil
	}
	return status, err
}

func (p *postgresSession) hasEscapes() (hasEscapes bool) {
	// If the connection is gone, the statement itself reports that.
	_ = p.withPgx(func(conn *pgconn.PgConn) error {
		hasEscapes = conn.ParameterStatus("standard_conforming_strings") == "off"
		return nil
	})
	return hasEscapes
}

// A pqError is an error of lib/pq, which applications without that driver need not download.
type pqError interface {
	error
	Get(field byte) string
}

// serverSaid is nil unless the error came from the server.
func serverSaid(err error) *pgconn.PgError {
	if said, ok := errors.AsType[pqError](err); ok {
		severity := "ERROR"
		// lib/pq keeps only the severity in the server's language.
		if said.Get('S') == "FATAL" || said.Get('S') == "PANIC" || strings.HasPrefix(said.Get('C'), "57P") {
			severity = "FATAL"
		}
		return &pgconn.PgError{SeverityUnlocalized: severity, Code: said.Get('C'), Message: said.Get('M'), Routine: said.Get('R')}
	}
	said, _ := errors.AsType[*pgconn.PgError](err)
	return said
}

func sqlState(err error) string {
	if said := serverSaid(err); said != nil {
		return said.Code
	}
	return ""
}

func explainPostgres(err error) *Error {
	switch sqlState(err) {
	case "40001", "40P01", "55P03":
		return newError(ErrConflict, "CONFLICT", "%v", err).from(err)
	}
	return nil
}

// isServerError reports whether the server itself says that a statement failed.
func (*postgresSession) isServerError(err error) bool {
	// A fatal error may come after a commit, and an error of the class 08 may be a pooler's.
	said := serverSaid(err)
	return said != nil && said.SeverityUnlocalized == "ERROR" && !strings.HasPrefix(said.Code, "08")
}

// explainOwn says what the failure of one of the library's statements means.
func (p *postgresSession) explainOwn(err error) *Error {
	if err == nil {
		return nil
	}
	if !p.isServerError(err) {
		p.isBroken = true
		return unreachable(p.name, err)
	}
	said := serverSaid(err)
	isOfProof := said.Code == pgNotNull && said.SchemaName == "covenant_agent"
	switch isFromPrepare := said.Routine == "MarkAsPreparing"; {
	case said.Code == pgInFailedTransaction:
		return cmp.Or(explainPostgres(p.firstCause), swallowed(p.name, cmp.Or(p.firstCause, err)))
	case said.Code == pgEndedByApplication || isOfProof && said.ColumnName == "deadline":
		return p.endedByApplication()
	case said.Code == pgNoTransaction || said.Code == pgNoSavepoint:
		// COMMIT AND CHAIN leaves the connection in a new transaction, which lacks a child's savepoint.
		return partial("ENDED_BY_APPLICATION", "the application ran COMMIT or ROLLBACK in %s, or ended an older savepoint inside a child (%v), so a part of its work may have taken effect there; remove that statement", p.name, err).from(err)
	case said.Code == pgOtherDatabase || said.Code == pgNoSchema || isOfProof || said.Code == pgNoTable && strings.Contains(said.Message, "covenant_agent"):
		return wrongDatabase(p.name)
	case p.prepares && (said.Code == pgNoStatement || said.Code == pgStatementExists):
		p.pool.losesStatements.Store(true)
		lost := newError(ErrAborted, "DATABASE_ERROR", "%s does not keep prepared statements (%v); the library sends texts from now on, so run it again", p.name, err).from(err)
		lost.isWorthANewRun = true
		return lost
	case said.Code == pgNoRight:
		return notAllowed(p.name, "GRANT USAGE ON SCHEMA covenant_agent TO app; GRANT SELECT ON covenant_agent.identity TO app; GRANT SELECT, INSERT ON covenant_agent.proof, covenant_agent.key TO app", err)
	case said.Code == pgWrongState && isFromPrepare:
		return newError(ErrSetup, "PREPARE_DISABLED", "max_prepared_transactions is 0 in %s; raise it, and restart the server", p.name)
	case said.Code == pgOutOfMemory && isFromPrepare:
		return newError(ErrAborted, "TOO_MANY_PREPARED", "max_prepared_transactions is used up in %s; raise it to at least max_connections, or look for old ones with `covenant in-doubt`", p.name)
	}
	return cmp.Or(explainPostgres(err), newError(ErrAborted, "DATABASE_ERROR", "%s: %v", p.name, err).from(err))
}
