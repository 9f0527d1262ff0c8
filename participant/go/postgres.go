package covenant

import (
	"cmp"
	"context"
	"encoding/hex"
	"strconv"
	"strings"

	"covenant.example/covenant.git/participant/go/internal/sqltext"
)

// docs/reference/sql-branches.md explains these statements.
const (
	// pgProve begins the call that inserts the proof. It replaces the open flag by the branch's id, which the function requires,
	// so the call fails if the application has ended the transaction.
	pgProve = `covenant_agent.prove(CASE WHEN current_setting('covenant.branch', true) = 'open'
THEN set_config('covenant.branch', $1, true) ELSE $1 END, $2, `
	pgProveAlways = "SELECT " + pgProve + "'always')"
	// pgProveIfWritten also says what a branch holds that has changed no row.
	pgProveIfWritten = "SELECT CASE WHEN " + pgProve + `'if written') THEN 'proof'
WHEN bool_or(l.mode = 'RowExclusiveLock' AND f.ftrelid IS NOT NULL) THEN 'wrote elsewhere'
WHEN bool_or(l.locktype = 'advisory' OR (l.locktype = 'relation' AND l.mode <> 'AccessShareLock')) THEN 'holds locks'
WHEN pg_is_in_recovery() THEN 'is a standby' ELSE 'nothing' END
FROM pg_locks l LEFT JOIN pg_foreign_table f ON f.ftrelid = l.relation
WHERE l.pid = pg_backend_pid() AND pg_current_xact_id_if_assigned() IS NULL`
	// pgHasWritten gives a pgTicket if the branch has written. It makes the checks of the proof, and makes a commit as durable as
	// that of a prepared branch.
	pgHasWritten = `SELECT CASE WHEN covenant_agent.prove('open', $1, 'never') OR pg_current_xact_id_if_assigned() IS NOT NULL
OR EXISTS (SELECT FROM pg_locks l JOIN pg_foreign_table f ON f.ftrelid = l.relation
WHERE l.pid = pg_backend_pid() AND l.mode = 'RowExclusiveLock') THEN ` + pgTicket + " END"
	// pgInsertProof makes the checks of covenant_agent.prove inline. A failed check gives NULL, which its column refuses.
	pgInsertProof = `INSERT INTO covenant_agent.proof (deadline, xa_id)
SELECT CASE WHEN current_setting('covenant.branch', true) IN ('open', $1) THEN $3::int8 END,
(SELECT $1 FROM covenant_agent.identity WHERE identity || '' = $2)
WHERE CASE WHEN current_setting('synchronous_commit') IN ('on', 'remote_apply') THEN true
ELSE set_config('synchronous_commit', 'on', true) = 'on' END`

	pgKey        = "convert_from(decode($1, 'hex'), 'UTF8')"
	pgAfterClaim = "set_config('lock_timeout', current_setting('covenant.lock_timeout'), true)"
	// pgClaim gives the id of the transaction that has used the key. If there is none, it puts the lock timeout back.
	pgClaim = "SELECT coalesce(covenant_agent.claim(" + pgKey + `, $2,
coalesce(nullif($3, ''), (SELECT identity FROM covenant_agent.identity))), left(` + pgAfterClaim + ", 0))"
	// pgClaimIfFree gives a row only if the key was free.
	pgClaimIfFree = "INSERT INTO covenant_agent.key (key, transaction_id) SELECT " + pgKey + `, $2 FROM covenant_agent.identity
WHERE $3 IN ('', identity || '') AND current_setting('covenant.branch', true) = 'open'
ON CONFLICT DO NOTHING RETURNING ` + pgAfterClaim
)

