package covenant

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"google.golang.org/grpc/metadata"
)

// An attestation is a digest of what the agent would query before it votes on a prepared branch. This file reads those values in
// the round trip that prepares the branch, which saves the agent that query. docs/reference/sql-branches.md has the details.
const (
	roleHeader = "covenant-attest-role"
	// refusalPause is how long a database is not asked again after it has refused to show the agent's low-water marks.
	refusalPause = time.Minute

	// pgServer names the server and the database, if the agent may finish the branch and warnings arrive.
	pgServer = `SELECT CASE WHEN pg_has_role($1::oid, current_user,
CASE WHEN current_setting('server_version_num')::int4 < 160000 THEN 'MEMBER' ELSE 'SET' END)
AND current_setting('client_min_messages') <> 'error'
THEN concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), current_database()) END`
	// pgMarks reads the agent's low-water marks. It follows the prepare, so that a missing right does not fail the branch.
	pgMarks = `SELECT concat_ws(' ', incarnation, bits, log_position, low_counter, low_seq)
FROM covenant_agent.mark WHERE tag = $1 AND log = $2`
)

// roleIn returns the agent's role from the header. Only an OID is accepted, because the role becomes a part of a statement.
func roleIn(header metadata.MD) string {
	for _, text := range header.Get(roleHeader) {
		if oid, err := strconv.ParseUint(text, 10, 32); err == nil {
			return strconv.FormatUint(oid, 10)
		}
	}
	return ""
}

// asker returns the cached entry of a database, and whether its agent wants attestations and they are not paused.
func (d *directory) asker(database string) (entry, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	found := d.entries[database]
	return found, found.role != "" && time.Now().After(d.attestAgainAt[database])
}

func (c *Covenant) pauseAttestations(database string) {
	d := c.directory
	d.mu.Lock()
	_, hasWarned := d.attestAgainAt[database]
	d.attestAgainAt[database] = time.Now().Add(refusalPause)
	d.mu.Unlock()
	if !hasWarned {
		c.log.Warn("covenant: each commit takes a round trip more; GRANT SELECT ON covenant_agent.mark to the application", "database", database)
	}
}

func writeAttestation(askedMs int64, role, row string) string {
	digest := sha256.Sum256([]byte(role + " " + row))
	return fmt.Sprintf("attest:%d.%x", askedMs, digest[:6])
}

// attachAttestations puts each branch's attestation before the word "early" in its list, if the lists have room for all.
func attachAttestations(operations map[string][]byte, own []*branch) {
	lists := map[string][]byte{}
	for _, b := range own {
		if list, isEarly := bytes.CutSuffix(operations[b.name], []byte(" early")); isEarly && b.attestation != "" {
			lists[b.name] = slices.Concat(list, []byte(" "+b.attestation+" early"))
		}
	}
	extendIfAllFit(operations, lists)
}

// prepareAttested prepares the branch and reads its attestation in one round trip. With another driver than pgx, which would need
// more round trips, it sends nothing and returns errNotPgx.
func (p *postgresSession) prepareAttested(ctx context.Context, asker entry, first []pgStatement, prepare pgStatement) error {
	t := p.transaction
	statements := append(slices.Clip(first), pgSQL(pgServer, asker.role), prepare, pgSQL(pgMarks, tagOf(p.name), t.log))
	return p.withConn(func(conn *pgx.Conn) error {
		if err := p.enqueue(ctx, conn, statements); err != nil {
			return err
		}
		askedMs := asker.nowMs()
		var values []string
		var value string
		var isPrepared, hasWarned bool
		err := exchange(ctx, conn.PgConn(), func(message pgproto3.BackendMessage) {
			switch message := message.(type) {
			case *pgproto3.DataRow:
				value = string(message.Values[0])
			case *pgproto3.CommandComplete:
				values, value = append(values, value), ""
				isPrepared = isPrepared || string(message.CommandTag) == "PREPARE TRANSACTION"
			case *pgproto3.NoticeResponse:
				// A cancelled wait for a standby gives only a warning.
				hasWarned = true
			}
		})
		switch {
		case isPrepared && sqlState(err) == pgNoRight && p.isServerError(err):
			t.covenant.pauseAttestations(p.name)
			return nil
		case err != nil && !p.isServerError(err):
			// A prepare that is waiting would outlive its connection, so it is cancelled, as pgx does with its own statements.
			go cancelStatement(conn.PgConn())
		case err == nil && isPrepared && !hasWarned:
			if server, marks := values[len(first)], values[len(values)-1]; server != "" && marks != "" {
				p.attestation = writeAttestation(askedMs, asker.role, marks+" "+server)
			}
		}
		return err
	})
}

// enqueue is like send, but only queues the messages. The caller must use exchange, because pgx's results hide notices.
func (p *postgresSession) enqueue(ctx context.Context, conn *pgx.Conn, statements []pgStatement) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	frontend := conn.PgConn().Frontend()
	if !p.prepares {
		frontend.SendQuery(&pgproto3.Query{String: asText(statements...)})
		return nil
	}
	// All statements are prepared before any message is queued, because pgx's Prepare would flush the queue.
	binds := make([]pgproto3.Bind, len(statements))
	for i, s := range statements {
		if len(s.values) > 0 {
			prepared, err := conn.Prepare(ctx, s.sql, s.sql)
			if err != nil {
				return err
			}
			binds[i] = pgproto3.Bind{PreparedStatement: prepared.Name, Parameters: s.parameters()}
		}
	}
	for i, s := range statements {
		if len(s.values) == 0 {
			frontend.SendParse(&pgproto3.Parse{Query: s.sql})
		}
		frontend.SendBind(&binds[i])
		frontend.SendExecute(&pgproto3.Execute{})
	}
	frontend.SendSync(&pgproto3.Sync{})
	return nil
}
