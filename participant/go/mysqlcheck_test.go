package covenant

import (
	"bytes"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"net"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/go-sql-driver/mysql"
)

// An editedConn shows each packet to edit before it is sent.
type editedConn struct {
	net.Conn
	edit func([]byte) []byte
}

func (c editedConn) Write(data []byte) (int, error) {
	return c.Conn.Write(c.edit(data))
}

func stockConfig(t *testing.T) *mysql.Config {
	address, config := must(url.Parse(env(t, "STOCK_URL"))), mysql.NewConfig()
	config.Addr, config.User, config.DBName = address.Host, address.User.Username(), address.Path[1:]
	config.Passwd, _ = address.User.Password()
	return config
}

// editedShop has one connection to stock, which must be MariaDB. An edit must keep the length of its packet.
func editedShop(t *testing.T, edit func([]byte) []byte) (*shop, *sql.DB) {
	config := stockConfig(t)
	config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		return editedConn{conn, edit}, err
	}
	db := sql.OpenDB(must(mysql.NewConnector(config)))
	db.SetMaxOpenConns(1)
	t.Cleanup(func() { succeed(t, db.Close()) })
	s := newShop(t, func(c *Config) { c.Databases["stock"] = MySQL(db) })
	if !strings.Contains(s.column("stock", "SELECT VERSION()")[0], "MariaDB") {
		t.Skip("only MariaDB takes blocks of statements")
	}
	return s, db
}

func TestABranchOfMariaDBEndsInFourRoundTrips(t *testing.T) {
	var sent atomic.Int32
	s, db := editedShop(t, func(data []byte) []byte {
		sent.Add(1)
		return data
	})
	timeouts := func() (all string) {
		succeed(t, db.QueryRow("SELECT CONCAT_WS(' ', @@"+strings.Join(myTimeouts[:], ", @@")+")").Scan(&all))
		return all
	}
	before := timeouts()
	for id, setting := range []string{"sql_mode = DEFAULT", "sql_mode = ORACLE", "autocommit = 0"} {
		must(db.Exec("SET " + setting))
		succeed(t, s.run("", func(ctx context.Context) error {
			defer sent.Store(0)
			return s.insert(ctx, id, both...)
		}))
		equal(t, sent.Load(), 4)
		equal(t, timeouts(), before)
	}
	equal(t, s.items(), "[0 1 2] [0 1 2]")
}

// These wrap a driver as some tracing packages do, whose rows show only the first result.
type (
	firstResultConnector struct{ driver.Connector }
	firstResultConn      struct{ wrappedConn }
	wrappedConn          interface {
		driver.Conn
		driver.ExecerContext
		driver.QueryerContext
	}
)

func (c firstResultConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	wrapped, _ := conn.(wrappedConn)
	return firstResultConn{wrapped}, err
}

func (c firstResultConn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	rows, err := c.wrappedConn.QueryContext(ctx, query, args)
	return struct{ driver.Rows }{rows}, err
}

func TestADriverThatShowsOnlyTheFirstResultCommits(t *testing.T) {
	db := sql.OpenDB(firstResultConnector{must(mysql.NewConnector(stockConfig(t)))})
	t.Cleanup(func() { succeed(t, db.Close()) })
	s := newShop(t, func(c *Config) { c.Databases["stock"] = MySQL(db) })
	succeed(t, s.run("", s.inserting(1)))
	equal(t, s.items(), "[1] [1]")
}

func TestABranchThatStaysAttachedIsRolledBack(t *testing.T) {
	s, _ := editedShop(t, func(data []byte) []byte {
		return bytes.ReplaceAll(data, []byte("pseudo_slave_mode = 1"), []byte("pseudo_slave_mode = 0"))
	})
	s.refused(ErrSetup, "NOT_DETACHED", s.inserting(1))
}

func TestAFailedProofKeepsItsErrorAndRepeatsNoDelete(t *testing.T) {
	for text, change := range map[string][2]string{
		"lead to another database": {"covenant_proof", "covenant_spoof"},
		"WRONG_DATABASE":           {"CONCAT(seed,", "CONCAT(1234,"},
		"DATABASE_ERROR":           {"CONCAT(seed,", "CONCAT(weed,"},
	} {
		var deletes atomic.Int32
		s, _ := editedShop(t, func(data []byte) []byte {
			deletes.Add(int32(bytes.Count(data, []byte("DELETE"))))
			return bytes.ReplaceAll(data, []byte(change[0]), []byte(change[1]))
		})
		kind := map[bool]error{true: ErrAborted, false: ErrSetup}[text == "DATABASE_ERROR"]
		s.refused(kind, text, func(ctx context.Context) error {
			return errors.Join(s.insert(ctx, 1, both...), s.exec(ctx, "stock", "USE stock"))
		})
		equal(t, deletes.Load(), 1)
	}
}
