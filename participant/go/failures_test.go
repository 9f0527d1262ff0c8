package covenant

import (
	"context"
	"database/sql"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"covenant.example/covenant.git/participant/go/internal/wire"
)

// noteReports returns the URL of a proxy, and the program, the database and the code of each report that reaches it.
func noteReports(t *testing.T) (string, chan string) {
	reports := make(chan string, 100)
	return proxyTo(t, func(p passage) error {
		if p.method != "ReportFailure" {
			return p.forward()
		}
		request := &wire.ReportFailureRequest{}
		recast(p.request, request)
		program := metadata.ValueFromIncomingContext(p.ctx, "covenant-program")
		reports <- strings.Join(append(program, request.GetDatabase(), request.GetCode()), " ")
		return status.Error(codes.Unimplemented, "an older coordinator")
	}), reports
}

func TestFailuresThatNoAgentSeesAreReported(t *testing.T) {
	for _, one := range []struct{ database, url, key, statement, code string }{
		{"orders", env(t, "ORDERS_URL"), "", "DO $$ BEGIN RAISE 'full' USING ERRCODE = '53100'; END $$", "53100"},
		{"stock", env(t, "STOCK_URL"), "", "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290", "1290"},
		{"orders", env(t, "ORDERS_URL"), "", "SELECT pg_terminate_backend(pg_backend_pid())", "DATABASE_UNREACHABLE"},
		{"orders", env(t, "ORDERS_URL") + "_missing", "", "SELECT 1", "DATABASE_UNREACHABLE"},
		{"orders", env(t, "OTHER_ORDERS_URL"), "k", "SELECT 1", "WRONG_DATABASE"},
	} {
		coordinator, reports := noteReports(t)
		s := newShop(t, func(config *Config) {
			config.Coordinator = coordinator
			config.Databases[one.database] = Pool{sql: openURL(t, one.url), isMySQL: one.database == "stock"}
		})
		eventually(t, "there is a report", func() bool {
			for _, statement := range []string{"SELECT the_applications_own_error", one.statement} {
				_ = careless(s.run(one.key, func(ctx context.Context) error { return s.exec(ctx, one.database, statement) }))
			}
			return len(reports) > 0
		})
		equal(t, <-reports, filepath.Base(os.Args[0])+" "+one.database+" "+one.code)
	}
}

func TestARefusedLoginIsReportedAndTheCallersErrorStays(t *testing.T) {
	// This makes the password wrong. PostgreSQL asks for none here, so it gets a wrong user.
	orders, stock := strings.Replace(env(t, "ORDERS_URL"), "@", "x@", 1), strings.Replace(env(t, "STOCK_URL"), "@", "x@", 1)
	pq := must(sql.Open("postgres", orders+"?sslmode=disable"))
	t.Cleanup(func() { succeed(t, pq.Close()) })
	for _, one := range []struct {
		database string
		pool     Pool
	}{
		{"orders", Postgres(openURL(t, orders))},
		{"orders", Pgx(openPgx(t, orders))},
		{"orders", Postgres(pq)},
		{"stock", MySQL(openURL(t, stock))},
	} {
		coordinator, reports := noteReports(t)
		s := newShop(t, func(config *Config) { config.Coordinator, config.Databases[one.database] = coordinator, one.pool })
		eventually(t, "there is a report", func() bool {
			s.refused(ErrAborted, "DATABASE_UNREACHABLE", func(ctx context.Context) error { return s.exec(ctx, one.database, "SELECT 1") })
			return len(reports) > 0
		})
		equal(t, <-reports, filepath.Base(os.Args[0])+" "+one.database+" LOGIN_REFUSED")
	}
}