// A postgresSession runs a branch in PostgreSQL, where a failed statement fails the whole transaction.
type postgresSession struct {
	*branch
	// openFlag is the value that the library has given the setting covenant.branch, or "" if it has yet to. The setting is local,
	// so the server drops it if the application ends the transaction.
	openFlag string
	// isOpenFlagLate says that a savepoint is older than the open flag, so that a rollback to it may undo the flag.
	isOpenFlagLate bool
	// prepares says that the application's statements are prepared on this connection, so that the library's can be too.
	prepares bool
	// claimed and claimFailure are the answer to the claim that was sent with BEGIN.
	claimed      string
	claimFailure error
	// expected is the transaction status that follows from the statements so far, for drivers that do not tell the real one.
	expected byte
	// firstCause is the error that has failed the transaction, so that the server answers later statements with 25P02.
	firstCause error
}

func (p *postgresSession) open(ctx context.Context, l limits) *Error {
	if p.pool.hasDriver("mysql") {
		return newError(ErrSetup, "WRONG_DRIVER", "the pool for %s is one of MySQL; give it with covenant.MySQL", p.name)
	}
	p.expected = pgIdle
	if status, err := p.status(); err != nil {
		return p.explainOwn(err)
	} else if status != pgIdle {
		return inTransactionAlready(p.name)
	}
	begin := "BEGIN"
	if p.level != "" {
		begin += " ISOLATION LEVEL " + p.level
	}
	p.expected = pgActive
	p.meetDriver()
	if p.transaction.isClaiming {
		return p.openAndClaim(ctx, l, pgSQL(begin))
	}
	if !p.hasWork {
		l, p.told = limits{}, toldNothing
	}
	return p.apply(ctx, l, pgSQL(begin))
}

// openAndClaim sends the begin and the claim of the key together, and keeps the answer for claim. It fails only if the connection
// was dead, so that the branch can try another.
func (p *postgresSession) openAndClaim(ctx context.Context, l limits, statements ...pgStatement) *Error {
	if l != (limits{}) {
		statements = append(statements, p.selecting(l))
	}
	claim := pgClaim
	if p.prepares {
		claim = pgClaimIfFree
	}
	statements = append(statements, p.beforeClaim(cmp.Or(l.lock, DefaultLockTimeout)), p.claiming(claim, p.transaction.key))
	p.claimed, p.claimFailure = p.ask(ctx, statements...)
	if p.claimFailure != nil && !p.isServerError(p.claimFailure) && ctx.Err() == nil {
		return p.explainOwn(p.claimFailure)
	}
	p.isBroken = p.claimFailure != nil && !p.isServerError(p.claimFailure)
	return nil
}

func (p *postgresSession) claiming(text, key string) pgStatement {
	return pgSQL(text, hex.EncodeToString([]byte(key)), p.transaction.id, p.transaction.covenant.directory.identityOf(p.name))
}

func (p *postgresSession) announce(ctx context.Context, l limits) (bool, *Error) {
	// A branch without work holds no lock. Its first statement decides how the limits can be set.
	if !p.hasWork || p.failure() != nil {
		return false, nil
	}
	return true, p.apply(ctx, l)
}

func (p *postgresSession) claim(ctx context.Context, key string) (string, *Error) {
	p.hasWritten = true
	earlier, err := p.claimed, p.claimFailure
	if p.prepares && err == nil {
		if p.claimed != "" {
			return "", nil
		}
		// Only the function tells why the INSERT gave no row.
		earlier, err = p.ask(ctx, p.claiming(pgClaim, key))
	}
	if explainPostgres(err) != nil || sqlState(err) == pgCancelled {
		return "", keyInUse(err)
	}
	return earlier, p.explainOwn(err)
}

func (p *postgresSession) isolation(ctx context.Context) (string, *Error) {
	level, err := p.ask(ctx, pgSQL("SHOW transaction_isolation"))
	return strings.ToUpper(level), p.explainOwn(err)
}

func (p *postgresSession) failure() *Error {
	// If the connection is gone, the next statement reports that.
	if status, err := p.status(); err != nil || status != pgFailed {
		return nil
	}
	return cmp.Or(explainPostgres(p.firstCause), swallowed(p.name, p.firstCause))
}

