package covenant

import (
	"cmp"
	"context"
)

// This file checks a branch before and after its end. MariaDB runs a block of statements in one round trip, whatever the
// driver's settings are. XA statements stay outside the blocks, where a proxy sees them.

func myBlock(statements string) string {
	return "BEGIN NOT ATOMIC " + statements + "; END"
}

// check deletes the branch's rows in covenant_session, and fails if the branch has lost a part of its work or cannot undo all of
// it. In MariaDB it also tries to insert the proof, if one is given.
func (m *mysqlSession) check(ctx context.Context, proof string) *Error {
	var hasWarned bool
	var err error
	if m.takesBlocks {
		err = m.atHome(ctx, func(home string) (err error) {
			hasWarned, err = m.checkInBlock(ctx, home, proof)
			return err
		})
	} else {
		hasWarned, err = m.checkInSteps(ctx)
	}
	return cmp.Or(m.checkTables(ctx, hasWarned), m.failure(), m.explainOwn(err))
}

func (m *mysqlSession) checkInSteps(ctx context.Context) (hasWarned bool, err error) {
	err = m.deleteRows(ctx)
	for _, query := range []string{"SAVEPOINT covenant", "ROLLBACK TO covenant"} {
		if err == nil {
			err = m.run(ctx, query)
		}
	}
	if err != nil {
		return false, err
	}
	return m.hasWarned(ctx)
}

// checkInBlock is checkInSteps in one round trip. It requires an announcement in MariaDB, so the branch has its row and no fence.
func (m *mysqlSession) checkInBlock(ctx context.Context, home, proof string) (hasWarned bool, err error) {
	statements := deleting(home, m.id().String()) + "; SAVEPOINT covenant; ROLLBACK TO covenant; SHOW WARNINGS"
	if proof != "" {
		// A warning must be explained first, because a failure of the proof could roll the branch back.
		statements += "; IF @@warning_count = 0 THEN INSERT INTO " + tableIn(home, "proof") + " " + proof + matching(home, m.identity) + "; SELECT ROW_COUNT(); END IF"
	}
	results, err := m.lease.sql.QueryContext(ctx, myBlock(statements))
	if err != nil {
		return false, err
	}
	hasWarned, err = readWarnings(results)
	// Close would read the rest too, but it does not heed the context.
	for err == nil && results.NextResultSet() {
		for count := 0; err == nil && results.Next(); m.hasProof = count == 1 {
			err = results.Scan(&count)
		}
	}
	if err = cmp.Or(err, results.Err(), results.Close()); isElsewhere(err) {
		// Only the proof is tried again, because a second DELETE would lock a gap.
		return hasWarned, nil
	}
	return hasWarned, err
}

// isDetached reports whether XA PREPARE has detached the branch from the session. In MariaDB it also restores the timeouts, which
// saves the round trip of raise.
func (m *mysqlSession) isDetached(ctx context.Context) (isDetached bool, err error) {
	if m.takesBlocks {
		err = m.run(ctx, myBlock("IF @@in_transaction THEN SIGNAL SQLSTATE '45000'; END IF; "+raising()))
		// An error of the server does not tell which part has failed, so the question is then asked alone.
		if m.mayBeLowered = err != nil; !m.isServerError(err) {
			return err == nil, err
		}
	}
	err = m.lease.sql.QueryRowContext(ctx, myIsDetached).Scan(&isDetached)
	return isDetached, err
}
