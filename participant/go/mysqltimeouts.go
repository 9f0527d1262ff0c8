package covenant

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"
)

// myTimeouts are the settings that a transaction may shorten. They count seconds.
var myTimeouts = [...]string{"innodb_lock_wait_timeout", "lock_wait_timeout", "wait_timeout"}

// myVariables names the variables with a timeout's current value, the session's own value, and the value that the library has
// set. The last is NULL while the timeout is not lowered.
func myVariables(timeout string) (now, own, ours string) {
	return "@@session." + timeout, "@covenant_own_" + timeout, "@covenant_" + timeout
}

// lowering is the statement that shortens the timeouts that are longer than the limits. The caller must send it.
func (m *mysqlSession) lowering(l limits) string {
	lock := min(cmp.Or(l.lock, l.left), cmp.Or(l.left, l.lock))
	var changes []string
	for i, most := range []time.Duration{lock, lock, l.left} {
		if most > 0 {
			now, own, ours := myVariables(myTimeouts[i])
			least := fmt.Sprintf("CAST(LEAST(%s, %d) AS UNSIGNED)", now, int64((most-1)/time.Second)+1)
			changes = append(changes, fmt.Sprintf("%s = IF(%s = %s, %[1]s, %[2]s), %[3]s = %s, SESSION %s = %[4]s", own, now, ours, least, myTimeouts[i]))
		}
	}
	m.mayBeLowered = true
	return "SET " + strings.Join(changes, ", ")
}

func (m *mysqlSession) lower(ctx context.Context, l limits) error {
	if l.lock == 0 && l.left == 0 {
		return nil
	}
	return m.run(ctx, m.lowering(l))
}

// raising is the statement that takes back what was lowered, unless the application has set something else since.
func raising() string {
	var changes []string
	for _, timeout := range myTimeouts {
		now, own, ours := myVariables(timeout)
		changes = append(changes, fmt.Sprintf("SESSION %s = CAST(IF(%s = %s, %s, %[2]s) AS UNSIGNED), %[3]s = NULL", timeout, now, ours, own))
	}
	return "SET " + strings.Join(changes, ", ")
}

func (m *mysqlSession) raise(ctx context.Context) error {
	if !m.mayBeLowered {
		return nil
	}
	err := m.run(ctx, raising())
	m.mayBeLowered = err != nil
	return err
}