func (p *postgresSession) savepoint(ctx context.Context, name string) *Error {
	_, err := p.run(ctx, pgSQL("SAVEPOINT "+name))
	return p.explainOwn(err)
}

func (p *postgresSession) endSavepoint(ctx context.Context, name string, undo bool) *Error {
	var undoing []pgStatement
	if undo {
		undoing, p.expected = append(undoing, pgSQL("ROLLBACK TO SAVEPOINT "+name)), pgActive
		p.afterRollback()
	}
	_, err := p.run(ctx, append(undoing, pgSQL("RELEASE SAVEPOINT "+name))...)
	return p.explainOwn(err)
}

// afterRollback has the next announcement repeat an open flag that a rollback to a savepoint may have undone.
func (p *postgresSession) afterRollback() {
	if p.isOpenFlagLate {
		p.openFlag, p.told = "", toldNothing
	}
}

// missingOpenFlag returns the statement that sets the open flag, if no announcement has set the flag.
func (p *postgresSession) missingOpenFlag() []pgStatement {
	if p.takeOpenFlag() {
		return []pgStatement{pgSQL(pgSetOpenFlag)}
	}
	return nil
}

// checkAsUnprepared sets hasWritten and ticket. It makes the checks of the proof, so that the branch may commit without one.
func (p *postgresSession) checkAsUnprepared(ctx context.Context) *Error {
	answer, err := p.ask(ctx, append(p.missingOpenFlag(), pgSQL(pgHasWritten, p.identity))...)
	p.ticket, p.hasWritten = answer, answer != ""
	return p.explainOwn(err)
}

// prepare inserts the proof first, because after a failed statement PREPARE TRANSACTION rolls back without an error.
func (p *postgresSession) prepare(ctx context.Context, always bool) *Error {
	first, id := p.missingOpenFlag(), p.id().String()
	if always && p.prepares {
		return p.prepareAfter(ctx, append(first, pgSQL(pgInsertProof, id, p.identity, strconv.FormatInt(p.transaction.deadline, 10)))...)
	} else if always {
		return p.prepareAfter(ctx, append(first, pgSQL(pgProveAlways, id, p.identity))...)
	}
	p.openFlag = id
	switch holdings, err := p.ask(ctx, append(first, pgSQL(pgProveIfWritten, id, p.identity))...); {
	case err != nil:
		return p.explainOwn(err)
	case holdings == "proof":
		p.hasWritten = true
		if err := p.countIfWriter(false); err != nil {
			return err
		}
		return p.prepareAfter(ctx)
	case holdings == "wrote elsewhere" || holdings == "holds locks" && p.transaction.child != "":
		return p.prepare(ctx, true)
	case p.transaction.child == "":
		p.isReader = true
	case holdings != "is a standby":
		// Only PREPARE TRANSACTION shows whether a notification is waiting, which a rollback would drop in silence.
		if err := p.prepareAfter(ctx); err != nil {
			return err
		}
		err := p.rollBackPrepared(ctx)
		p.mayBePrepared = err != nil
		return p.explainOwn(err)
	}
	return nil
}

func (p *postgresSession) prepareAfter(ctx context.Context, first ...pgStatement) *Error {
	p.mayBePrepared = true
	prepare, err := pgSQL("PREPARE TRANSACTION '"+p.id().forPostgres()+"'"), errNotPgx
	if asker, isAsked := p.transaction.covenant.directory.asker(p.name); isAsked && p.transaction.child == "" {
		err = p.prepareAttested(ctx, asker, first, prepare)
	}
	if err == errNotPgx {
		_, err = p.run(ctx, append(first, prepare)...)
	}
	if err == nil {
		p.expected = pgIdle
	}
	return p.explainOwn(err)
}

