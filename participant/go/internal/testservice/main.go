// Command testservice lets the suite that tests all of Covenant's libraries drive this one.
//
// It reads COVENANT_ENDPOINT, ORDERS_URL, STOCK_URL and LISTEN. POST /run runs steps as a transaction of its own, and
// POST /join runs them in its caller's. It executes any SQL that it is sent, so it is for tests only.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"log"
	"net/http"
	"os"
	"strings"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	covenant "covenant.example/covenant.git/participant/go"
	"covenant.example/covenant.git/participant/go/internal/mysqlurl"
)

const maxIdleConnections = 16

type request struct {
	Key           string `json:"key"`
	TimeoutMs     *int64 `json:"timeout_ms"`
	LockTimeoutMs *int64 `json:"lock_timeout_ms"`
	Steps         []step `json:"steps"`
	Pad           int    `json:"pad"`
}

type service struct {
	covenant *covenant.Covenant
}

func main() {
	log.Fatal(serve())
}

func serve() error {
	orders, err := sql.Open("pgx", os.Getenv("ORDERS_URL"))
	if err != nil {
		return err
	}
	open, pool := mysqlurl.Open, covenant.MySQL
	if strings.HasPrefix(os.Getenv("STOCK_URL"), "postgres") {
		open, pool = func(url string) (*sql.DB, error) { return sql.Open("pgx", url) }, covenant.Postgres
	}
	stock, err := open(os.Getenv("STOCK_URL"))
	if err != nil {
		return err
	}
	orders.SetMaxIdleConns(maxIdleConnections)
	stock.SetMaxIdleConns(maxIdleConnections)
	cov, err := covenant.New(covenant.Config{
		Coordinator: os.Getenv("COVENANT_ENDPOINT"),
		Databases:   map[string]covenant.Pool{"orders": covenant.Postgres(orders), "stock": pool(stock)},
		KeysIn:      "orders",
	})
	if err != nil {
		return err
	}
	if os.Getenv("LISTEN") == "" {
		return errors.New("LISTEN is not set; give 127.0.0.1:PORT")
	}
	s, routes := service{cov}, http.NewServeMux()
	routes.HandleFunc("GET /ready", func(http.ResponseWriter, *http.Request) {})
	routes.HandleFunc("POST /run", s.run)
	routes.Handle("POST /join", cov.Middleware(http.HandlerFunc(s.join)))
	return http.ListenAndServe(os.Getenv("LISTEN"), routes)
}

func (s service) run(w http.ResponseWriter, r *http.Request) {
	var asked request
	var result covenant.Result
	runs := 0
	err := json.NewDecoder(r.Body).Decode(&asked)
	if err == nil {
		var options []covenant.Option
		if asked.TimeoutMs != nil {
			options = append(options, covenant.WithTimeout(time.Duration(*asked.TimeoutMs)*time.Millisecond))
		}
		if asked.LockTimeoutMs != nil {
			options = append(options, covenant.WithLockTimeout(time.Duration(*asked.LockTimeoutMs)*time.Millisecond))
		}
		result, err = s.covenant.Run(r.Context(), asked.Key, func(ctx context.Context) error {
			runs++
			return s.perform(ctx, asked.Steps)
		}, options...)
	}
	answer := map[string]any{"outcome": outcome(err), "id": result.TransactionID, "message": "", "runs": runs}
	if err != nil {
		answer["message"], answer["reason"], answer["effect"] = err.Error(), covenant.ReasonOf(err), covenant.EffectOf(err)
	}
	w.Header().Set("Content-Type", "application/json")
	if err := json.NewEncoder(w).Encode(answer); err != nil {
		log.Print(err)
	}
}

func outcome(err error) string {
	switch {
	case err == nil:
		return "committed"
	case errors.Is(err, covenant.ErrAlreadyDone):
		return "already_done"
	case errors.Is(err, covenant.ErrUnknown):
		return "unknown"
	case errors.Is(err, covenant.ErrHeuristic):
		return "heuristic"
	case covenant.EffectOf(err) == covenant.EffectPartial:
		return "partial"
	case errors.Is(err, covenant.ErrDeadlock):
		return "deadlock"
	}
	return "failed"
}

func (s service) join(w http.ResponseWriter, r *http.Request) {
	var asked request
	err := json.NewDecoder(r.Body).Decode(&asked)
	if err == nil {
		err = s.perform(r.Context(), asked.Steps)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	} else if _, err := w.Write([]byte("done\n" + strings.Repeat("x", asked.Pad))); err != nil {
		log.Print(err)
	}
}
