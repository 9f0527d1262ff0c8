package covenant

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file gives a session of PostgreSQL its open flag, its label and its timeouts.

const (
	pgSetOpenFlag    = "SET LOCAL covenant.branch = 'open'"
	pgSelectOpenFlag = "set_config('covenant.branch', 'open', true)"
)

// A pgTimeout is a setting, and the most that the transaction allows for it.
type pgTimeout struct {
	name string
	most time.Duration
}

// milliseconds rounds up, and is at most what the server accepts.
func (t pgTimeout) milliseconds() int64 {
	return min(int64((t.most-1)/time.Millisecond)+1, math.MaxInt32)
}

func (t pgTimeout) set() pgStatement {
	return pgSQL(fmt.Sprintf("SET LOCAL %s = %d", t.name, t.milliseconds()))
}

// A pgSettings gathers the parts of one SELECT that changes settings.
type pgSettings struct{ parts, values []string }

func (s *pgSettings) parameter(value string) string {
	s.values = append(s.values, value)
	return "$" + strconv.Itoa(len(s.values))
}

// lower sets a timeout, unless the session's own is shorter. now is the SQL expression that reads the session's own.
func (s *pgSettings) lower(t pgTimeout, now string) {
	most := s.parameter(strconv.FormatInt(t.milliseconds(), 10) + "ms")
	s.parts = append(s.parts, "CASE WHEN "+now+"::interval NOT BETWEEN '1ms' AND "+most+"::text::interval THEN set_config('"+t.name+"', "+most+", true) END")
}

func (s *pgSettings) statement() pgStatement {
	return pgSQL("SELECT concat("+strings.Join(s.parts, ", ")+")", s.values...)
}

// pgDuration reads what SHOW says of a timeout. It is 0 if that is turned off.
func pgDuration(shown string) time.Duration {
	digits := strings.TrimRight(shown, "mindhs")
	count, _ := strconv.Atoi(digits) // Anything else counts as turned off.
	units := map[string]time.Duration{"ms": time.Millisecond, "s": time.Second, "min": time.Minute, "h": time.Hour, "d": 24 * time.Hour}
	return time.Duration(count) * units[shown[len(digits):]]
}

// takeOpenFlag reports whether the caller must set the open flag, and counts it as set. Setting it twice would hide an end of the
// transaction in between.
func (p *postgresSession) takeOpenFlag() bool {
	if p.openFlag != "" {
		return false
	}
	p.openFlag, p.isOpenFlagLate = "open", p.hasSavepoints
	return true
}

// checkOpenFlag fails if the open flag is gone, which means that the application has ended the transaction.
func (p *postgresSession) checkOpenFlag(ctx context.Context) *Error {
	flag, err := p.ask(ctx, pgSQL("SELECT current_setting('covenant.branch', true)"))
	if err == nil && flag != p.openFlag {
		return p.endedByApplication()
	}
	return p.explainOwn(err)
}

func (l limits) timeouts() []pgTimeout {
	all := []pgTimeout{{"lock_timeout", l.lock}, {"statement_timeout", l.left}, {"idle_in_transaction_session_timeout", l.left}}
	return slices.DeleteFunc(all, func(timeout pgTimeout) bool { return timeout.most <= 0 })
}

// apply runs some statements, and sets the limits in the same round trip.
// It prefers a SELECT, because before PostgreSQL 18 pg_stat_statements keeps an entry for each text of a SET.
func (p *postgresSession) apply(ctx context.Context, l limits, first ...pgStatement) *Error {
	if l != (limits{}) && p.hasQuery {
		_, err := p.run(ctx, append(first, p.selecting(l))...)
		return p.explainOwn(err)
	}
	if (l != limits{} || p.isExposed) && p.takeOpenFlag() {
		first = append(first, pgSQL(pgSetOpenFlag))
	}
	if l.isAnnounced {
		first = append(first, pgSQL("SET LOCAL application_name = '"+p.transaction.label()+"'"))
	}
	return p.explainOwn(p.lowerBySet(ctx, first, l.timeouts()))
}

// selecting returns the SELECT that sets the limits, and the open flag if that is missing.
func (p *postgresSession) selecting(l limits) pgStatement {
	var settings pgSettings
	if p.takeOpenFlag() {
		settings.parts = append(settings.parts, pgSelectOpenFlag)
	}
	if l.isAnnounced {
		settings.parts = append(settings.parts, "set_config('application_name', "+settings.parameter(p.transaction.label())+", true)")
	}
	for _, timeout := range l.timeouts() {
		settings.lower(timeout, "current_setting('"+timeout.name+"')")
	}
	return settings.statement()
}

// beforeClaim saves the lock timeout and lowers it, because the wait for a key has one even if the transaction has none.
func (p *postgresSession) beforeClaim(wait time.Duration) pgStatement {
	var settings pgSettings
	if p.takeOpenFlag() {
		settings.parts = append(settings.parts, pgSelectOpenFlag)
	}
	settings.lower(pgTimeout{"lock_timeout", wait}, "set_config('covenant.lock_timeout', current_setting('lock_timeout'), true)")
	return settings.statement()
}

// lowerBySet runs some statements, and then shortens the timeouts that are longer or turned off, without taking a snapshot. Most
// sessions have no timeouts, so all are set at once. A second round trip restores any that was shorter.
func (p *postgresSession) lowerBySet(ctx context.Context, first []pgStatement, wanted []pgTimeout) error {
	var shows, sets, repairs []pgStatement
	for _, timeout := range wanted {
		shows, sets = append(shows, pgSQL("SHOW "+timeout.name)), append(sets, timeout.set())
	}
	values, err := p.run(ctx, slices.Concat(first, shows, sets)...)
	if err != nil {
		return err
	}
	for i, ours := range wanted {
		if shown := pgDuration(values[len(first)+i]); shown > 0 && shown < ours.most {
			repairs = append(repairs, pgTimeout{ours.name, shown}.set())
		}
	}
	_, err = p.run(ctx, repairs...)
	return err
}