func (p *postgresSession) commitAlone(ctx context.Context) *Error {
	// A COMMIT that was never sent is a plain abort, and not an unknown outcome.
	if status, err := p.status(); err != nil {
		return p.explainOwn(err)
	} else if status == pgIdle {
		return p.endedByApplication()
	}
	// With other drivers than pgx, this also finds a failed transaction, whose COMMIT would roll back without an error.
	if p.isExposed {
		if err := p.checkOpenFlag(ctx); err != nil {
			return err
		}
	}
	isReplicated, err := p.commit(ctx, "COMMIT")
	if p.expected = pgIdle; err != nil && !p.isServerError(err) {
		p.isBroken = true
		return commitUnconfirmed(p.name, err)
	}
	if err == nil && !isReplicated {
		return newError(ErrUnknown, "NOT_REPLICATED", "%s has committed, but its wait for a synchronous standby was cancelled, so a failover may lose that", p.name)
	}
	return p.explainOwn(err)
}

func (p *postgresSession) restore(ctx context.Context) error {
	status, err := p.status()
	if err == nil && status != pgIdle {
		_, err = p.run(ctx, pgSQL("ROLLBACK"))
	}
	return err
}

func (p *postgresSession) rollBackPrepared(ctx context.Context) error {
	p.expected = pgIdle
	if _, err := p.run(ctx, pgSQL("ROLLBACK PREPARED '"+p.id().forPostgres()+"'")); sqlState(err) != pgNoSuchObject {
		return err
	}
	return nil
}

func (p *postgresSession) admit(ctx context.Context, query string) *Error {
	if err := refuseEnding(p.name, query, strings.Contains(query, `\`) && p.hasEscapes()); err != nil {
		return err
	}
	if p.isExposed && sqltext.ResetsAll(query) && p.failure() == nil {
		// The open flag is set again after RESET ALL, which would hide an earlier end of the transaction.
		return p.checkOpenFlag(ctx)
	}
	return nil
}

func refuseEnding(database, query string, hasEscapes bool) *Error {
	if keyword := sqltext.EndingIn(query, hasEscapes); keyword != "" {
		return newError(ErrMisuse, "ENDED_BY_APPLICATION", "%s would end the transaction in %s alone, and was not sent; remove it, because the end of the block commits", keyword, database)
	}
	return nil
}

func (p *postgresSession) saw(query string, failed error) *Error {
	if failed != nil {
		if p.expected = pgFailed; sqlState(failed) != pgInFailedTransaction {
			p.firstCause = failed
		}
	} else if p.hasWritten = p.hasWritten || sqltext.SurelyWrites(query); p.expected == pgFailed && sqltext.Mentions(query, "rollback") {
		p.expected = pgActive
	}
	if failed == nil && p.isCached && !p.prepares {
		p.notePrepared()
	}
	status, err := p.status()
	switch isUnchecked := err == nil && status == pgActive && p.isUnread; {
	case err == nil && status == pgIdle:
		// The next statement would otherwise commit at once.
		return p.endedByApplication().from(failed)
	case isUnchecked && p.openFlag == "":
		// The open flag could not be set in the failed transaction, so nothing shows whether this statement has ended that one.
		return p.endedByApplication()
	case isUnchecked && p.isOpenFlagLate:
		// A later rollback to a savepoint would set the open flag again, and so hide an end of the transaction.
		if err := p.checkOpenFlag(p.transaction.ctx); err != nil {
			return err
		}
	}
	if p.openFlag != "" && !p.isUnread && sqltext.ResetsAll(query) {
		p.openFlag, p.told = "", toldNothing
	} else if p.isOpenFlagLate && sqltext.Mentions(query, "rollback") {
		p.afterRollback()
	}
	return nil
}

func (p *postgresSession) endedByApplication() *Error {
	return partial("ENDED_BY_APPLICATION", "the application ran COMMIT or ROLLBACK in %s, so a part of its work may have taken effect there; remove that statement", p.name)
}
