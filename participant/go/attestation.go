package covenant

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"google.golang.org/grpc/metadata"
)

// This file reads what an agent's look would find, in the round trip that prepares a branch. Without that the agent looks.
// docs/reference/sql-branches.md explains the statements.
const (
	roleHeader = "covenant-attest-role"
	// refusalPause is how long a database is not asked again after it has refused to show the agent's low-water marks.
	refusalPause = time.Minute

	// pgServer names the server and the database, if the agent may finish the branch and warnings arrive.
	pgServer = `SELECT CASE WHEN pg_has_role($1::oid, current_user,
CASE WHEN current_setting('server_version_num')::int4 < 160000 THEN 'MEMBER' ELSE 'SET' END)
AND current_setting('client_min_messages') <> 'error'
THEN concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), current_database()) END`
	// pgMarks follows the prepare, so that a missing right does not fail the branch.
	pgMarks = `SELECT concat_ws(' ', incarnation, bits, log_position, low_counter, low_seq)
FROM covenant_agent.mark WHERE tag = $1 AND log = $2`
)

// roleIn is empty unless the header has an OID, because the role becomes a part of a statement.
func roleIn(header metadata.MD) string {
	for _, text := range header.Get(roleHeader) {
		if oid, err := strconv.ParseUint(text, 10, 32); err == nil {
			return strconv.FormatUint(oid, 10)
		}
	}
	return ""
}

// asker gives the answer about a database, and whether its agent wants an attestation that the application may read.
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

// attachAttestations puts each one before its list's wish for an early answer, if the lists have room for all.
func attachAttestations(operations map[string][]byte, own []*branch) {
	lists, size := map[string][]byte{}, 0
	for _, b := range own {
		if list, isEarly := bytes.CutSuffix(operations[b.name], []byte(" early")); isEarly && b.attestation != "" {
			lists[b.name] = slices.Concat(list, []byte(" "+b.attestation+" early"))
			size += len(" ") + len(b.attestation)
		}
	}
	for _, operation := range operations {
		if bytes.HasPrefix(operation, []byte(listPrefix)) {
			size += len(operation)
		}
	}
	if size <= maxListsBytes {
		maps.Copy(operations, lists)
	}
}

// prepareAttested returns errNotPgx before it sends anything, because other drivers would need further round trips.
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
			// pgx does the same when it gives up, because a prepare that waits would outlive its connection.
			go cancelStatement(conn.PgConn())
		case err == nil && isPrepared && !hasWarned:
			if server, marks := values[len(first)], values[len(values)-1]; server != "" && marks != "" {
				p.attestation = writeAttestation(askedMs, asker.role, marks+" "+server)
			}
		}
		return err
	})
}

// enqueue is like send, but leaves the messages to exchange, because the results of pgx do not show notices.
func (p *postgresSession) enqueue(ctx context.Context, conn *pgx.Conn, statements []pgStatement) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	frontend := conn.PgConn().Frontend()
	if !p.prepares {
		frontend.SendQuery(&pgproto3.Query{String: asText(statements...)})
		return nil
	}
	// Nothing is queued yet, because pgx would send it with a statement that it prepares.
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
