package covenant

import (
	"context"
	"errors"
	"strings"
	"time"

	"covenant.example/covenant.git/participant/go/internal/backoff"
)

// docs/reference/sql-branches.md explains how PostgreSQL is asked about a COMMIT whose answer was lost.
const (
	// pgTicket names the server's process, the transaction's begin, and its id there.
	pgTicket = `concat_ws(',', extract(epoch FROM pg_postmaster_start_time())::numeric,
extract(epoch FROM now()), pg_current_xact_id_if_assigned())`
	// pgInquiry succeeds if the transaction of the ticket has committed, and fails with pgRolledBack if it never will.
	pgInquiry = `DO $$ DECLARE sent numeric[] := ARRAY[TICKET]; id xid8 := sent[3]::text; BEGIN
IF (extract(epoch FROM pg_postmaster_start_time())::numeric = sent[1] AND id IS NOT NULL
  AND (SELECT stats_reset FROM pg_stat_bgwriter) < to_timestamp(sent[2])) IS NOT TRUE
THEN RAISE 'the server cannot tell'; END IF;
FOR i IN 1..60 LOOP
  EXIT WHEN pg_xact_status(id) <> 'in progress';
  PERFORM pg_sleep(0.05), pg_stat_clear_snapshot();
  PERFORM pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_xid = id::xid AND state = 'idle in transaction';
END LOOP;
CASE pg_xact_status(id) WHEN 'committed' THEN NULL; WHEN 'aborted' THEN RAISE 'rolled back' USING ERRCODE = 'CV003';
  ELSE RAISE 'the commit has not ended'; END CASE;
IF current_setting('synchronous_standby_names') <> '' THEN
  IF current_setting('synchronous_commit') <> 'remote_apply' THEN SET LOCAL synchronous_commit = on; END IF;
  BEGIN INSERT INTO covenant_agent.proof VALUES (0, id); RAISE SQLSTATE 'CV004'; EXCEPTION WHEN SQLSTATE 'CV004' THEN END;
END IF; END $$`
	pgRolledBack = "CV003"

	inquiryTimeout = 5 * time.Second
	// inquiryPause is the pause after a connection has failed. The pool may have more that are dead.
	inquiryPause = 50 * time.Millisecond
)

// inquire replaces the error of a commit that got no answer by the outcome, if the database can tell it.
func (b *branch) inquire(ctx context.Context, failure *Error) *Error {
	if failure == nil || failure.Code != "CONNECTION_LOST" || b.ticket == "" {
		return failure
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), inquiryTimeout)
	defer cancel()
	inquiry := strings.Replace(pgInquiry, "TICKET", b.ticket, 1)
	for {
		b.giveBack(ctx)
		if b.borrow(ctx) == nil {
			session := b.session.(*postgresSession)
			session.expected = pgIdle
			switch isReplicated, err := session.commit(ctx, inquiry); {
			case err == nil && isReplicated:
				return nil
			case sqlState(err) == pgRolledBack:
				return unreachable(b.name, errors.New("the connection broke during the commit, which was rolled back"))
			case err == nil || session.isServerError(err):
				return failure
			}
			b.isBroken = true
		}
		if !backoff.Sleep(ctx, inquiryPause) {
			return failure
		}
	}
}
