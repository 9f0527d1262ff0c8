package frameworks

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"gorm.io/gorm"

	covenant "covenant.example/covenant.git/participant/go"
	"covenant.example/covenant.git/participant/go/covenantv1"
)

const (
	randomRuns = 100
	maxSteps   = 5
	maxDepth   = 2
	// eventWait only ends a test that would otherwise hang.
	eventWait = time.Minute
)

// A mix is a random application. It believes in each piece of work that gave no error, until a block around that fails.
type mix struct {
	*app
	random  *rand.Rand
	subject string
	count   int
	// conns and statements were taken before any transaction.
	conns      map[string]*sql.Conn
	statements map[string]*sql.Stmt
	// believed has the names for each database, and for "events".
	believed map[string][]string
}

// A way writes one name to a database.
type way func(m *mix, ctx context.Context, database, name string) error

func errorOf(_ any, err error) error { return err }

func insert(name string) string { return "INSERT INTO go_notes (name) VALUES ('" + name + "')" }

var ways = []way{
	func(m *mix, ctx context.Context, database, name string) error {
		return m.gorm[database].WithContext(ctx).Create(&Note{Name: name}).Error
	},
	func(m *mix, ctx context.Context, database, name string) error {
		db := m.gorm[database].WithContext(ctx)
		return cmp.Or(db.Create(&Note{Name: name + "+"}).Error, db.Exec("UPDATE go_notes SET name = ? WHERE name = ?", name, name+"-hook").Error,
			db.Delete(&Note{}, "name = ?", name+"+").Error)
	},
	func(m *mix, ctx context.Context, database, name string) error {
		return m.gorm[database].WithContext(ctx).Transaction(func(tx *gorm.DB) error {
			_ = tx.Transaction(func(tx *gorm.DB) error { return tx.Create(&Note{Name: name + "!"}).Error }) // Its hook fails.
			return tx.Create(&Note{Name: name}).Error
		})
	},
	func(m *mix, ctx context.Context, database, name string) error {
		return errorOf(m.sqlx(database).NamedExecContext(ctx, insertNamed, Note{Name: name}))
	},
	func(m *mix, ctx context.Context, database, name string) error {
		return errorOf(m.DB(database).ExecContext(ctx, insert(name)))
	},
	func(m *mix, ctx context.Context, database, name string) error {
		return errorOf(m.conns[database].ExecContext(ctx, insert(name)))
	},
	func(m *mix, ctx context.Context, database, name string) error {
		return errorOf(m.statements[database].ExecContext(ctx, name))
	},
}

func (m *mix) oneIn(n int) bool { return m.random.IntN(n) == 0 }

// write may forget the context, and may use another goroutine.
func (m *mix) write(ctx context.Context, database, name string) error {
	chosen := ways[m.random.IntN(len(ways))]
	if m.oneIn(3) {
		ctx = context.Background()
	}
	if !m.oneIn(6) {
		return chosen(m, ctx, database, name)
	}
	result := make(chan error)
	go func() { result <- chosen(m, ctx, database, name) }()
	return <-result
}

func (m *mix) step(ctx context.Context, depth int) (err error) {
	m.count++
	place, name := both[m.random.IntN(2)], "n"+strconv.Itoa(m.count)
	switch {
	case depth < maxDepth && m.oneIn(5):
		_ = m.undoneIfItFails(func() error {
			return covenant.Nested(ctx, "", func(ctx context.Context) error { return m.block(ctx, depth+1) })
		}) // The parent goes on.
		return nil
	case m.oneIn(12):
		return errorOf(m.DB(place).ExecContext(ctx, "INSERT INTO go_notes (name) VALUES (NULL)"))
	case m.oneIn(12):
		return m.gorm[place].Create(&Note{Name: name + "!"}).Error
	case m.oneIn(6):
		place, err = "events", covenant.EmitEvent(ctx, &covenantv1.Event{Type: name, Subject: m.subject})
	default:
		err = m.write(ctx, place, name)
	}
	if err == nil {
		m.believed[place] = append(m.believed[place], name)
	}
	return err
}

func (m *mix) block(ctx context.Context, depth int) error {
	for range 1 + m.random.IntN(maxSteps) {
		if err := m.step(ctx, depth); err != nil && m.oneIn(2) {
			return err
		}
	}
	if m.oneIn(12) {
		panic(errOwn)
	} else if m.oneIn(8) {
		return errOwn
	}
	return nil
}

func (m *mix) undoneIfItFails(work func() error) (err error) {
	before := map[string][]string{}
	for place, names := range m.believed {
		before[place] = slices.Clone(names)
	}
	defer func() {
		if thrown := recover(); thrown != nil {
			equal(m.t, thrown, errOwn)
			err = errOwn
		}
		if err != nil {
			m.believed = before
		}
	}()
	return work()
}

// published returns the types of the events before a last one, which it adds.
func (m *mix) published() (types []string) {
	ctx, cancel := context.WithTimeout(m.t.Context(), eventWait)
	defer cancel()
	must(m.Run(ctx, "", func(ctx context.Context) error {
		return errors.Join(errorOf(m.DB("orders").Exec("SELECT 1")), covenant.EmitEvent(ctx, &covenantv1.Event{Type: "last", Subject: m.subject}))
	}))
	request := &covenantv1.SubscribeRequest{Filter: &covenantv1.EventFilter{SubjectPrefix: m.subject}}
	equal(m.t, m.Client().Consume(ctx, request, func(_ context.Context, event *covenantv1.CommittedEvent) error {
		if event.GetEvent().GetType() == "last" {
			return io.EOF
		}
		types = append(types, event.GetEvent().GetType())
		return nil
	}), io.EOF)
	return types
}

func TestARandomApplicationHasEverythingOrNothing(t *testing.T) {
	seed := must(strconv.ParseUint(cmp.Or(os.Getenv("SEED"), "1"), 10, 64))
	eachSetUp(t, func(t *testing.T, a *app) {
		m := &mix{app: a, random: rand.New(rand.NewPCG(seed, uint64(len(t.Name())))), subject: fmt.Sprint("random-", rand.Uint64()),
			conns: map[string]*sql.Conn{}, statements: map[string]*sql.Stmt{}, believed: map[string][]string{}}
		for _, database := range both {
			m.conns[database] = must(a.DB(database).Conn(t.Context()))
			m.statements[database] = must(a.DB(database).Prepare(a.sqlx(database).Rebind("INSERT INTO go_notes (name) VALUES (?)")))
			defer func() { equal(t, m.conns[database].Close(), nil) }()
		}
		commits := 0
		for run := range randomRuns {
			err := m.undoneIfItFails(func() error {
				return errorOf(a.Run(t.Context(), "", func(ctx context.Context) error { return m.block(ctx, 0) }, covenant.WithRuns(1)))
			})
			if err == nil {
				commits++
			} else {
				equal(t, []any{run, err, covenant.EffectOf(err)}, []any{run, err, covenant.EffectNothing})
			}
			for _, database := range both {
				equal(t, []any{run, err, database, a.take(database)}, []any{run, err, database, slices.Sorted(slices.Values(m.believed[database]))})
				delete(m.believed, database)
			}
		}
		equal(t, m.published(), m.believed["events"])
		t.Logf("%d of %d runs committed", commits, randomRuns)
		equal(t, commits > randomRuns/5 && commits < randomRuns, true)
	})
}
